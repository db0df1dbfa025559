"""Memory that was freed goes back to the system."""

from __future__ import annotations

import subprocess
import sys

import pytest

HELD = """
from kvservice.observability import allocator
from persistence.portable import resident_bytes
{thresholds}
warm = bytes(20_000_000)
del warm
before, kept = resident_bytes(), []
values = []
for _ in range({count}):
    values.append(b"x" * {size})
    kept.append(bytes(600))
values.clear()
{at_last}
print(resident_bytes() - before)
"""


@pytest.mark.parametrize(
    ("size", "thresholds", "at_last"),
    [(9_000_000, "allocator.fix_thresholds()", ""), (50_000, "", "allocator.give_back()")],
    ids=["long values", "short values"],
)
def test_allocator_returns_most_freed_memory_to_operating_system(size: int, thresholds: str, at_last: str) -> None:
    count = 60_000_000 // size
    script = HELD.format(size=size, count=count, thresholds=thresholds, at_last=at_last)
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert int(done.stdout) < 20_000_000
