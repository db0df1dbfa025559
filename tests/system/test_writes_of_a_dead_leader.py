"""A follower learns from its own log whether the writes that it forwarded to a dead leader were applied."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from pathlib import Path

import pytest

from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterProcesses

THREADS = 8
INCREMENTS = 400
"""Before the leader dies, and again after it."""
PATIENT = ("--outcome-timeout-ms", "60000", "--leader-wait-ms", "60000")
"""On a busy machine an election may take longer than usual."""
ADD = "return redis.call('INCR', KEYS[1])"


@pytest.mark.parametrize("by_script", [False, True], ids=["INCR", "EVAL"])
def test_increments_through_follower_succeed_exactly_once_across_failover(tmp_path: Path, *, by_script: bool) -> None:
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT, *PATIENT) as cluster:
        leader, follower = cluster.leader(), cluster.followers()[0]
        answers: list[list[int]] = [[] for _ in range(THREADS)]
        is_over = threading.Event()

        def count(mine: list[int]) -> None:
            with follower.client() as client:
                while not is_over.is_set():
                    mine.append(client.eval(ADD, 1, "counter") if by_script else client.incr("counter"))

        def wait_for_more() -> None:
            goal = sum(map(len, answers)) + INCREMENTS
            cluster.until(
                lambda: sum(map(len, answers)) >= goal or any(one.done() for one in counting), f"{INCREMENTS} more"
            )

        with ThreadPoolExecutor(THREADS) as pool:
            counting = [pool.submit(count, mine) for mine in answers]
            try:
                wait_for_more()
                leader.kill()
                wait_for_more()
            finally:
                is_over.set()
            for one in counting:
                one.result()
        # Nobody was told "unknown", no number came twice, and none is missing.
        assert sorted(chain.from_iterable(answers)) == list(range(1, sum(map(len, answers)) + 1))
