"""A wait of the harness fails when its counter has stopped moving, however long the work takes."""

from itertools import islice

import pytest

from tests.harness import waiting


def test_wait_outlasts_its_timeout_while_the_counter_moves_and_fails_once_it_stands(monkeypatch):
    now_s, done = 0, 0
    monkeypatch.setattr(waiting, "time", type("Clock", (), {"monotonic": staticmethod(lambda: now_s)}))
    attempts = waiting.pauses("the work", 60, lambda: done)
    for _ in islice(attempts, 10):
        now_s += 50
        done += 1
    next(attempts)
    now_s += 59
    next(attempts)
    now_s += 1
    with pytest.raises(TimeoutError, match="the work"):
        next(attempts)
