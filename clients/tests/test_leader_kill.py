"""Each client, and each language's bare stub, works while the leader of three real nodes is killed or stands still."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Final

import pytest

from clients.tests.soaks import LANGUAGES, PIPED, Soak, languages_with, skip_without, soaks
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses

SOME: Final = 30
"""Writes of each kind before the kill, and after it."""
FEW: Final = 10
"""Times that each program holds the lock before the kill, and after it."""


def assert_all_there(soak: Soak, node: ClusterNode) -> None:
    """Check that a node has what a client was told: no acknowledged write missing, no increment twice."""
    assert soak.failures() == []
    client = node.client()
    keys = soak.keys()
    assert client.mget(keys) == [key.rpartition(":")[2].encode() for key in keys]
    # Nobody else writes these counters: an increment that ran twice would leave a number out.
    for kind, counter, in_flight in (("incr", "counter", 1), ("pipe", "piped", PIPED)):
        values = soak.values(kind)
        assert values[0] == 1
        assert [(one, other) for one, other in pairwise(values) if other != one + 1] == []
        assert values[-1] <= int(client.get(f"{soak.name}:{counter}") or 0) <= values[-1] + in_flight


@contextmanager
def without_leader(cluster: ClusterProcesses, how: str) -> Iterator[None]:
    """Kill the leader, or have it stand still, and have it back afterwards."""
    leader = cluster.leader()
    if how == "killed":
        leader.kill()
    else:
        leader.pause()
    yield
    if how == "killed":
        leader.start()
    else:
        leader.resume()


@pytest.mark.timeout(600)
@pytest.mark.parametrize(("who", "how"), [("clients", "killed"), ("clients", "paused"), ("bare stubs", "killed")])
def test_no_acknowledged_write_is_missing_and_no_increment_runs_twice(tmp_path: Path, who: str, how: str) -> None:
    skip_without(*LANGUAGES)
    with ClusterProcesses(tmp_path, 3) as cluster:
        options = ["--bare"] if who == "bare stubs" else []
        addresses = [node.grpc_endpoint for node in cluster.nodes.values()]
        with soaks(addresses, tmp_path, "soak", *options) as running:
            for soak in running:
                soak.wait_for(SOME)
            with without_leader(cluster, how):
                for soak in running:
                    soak.wait_for(SOME)
        cluster.until_all_applied()
        for node in cluster.running():
            for soak in running:
                assert_all_there(soak, node)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("how", ["killed", "paused"])
def test_no_event_is_missing_or_twice_and_holders_of_a_lock_have_growing_tokens(tmp_path: Path, how: str) -> None:
    skip_without(*languages_with("coordinate"))
    with ClusterProcesses(tmp_path, 3) as cluster:
        addresses = [node.grpc_endpoint for node in cluster.nodes.values()]
        with soaks(addresses, tmp_path, "coordinate") as running:
            for soak in running:
                soak.wait_for(FEW)
            with without_leader(cluster, how):
                for soak in running:
                    soak.wait_for(FEW)
            for soak in running:
                soak.wait_for(1)
        client = cluster.leader().client()
        tokens = [int(token) for token in client.lrange("soak:tokens", 0, -1)]
    assert_coordinated(running, tokens)


def assert_coordinated(running: list[Soak], tokens: list[int]) -> None:
    """Check that tokens only grew, and that no event is missing or came twice."""
    assert [(one, other) for one, other in pairwise(tokens) if other <= one] == []
    for soak in running:
        assert soak.failures() == []
        told = soak.values("event")
        assert told == list(range(told[0], told[0] + len(told)))
        answered = soak.values("lock")
        assert answered == list(range(1, len(answered) + 1))
        assert {int(token) for token, _ in soak.of_kind("lock")} <= set(tokens)
