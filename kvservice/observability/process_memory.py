"""How much memory the system lets this process have."""

from __future__ import annotations

import os
import resource
from contextlib import suppress

from kvservice.observability import cgroups


def process_memory_bytes() -> int:
    """Return the least of the machine's memory, the limits of the process, and those of its control groups."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    limits += [resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_DATA, resource.RLIMIT_AS)]
    for directory in cgroups.directories("memory"):
        for name in ("memory.max", "memory.limit_in_bytes"):
            # Most of these files do not exist, and one without a limit says "max".
            with suppress(OSError, ValueError):
                limits.append(int((directory / name).read_text()))
    return min(limit for limit in limits if limit > 0)
