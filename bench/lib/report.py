"""Results as JSON, each with the machine, the versions and the settings that made it.

Guarantees: a result file is replaced as a whole; figures in it are medians of the values that stand beside them.
Leaves to the caller: measuring. No document reads these files; bench/published.py describes the results that are shown.
"""

from __future__ import annotations

import json
import os
import platform
import re
import shutil
import statistics
import subprocess
import tomllib
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from importlib.metadata import PackageNotFoundError, version
from math import ceil
from pathlib import Path
from time import sleep
from typing import Any, Final

from bench.lib import interpreter

ROOT: Final = Path(__file__).resolve().parents[2]
SCRATCH: Final = ROOT / "build" / "bench"
"""Data directories of measured servers: beside the source, because /tmp is memory on some machines."""
RESULTS: Final = Path(os.environ.get("BENCH_RESULTS", SCRATCH / "results"))
TOOLS: Final = ROOT / "build" / "bench-tools"
"""What ``make bench-tools`` installs."""
REDIS_SERVER: Final = shutil.which(TOOLS / "redis" / "bin" / "redis-server") or "redis-server"
"""The current Redis if it is installed there, and otherwise the system's. Each result names the version."""
PACKAGES: Final = ("uvloop", "hiredis", "grpcio", "google-crc32c", "msgspec")
PROGRAM_PATHS: Final = ("kvservice", "replication", "persistence", "proto", "compiled_modules.py", "setup.py")
TIMEOUT_SECONDS: Final = 10.0
BUSY_SECONDS: Final = 0.3


def environment(data_directory: Path = ROOT) -> dict[str, Any]:
    """Return what a figure depends on besides the program: machine, system, versions, date."""
    return {
        "date": datetime.now(UTC).strftime("%Y-%m-%d %H:%M UTC"),
        "commit": program_commit(),
        "cpu": _cpu_model(),
        "cores": os.cpu_count(),
        "memory_gib": round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30),
        "system": f"{platform.system()} {platform.release()}",
        "file_system": file_system(data_directory),
        "busy_cores": round(_busy_cores(), 2),
        "versions": {
            "python": interpreter.description(),
            "redan": redan_version(),
            "redis-server": program_version(REDIS_SERVER, r"v=(\S+)"),
            "valkey-server": program_version(str(TOOLS / "valkey" / "bin" / "valkey-server"), r"v=(\S+)"),
            "etcd": program_version("etcd", r"Version: (\S+)"),
            **{name: _package_version(name) for name in PACKAGES},
        },
    }


def redan_version() -> str:
    """Return the version of this checkout, which the installed package may lag behind."""
    return str(tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"])


def program_commit() -> str:
    """Return the last commit that changed the server, or an empty string if its source is not that of a commit.

    It is not HEAD, so that one part can be measured again after a commit of results or documents.
    """
    git = ("git", "-C", str(ROOT))
    if _output(*git, "status", "--porcelain", "--", *PROGRAM_PATHS):
        return ""
    return _output(*git, "log", "-1", "--format=%H", "--", *PROGRAM_PATHS)[:8]


def write(name: str, content: dict[str, Any], folder: Path = RESULTS) -> Path:
    """Write a result with its environment to ``NAME.json``; return the path."""
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"{name}.json"
    temporary = path.with_suffix(".json.tmp")
    temporary.write_text(json.dumps({"environment": environment(), **content}, indent=1) + "\n")
    temporary.replace(path)
    return path


def median(values: Iterable[float]) -> float:
    """Return the median, rounded to four significant digits: more would feign an accuracy that there is not."""
    return significant(statistics.median(values))


def significant(value: float, digits: int = 4) -> float:
    """Return a number rounded to so many significant digits."""
    return float(f"{value:.{digits}g}")


def percentile(ordered: Sequence[float], percent: float) -> float:
    """Return the least of values in rising order that so many percent of them, at least, do not exceed (nearest rank).

    There must be one value at least.
    """
    return ordered[max(0, ceil(len(ordered) * percent / 100) - 1)]


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a Markdown table whose columns are aligned, so that it reads well on a terminal too."""
    lines = [list(head), *map(list, rows)]
    widths = [max(len(line[column]) for line in lines) for column in range(len(head))]
    rule = ["-" * width for width in widths]
    return "\n".join(
        "| " + " | ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)) + " |"
        for line in [lines[0], rule, *lines[1:]]
    )


def spelled(value: float) -> str:
    """Return a figure as people read it: three significant digits, thousands separated."""
    if value == 0:
        return "0"
    rounded = significant(value, 3)
    if abs(rounded) >= 100:
        return f"{rounded:,.0f}"
    return (
        f"{rounded:.{2 if abs(rounded) >= 1 else 3}f}".rstrip("0").rstrip(".")
        if abs(rounded) >= 0.01
        else f"{rounded:g}"
    )


def file_system(path: Path) -> str:
    """Return the type of the file system that holds a path."""
    found, kind = "", "unknown"
    for line in Path("/proc/mounts").read_text().splitlines():
        _device, mount, mount_kind, *_rest = line.split()
        if str(path).startswith(mount) and len(mount) >= len(found):
            found, kind = mount, mount_kind
    return kind


def _busy_cores() -> float:
    """Return how many cores other work takes now. The load average would still include the last benchmark."""

    def busy_ticks() -> int:
        user, nice, system = Path("/proc/stat").read_text().split()[1:4]
        return int(user) + int(nice) + int(system)

    before = busy_ticks()
    sleep(BUSY_SECONDS)
    return (busy_ticks() - before) / os.sysconf("SC_CLK_TCK") / BUSY_SECONDS


def _cpu_model() -> str:
    match = re.search(r"^model name\s*:\s*(.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return match[1] if match else platform.processor()


def program_version(name: str, pattern: str) -> str:
    """Return what the pattern's group matches in the output of ``name --version``."""
    found = re.search(pattern, _output(name, "--version"))
    return found[1] if found else "not installed"


def _package_version(name: str) -> str:
    try:
        return version(name)
    except PackageNotFoundError:
        return "not installed"


def _output(*command: str) -> str:
    try:
        ran = subprocess.run(command, capture_output=True, text=True, check=False, timeout=TIMEOUT_SECONDS)
    except OSError:
        return ""
    return ran.stdout.strip()
