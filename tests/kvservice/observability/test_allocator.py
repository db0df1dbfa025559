"""Memory that was freed goes back to the system."""

from __future__ import annotations

import platform
import subprocess
import sys
from itertools import pairwise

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


IN_STEPS = """
import zlib
from kvservice.observability import allocator
from persistence.portable import resident_bytes

allocator.fix_thresholds()
allocator.keep_top(True)
values = [bytes([1 + number % 250]) * 10_000 for number in range(20_000)]
values = values[::5000]
checksums, gaps, sizes = [*map(zlib.crc32, values)], allocator.LargeGaps(), [resident_bytes()]
while gaps or len(sizes) == 1:
    gaps.step()
    sizes.append(resident_bytes())
assert [*map(zlib.crc32, values)] == checksums
print(*sizes)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other C libraries return pages by themselves")
def test_large_gaps_are_returned_in_bounded_steps_and_values_between_them_stay_intact():
    run = subprocess.run([sys.executable, "-c", IN_STEPS], capture_output=True, check=True, text=True, timeout=60)
    sizes = [*map(int, run.stdout.split())]
    assert sizes[0] - sizes[-1] > 150_000_000
    assert max(before - after for before, after in pairwise(sizes)) < 24_000_000
