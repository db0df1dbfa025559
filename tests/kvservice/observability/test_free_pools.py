"""The free pools of Python's allocator lose their pages, and the objects between them stay intact."""

from __future__ import annotations

import mmap
import os
import platform
import random
import subprocess
import sys
from pathlib import Path

import pytest

from kvservice.observability.free_pools import BLOCK_BYTES, POOL_BYTES, FreePools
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


def check_that_first_pages_are_returned() -> None:
    made = [bytes(400) for _ in range(OBJECTS)]
    kept, pools = made[::KEPT_SHARE], FreePools()
    del made
    before, blocks = resident_bytes(), sys.getallocatedblocks()
    while pools.take():
        pass
    # The first pages are at least a quarter.
    assert before - resident_bytes() > 0.85 * OBJECTS * sys.getsizeof(kept[0])
    while pools.held_bytes:
        pools.release()
    assert abs(sys.getallocatedblocks() - blocks) < 1000, "Python counts the blocks by the headers of the pools"


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs the GNU C library")
@pytest.mark.skipif(mmap.PAGESIZE > POOL_BYTES, reason="needs pools of whole pages")
def test_free_pools_lose_their_first_pages_and_get_their_headers_back() -> None:
    run_with("pymalloc", "check_that_first_pages_are_returned()")


def test_objects_stay_intact_while_pools_are_taken_and_released_in_turn() -> None:
    def text(number: int) -> bytes:
        return bytes([1 + number % 255]) * (BLOCK_BYTES - sys.getsizeof(b""))

    rng, pools, kept = random.Random(1), FreePools(), dict[int, bytes]()
    for first in range(0, 100_000, 500):
        if pools.held_bytes and rng.random() < 0.4:
            pools.release()
        else:
            pools.take()
        made = {number: text(number) for number in range(first, first + rng.randrange(500))}
        kept |= {number: made[number] for number in made if rng.random() < 0.01}
    while pools.held_bytes:
        pools.release()
    assert all(made == text(number) for number, made in kept.items())


@pytest.mark.parametrize("object_bytes", [BLOCK_BYTES - 16, BLOCK_BYTES, BLOCK_BYTES + 16])
@pytest.mark.parametrize("kept_share", [0.01, 0.1, 0.5])
def test_objects_in_partly_used_pools_stay_intact(object_bytes: int, kept_share: float) -> None:
    def text(number: int) -> bytes:
        return bytes([1 + number % 255]) * (object_bytes - sys.getsizeof(b""))

    rng, pools = random.Random(1), FreePools()
    kept = {number: made for number, made in [*enumerate(map(text, range(20_000)))] if rng.random() < kept_share}
    for _ in range(40):
        pools.take()
    assert all(made == text(number) for number, made in kept.items())
    while pools.held_bytes:
        pools.release()
    assert all(made == text(number) for number, made in kept.items())


@pytest.mark.slow
@pytest.mark.parametrize("allocator", ["malloc", "mimalloc", "pymalloc_debug"])
def test_objects_stay_intact_with_another_allocator(allocator: str) -> None:
    run_with(
        allocator,
        "for size in range(BLOCK_BYTES - 32, BLOCK_BYTES + 33, 16):\n"
        "    test_objects_in_partly_used_pools_stay_intact(size, 0.1)",
    )


def run_with(allocator: str, statements: str) -> None:
    code = f"from tests.kvservice.observability.test_free_pools import *\n{statements}"
    environment = os.environ | {"PYTHONMALLOC": allocator}
    subprocess.run([sys.executable, "-c", code], env=environment, cwd=Path(__file__).parents[3], check=True)
