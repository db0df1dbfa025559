"""Lateness of the event loop."""

import pytest

from kvservice.observability.latency_buckets import bucket_of
from kvservice.observability.loop_lag import INTERVAL_SECONDS, LoopLag
from tests.harness.async_waiting import until


async def test_event_loop_stall_is_recorded_as_one_lag_sample_of_its_duration(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = 100.0
    monkeypatch.setattr("kvservice.observability.loop_lag.perf_counter", lambda: now_s)
    lag = LoopLag()
    lag.start()
    now_s += INTERVAL_SECONDS + 0.25
    await until(lambda: sum(lag.histogram) >= 1)
    lag.stop()
    assert lag.total_seconds == pytest.approx(0.25)
    assert sum(lag.histogram) == lag.histogram[bucket_of(250_000)] == 1


async def test_event_loop_lag_is_sampled_until_stopped() -> None:
    lag = LoopLag()
    lag.start()
    await until(lambda: sum(lag.histogram) >= 3)
    lag.stop()
    lag.stop()
    taken = sum(lag.histogram)
    other = LoopLag()
    other.start()
    await until(lambda: sum(other.histogram) >= 2)
    other.stop()
    assert sum(lag.histogram) == taken
