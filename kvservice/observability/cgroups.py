"""The control groups of this process, in cgroup v1 and v2, and their limit of processor time."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from errno import EMFILE, ENFILE, ENOMEM
from math import inf
from pathlib import Path
from typing import Final

CGROUPS: Final = Path("/sys/fs/cgroup")
OWN_CGROUPS: Final = Path("/proc/self/cgroup")


def read(path: Path) -> str:
    """Return a file's text; empty if this system lacks or hides it. Raise OSError if a later try may succeed."""
    try:
        return path.read_text()
    except OSError as error:
        if error.errno in (EMFILE, ENFILE, ENOMEM):
            raise
        return ""


def directories(controller: str) -> Iterator[Path]:
    """Yield the directories of this process's group and of the groups above it. Not all of them exist."""
    for line in read(OWN_CGROUPS).splitlines():
        _number, controllers, name = line.split(":", 2)
        group = Path(name.lstrip("/"))
        for each in (group, *group.parents):
            if not controllers:
                yield CGROUPS / each
            elif controller in controllers.split(","):
                yield CGROUPS / controller / each


def cores_max() -> float:
    """Return how many cores this process may use; infinity without a limit."""
    limits = [inf]
    for directory in directories("cpu"):
        for names in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):
            # Without a limit, the quota is "max" or -1.
            with suppress(ValueError):
                quota, period = " ".join(read(directory / name) for name in names).split()
                limits.append(int(quota) / int(period))
    return min(limit for limit in limits if limit > 0)
