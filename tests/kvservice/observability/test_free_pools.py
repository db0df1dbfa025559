"""The free pools of Python's allocator lose their pages, and the objects between them stay intact."""

from __future__ import annotations

import platform

import pytest

from kvservice.observability.free_pools import FreePools
from persistence.portable import resident_bytes

OBJECTS = 200_000
KEPT_SHARE = 2000


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs the GNU C library")
def test_free_pools_between_live_objects_are_returned_and_can_be_used_again() -> None:
    def texts(step: int) -> list[bytes]:
        return [b"%0*d" % (100 + number // 1000, number) for number in range(0, OBJECTS, step)]

    kept, pools = texts(1)[::KEPT_SHARE], FreePools()
    before = resident_bytes()
    while pools.take():
        pass
    assert before - resident_bytes() > 100 * OBJECTS
    assert kept == texts(KEPT_SHARE)
    while pools.held_bytes:
        pools.release()
    assert texts(1)[::KEPT_SHARE] == kept
