"""The guarantees of each ``read_mode``, on a node that is partitioned while the other nodes continue without it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.harness.cluster_processes import KEEPS_CLIENTS, ClusterNode
from tests.harness.failovers import raft_of
from tests.harness.links import NamespaceCluster, has_namespaces
from tests.harness.oracle import Connection
from tests.harness.process import TIMEOUT_S
from tests.harness.resp2 import encode_command

pytestmark = pytest.mark.skipif(not has_namespaces(), reason="needs root, ip(8) and iptables(8)")

TRIES = 5
OK, OLD, NEW = b"+OK\r\n", b"$3\r\nold\r\n", b"$3\r\nnew\r\n"
NO_LEADER = b"-CLUSTERDOWN The cluster has no leader\r\n"
LOST = b"-UNKNOWN outcome: leadership moved while the write was in flight, and it may have been applied\r\n"
PATIENCE = ("--leader-wait-ms", "500", "--outcome-timeout-ms", "2000", *KEEPS_CLIENTS)
SLOW_ELECTIONS = ("--election-timeout-ms", "1500")
"""On a busy machine, a leader that was cut off must keep its role and its lease until a test's next command arrives."""


def ask(node: ClusterNode, *args: bytes, seconds: float = TIMEOUT_S) -> bytes | None:
    """Return a node's raw reply to one command, or None if there is none within ``seconds``."""
    with node.connect() as peer:
        connection = Connection(peer)
        peer.settimeout(seconds)
        try:
            return connection.send([list(args)])[0]
        except TimeoutError:
            return None


@pytest.fixture(scope="module")
def linearizable(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NamespaceCluster]:
    with NamespaceCluster(tmp_path_factory.mktemp("nodes"), 3, *PATIENCE, *SLOW_ELECTIONS) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def leased(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NamespaceCluster]:
    folder = tmp_path_factory.mktemp("nodes")
    with NamespaceCluster(folder, 3, "--read-mode", "lease", *PATIENCE, *SLOW_ELECTIONS) as cluster:
        yield cluster


@pytest.fixture
def stale(tmp_path: Path) -> Iterator[NamespaceCluster]:
    with NamespaceCluster(tmp_path, 3, "--read-mode", "stale") as cluster:
        yield cluster


def all_with_old(cluster: NamespaceCluster) -> tuple[ClusterNode, ClusterNode]:
    """Have every node apply the old value; return the leader and a follower."""
    nodes = list(cluster.nodes.values())
    leaders: list[str] = []

    def agree() -> bool:
        leaders[:] = {raft_of(node).get("raft_leader", "") for node in nodes}
        return len(leaders) == 1 and leaders[0] != ""

    cluster.until(agree, "a leader that all follow")
    leader = cluster[leaders[0]]
    cluster.until(lambda: ask(leader, b"SET", b"k", b"old") == OK, "a write")
    index = int(raft_of(leader)["raft_applied_index"])
    for node in nodes:
        cluster.until(lambda node=node: int(raft_of(node)["raft_applied_index"]) >= index, "all to apply it")  # type: ignore[misc]
    return leader, next(node for node in nodes if node is not leader)


def cut_off(cluster: NamespaceCluster, node: ClusterNode) -> None:
    for other in cluster.nodes:
        if other != node.name:
            cluster.links.cut(node.name, other)
            cluster.links.cut(other, node.name)


def write_new(cluster: NamespaceCluster, absent: ClusterNode) -> None:
    """Write the new value through the nodes other than ``absent``."""
    other = next(node for node in cluster.nodes.values() if node is not absent)
    cluster.until(lambda: ask(other, b"SET", b"k", b"new") == OK, "the others to take a write")


def mend(cluster: NamespaceCluster, node: ClusterNode) -> None:
    """Heal the links, and check that the node replies only with "no leader" until it returns the new value."""
    cluster.links.heal()
    answers: list[bytes | None] = []

    def has_new() -> bool:
        answers.append(ask(node, b"GET", b"k"))
        return answers[-1] == NEW

    cluster.until(has_new, "the new value")
    assert set(answers) <= {NEW, NO_LEADER}


def test_partitioned_follower_serves_no_stale_read_in_linearizable_mode(linearizable: NamespaceCluster) -> None:
    leader, follower = all_with_old(linearizable)
    cut_off(linearizable, follower)
    write_new(linearizable, follower)
    assert ask(follower, b"GET", b"k") == NO_LEADER
    applied = [int(raft_of(node)["raft_applied_index"]) for node in (follower, leader)]
    assert applied[0] < applied[1], "it has the old value only"
    mend(linearizable, follower)


def test_partitioned_leader_acknowledges_no_write_and_serves_no_stale_read(linearizable: NamespaceCluster) -> None:
    leader, follower = all_with_old(linearizable)
    cut_off(linearizable, leader)
    assert ask(leader, b"SET", b"k", b"lost") == LOST
    write_new(linearizable, leader)
    assert ask(leader, b"SET", b"k", b"lost") == NO_LEADER
    assert ask(leader, b"GET", b"k") == NO_LEADER
    assert ask(follower, b"GET", b"k") == NEW
    mend(linearizable, leader)


def test_leader_serves_reads_without_followers_until_its_lease_expires(leased: NamespaceCluster) -> None:
    def answers_alone() -> bool:
        """Return whether the leader serves a read while the others are paused, and wait until it stops doing so."""
        leader, _follower = all_with_old(leased)
        others = [node for node in leased.nodes.values() if node is not leader]
        try:
            with leader.connect() as peer:
                connection = Connection(peer)
                assert connection.send([[b"GET", b"k"]]) == [OLD]
                for node in others:
                    node.pause()
                peer.settimeout(0.5)
                with suppress(TimeoutError):
                    return connection.send([[b"GET", b"k"]]) == [OLD]
            return False
        finally:
            leased.until(lambda: ask(leader, b"GET", b"k", seconds=0.3) != OLD, "the lease to end")
            for node in others:
                node.resume()

    # On a busy machine, the lease may expire before the read arrives.
    assert any(answers_alone() for _ in range(TRIES))
    leader, _follower = all_with_old(leased)
    assert ask(leader, b"GET", b"k") == OLD


def test_partitioned_leader_serves_no_stale_read_in_lease_mode(
    leased: NamespaceCluster,
) -> None:
    leader, _follower = all_with_old(leased)
    cut_off(leased, leader)
    write_new(leased, leader)
    assert ask(leader, b"GET", b"k") == NO_LEADER
    mend(leased, leader)


@pytest.mark.parametrize("mode", ["linearizable", "leased"])
def test_paused_leader_serves_no_stale_read_after_resuming(request: pytest.FixtureRequest, mode: str) -> None:
    cluster: NamespaceCluster = request.getfixturevalue(mode)
    leader, _follower = all_with_old(cluster)
    with leader.connect() as peer:
        connection = Connection(peer)
        assert connection.send([[b"GET", b"k"]]) == [OLD]
        leader.pause()
        try:
            # This read is the first input that the leader finds when it resumes.
            peer.sendall(encode_command([b"GET", b"k"]))
            write_new(cluster, leader)
        finally:
            leader.resume()
        assert connection.receive() == NEW


def test_partitioned_follower_serves_old_value_in_stale_read_mode(stale: NamespaceCluster) -> None:
    _leader, follower = all_with_old(stale)
    cut_off(stale, follower)
    write_new(stale, follower)
    stale.until(lambda: raft_of(follower)["raft_leader"] == "", "the follower to know of no leader")
    assert ask(follower, b"GET", b"k") == OLD
    stale.links.heal()
    stale.until(lambda: ask(follower, b"GET", b"k") == NEW, "the new value")
