"""How much memory the system lets this process have."""

from __future__ import annotations

import os
import re
import resource
from pathlib import Path
from typing import Final

from kvservice.observability import cgroups

V2_LIMITS: Final = ("memory.max", "memory.high")
"""Above the second, the kernel throttles the process, which can cost a leader its role. Either may say "max"."""
V1_INHERITED_LIMIT: Final = re.compile(r"^hierarchical_memory_limit (\d+)$", re.MULTILINE)
"""This includes the limits of parents that a container cannot see."""
MEMINFO: Final = Path("/proc/meminfo")
MEMINFO_TOTAL: Final = re.compile(r"^MemTotal:\s+([1-9]\d*) kB$", re.MULTILINE)
"""In an LXC container, as on Proxmox, this is the only sign of a limit: sysconf returns the memory of the host."""


def machine_memory_bytes() -> int:
    """Return the memory of the machine, or of the container that stands in for one. Raises OSError."""
    totals = [int(kib) * 1024 for kib in MEMINFO_TOTAL.findall(cgroups.read(MEMINFO))]
    return min([os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), *totals])


def process_memory_bytes() -> int:
    """Return the least of the machine's memory, the limits of the process, and those of its control groups.

    Reads files. Raises OSError if the process lacks the resources for that.
    """
    limits = [machine_memory_bytes()]
    limits += [resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_DATA, resource.RLIMIT_AS)]
    texts: list[str] = []
    inherited: list[str] = []
    for directory in cgroups.directories("memory"):
        texts += [cgroups.read(directory / name) for name in V2_LIMITS]
        if v1_limit := cgroups.read(directory / "memory.limit_in_bytes"):
            # Only the innermost group is asked, because the kernel sums up all groups below for this file.
            inherited = inherited or V1_INHERITED_LIMIT.findall(cgroups.read(directory / "memory.stat"))
            texts += [v1_limit, *inherited]
    limits += [int(text) for text in texts if text.strip().isdecimal()]
    return min(limit for limit in limits if limit > 0)
