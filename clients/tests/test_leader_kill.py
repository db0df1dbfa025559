"""Each client and each bare gRPC stub keeps working when the leader of three real nodes is killed or paused."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from time import monotonic
from typing import Final

import pytest
import redis

from clients.tests.soaks import LANGUAGES, PIPED, Soak, languages_with, skip_without, soaks, wait_for_each
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterProcesses
from tests.harness.links import ReachableCluster, cut_off, has_namespaces
from tests.harness.sizes import first_in_ci

SOME: Final = 30
"""The number of writes of each kind before the kill, and again after it."""
FEW: Final = 10
"""How many times each program holds the lock before the kill, and again after it."""


def assert_all_there(soak: Soak, client: redis.Redis) -> None:
    """Check that a node has every write that was acknowledged to a client, and that no increment ran twice."""
    assert soak.failures() == []
    keys = soak.keys()
    assert client.mget(keys) == [key.rpartition(":")[2].encode() for key in keys]
    # Only this client writes these counters, so an increment that ran twice would leave a gap in the replies.
    for kind, counter, in_flight in (("incr", "counter", 1), ("pipe", "piped", PIPED)):
        values = soak.values(kind)
        assert values[0] == 1
        assert [(one, other) for one, other in pairwise(values) if other != one + 1] == []
        assert values[-1] <= int(client.get(f"{soak.name}:{counter}") or 0) <= values[-1] + in_flight


@contextmanager
def without_leader(cluster: ClusterProcesses, how: str) -> Iterator[None]:
    """Kill or pause the leader, and restart or resume it when the block ends."""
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
@pytest.mark.parametrize(
    ("who", "how"),
    [
        ("clients", "killed"),
        pytest.param("clients", "paused", marks=pytest.mark.nightly),
        pytest.param("bare stubs", "killed", marks=pytest.mark.nightly),
    ],
)
def test_clients_lose_no_acknowledged_write_and_repeat_none_when_leader_fails(
    tmp_path: Path, who: str, how: str
) -> None:
    skip_without(*LANGUAGES)
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT) as cluster:
        options = ["--bare"] if who == "bare stubs" else []
        addresses = [node.grpc_endpoint for node in cluster.nodes.values()]
        with soaks(addresses, tmp_path, "soak", *options) as running:
            wait_for_each(running, SOME)
            with without_leader(cluster, how):
                wait_for_each(running, SOME)
        cluster.until_all_applied()
        for node in cluster.running():
            for soak in running:
                assert_all_there(soak, node.client())


@pytest.mark.timeout(600)
@pytest.mark.parametrize("how", first_in_ci(["killed", "paused"]))
def test_clients_see_each_key_change_once_and_get_rising_fencing_tokens_when_leader_fails(
    tmp_path: Path, how: str
) -> None:
    skip_without(*languages_with("coordinate"))
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT) as cluster:
        addresses = [node.grpc_endpoint for node in cluster.nodes.values()]
        with soaks(addresses, tmp_path, "coordinate") as running:
            wait_for_each(running, FEW)
            with without_leader(cluster, how):
                wait_for_each(running, FEW)
            wait_for_each(running, 1)
        client = cluster.leader().client()
        tokens = [int(token) for token in client.lrange("soak:tokens", 0, -1)]
    assert_coordinated(running, tokens)


@pytest.mark.nightly
@pytest.mark.root
@pytest.mark.timeout(600)
@pytest.mark.parametrize("step", ["soak", "coordinate"])
def test_clients_fail_over_from_leader_partitioned_from_its_peers(tmp_path: Path, step: str) -> None:
    """With -s, this prints how long after the partition each client needed for three more of each operation."""
    skip_without(*languages_with(step))
    if not has_namespaces():
        pytest.skip("needs root for network namespaces")

    def recover(soak: Soak) -> str:
        soak.wait_for(3)
        return f"\n{soak.name}: {monotonic() - cut_s:.1f} s"

    with ReachableCluster(tmp_path) as cluster:
        nodes = cluster.leader_first()
        with soaks([node.grpc_endpoint for node in nodes], tmp_path, step) as running, ThreadPoolExecutor() as pool:
            wait_for_each(running, FEW)
            cut_off(cluster, nodes[0])
            cut_s = monotonic()
            print(*pool.map(recover, running))
            wait_for_each(running, FEW)
        if step == "coordinate":
            assert_coordinated(running, [*map(int, cluster.client_of(nodes[1]).lrange("soak:tokens", 0, -1))])
        else:
            for soak in running:
                assert_all_there(soak, cluster.client_of(nodes[1]))


def assert_coordinated(running: list[Soak], tokens: list[int]) -> None:
    """Check that lock tokens only increased, and that no event is missing or duplicated."""
    assert [(one, other) for one, other in pairwise(tokens) if other <= one] == []
    for soak in running:
        assert soak.failures() == []
        told = soak.values("event")
        assert told == list(range(told[0], told[0] + len(told)))
        answered = soak.values("lock")
        assert answered == list(range(1, len(answered) + 1))
        assert {int(token) for token, _ in soak.of_kind("lock")} <= set(tokens)
