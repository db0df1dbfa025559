"""The reference cycles that grpc.aio calls leave behind are collected before many accumulate."""

from __future__ import annotations

import gc
from collections import deque
from collections.abc import Iterator
from typing import ClassVar

import pytest

from kvservice.process import gc_policy


class Call:
    """An object in a cycle, as each call leaves one."""

    alive: ClassVar = 0

    def __init__(self) -> None:
        self.itself = self
        Call.alive += 1

    def __del__(self) -> None:
        Call.alive -= 1


@pytest.fixture(autouse=True)
def settled() -> Iterator[None]:
    thresholds = gc.get_threshold()
    gc.collect()
    gc_policy.suspend()
    gc_policy.settle()
    yield
    gc.set_threshold(*thresholds)
    gc.unfreeze()
    gc.collect()
    gc.freeze()


@pytest.mark.slow
@pytest.mark.parametrize("running", [0, 50, 1000])
def test_number_of_objects_awaiting_garbage_collection_stays_bounded_under_load(running: int) -> None:
    calls: deque[Call] = deque(maxlen=running)
    most = 0
    for _ in range(100_000):
        calls.append(Call())
        most = max(most, Call.alive)
    # Python counts allocations only roughly. Calls that were running at a young collection are left for later.
    assert most <= 1.1 * gc_policy.YOUNG_THRESHOLD + running * (gc_policy.MIDDLE_THRESHOLD + 3)


def test_garbage_collection_frees_nothing_while_suspended() -> None:
    gc_policy.suspend()
    for _ in range(50_000):
        Call()
    assert Call.alive >= 50_000
