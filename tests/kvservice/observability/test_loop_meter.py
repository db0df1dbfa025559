"""The event loop's own counts: turns, and time that it was not asleep."""

import asyncio
from time import perf_counter, perf_counter_ns

import pytest
import uvloop

from kvservice.observability.loop_meter import LoopMeter

BOUND_SECONDS = 60.0
SLEEP_NS = 50_000_000


async def work_and_sleep() -> None:
    meter = LoopMeter(asyncio.get_running_loop())
    # Making the meter loads a library, which can take long and is neither work nor sleep of the loop.
    started_ns = perf_counter_ns()
    deadline = perf_counter() + 0.1
    while perf_counter() < deadline:
        pass
    for _ in range(10):
        await asyncio.sleep(0)
    turns, worked_ns = meter.read()
    assert turns >= 10
    assert worked_ns >= 100_000_000
    async with asyncio.timeout(BOUND_SECONDS):
        # What is asleep is not counted: the difference to the time that goes by grows.
        # The meter is read last, so that a process which is descheduled in between does not see that as sleep.
        while perf_counter_ns() - started_ns - meter.read()[1] < SLEEP_NS:
            await asyncio.sleep(0.02)
    assert meter.read()[0] > turns


def test_event_loop_stats_count_iterations_and_busy_time_but_not_sleep() -> None:
    uvloop.run(work_and_sleep())


async def nothing() -> None:
    meter = LoopMeter(asyncio.get_running_loop())
    await asyncio.sleep(0)
    assert meter.read() == (0, 0)


def test_event_loop_stats_are_zero_without_libuv(monkeypatch: pytest.MonkeyPatch) -> None:
    asyncio.run(nothing())
    monkeypatch.setattr(uvloop.loop, "__file__", "/nowhere/loop.so")
    uvloop.run(nothing())
