"""Transactions and watches of callers whose node does not lead."""

from __future__ import annotations

import pytest

from kvservice.commands.internal import txn
from kvservice.grpc.request_ids import once
from kvservice.keyspace.expiry import expire_slice
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import NULL_ARRAY, OK, ErrorReply, Reply
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import NEWEST_LEVEL
from tests.kvservice.dispatch.forwarding.fake_cluster import FakeCluster, cluster_led_by_n1, link_from
from tests.kvservice.fake_node import START_MS, Peer, texts


@pytest.fixture
def cluster() -> FakeCluster:
    return cluster_led_by_n1()


def say(cluster: FakeCluster, name: str, peer: Peer, *lines: str) -> list[Reply]:
    """Send commands to a node in one piece, let everything happen, and return the replies."""
    cluster.nodes[name].send(peer, *lines)
    cluster.settle()
    return peer.taken()


def is_null(reply: Reply) -> bool:
    return repr(reply) == repr(NULL_ARRAY)


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_transaction_reply_preserves_errors_and_nils_on_leader_and_follower(cluster: FakeCluster, name: str) -> None:
    peer = cluster.nodes[name].peer()
    replies = say(cluster, name, peer, "MULTI", "SET k text", "INCR k", "GET none", "MGET k none", "EXEC", "GET k")
    assert texts(replies[:5]) == ["OK", *["QUEUED"] * 4]
    assert isinstance(replies[5], list)
    stored, error, *others = replies[5]
    assert (stored, others) == (OK, [None, [b"text", None]])
    assert isinstance(error, ErrorReply)
    assert error.cause.line == "ERR value is not an integer or out of range"
    assert replies[6] == b"text"


def test_client_id_in_forwarded_transaction_is_answered_by_clients_own_node(cluster: FakeCluster) -> None:
    peer = cluster.nodes["n2"].peer()
    replies = say(cluster, "n2", peer, "MULTI", "INCR k", "CLIENT ID", "INCR k", "EXEC")
    assert replies[-1] == [1, peer.id, 2]


def test_watch_on_follower_detects_write_made_through_another_node(cluster: FakeCluster) -> None:
    watching, other = cluster.nodes["n2"].peer(), cluster.nodes["n3"].peer()
    for line, is_broken in (("SET j 1", False), ("SET k 1", True)):
        assert say(cluster, "n2", watching, "WATCH k", "GET k") == [OK, None]
        say(cluster, "n3", other, line)
        assert is_null(say(cluster, "n2", watching, "MULTI", "PING", "EXEC")[-1]) == is_broken


def test_forwarded_exec_returns_single_unknown_error_when_leader_connection_is_lost(cluster: FakeCluster) -> None:
    peer = cluster.nodes["n2"].peer()
    cluster.nodes["n2"].send(peer, "MULTI", "INCR k", "INCR k", "EXEC")
    link = link_from(cluster, "n2")
    link.carry()
    link.cut()
    # The log does not show the outcome in time.
    cluster.pass_time(2.0)
    cluster.settle()
    replies = texts(peer.taken())
    assert replies[:3] == ["OK", "QUEUED", "QUEUED"]
    assert [str(reply).split(" ")[0] for reply in replies[3:]] == ["UNKNOWN"]


@pytest.mark.parametrize("read", ["DBSIZE", "OBJECT IDLETIME c"])
def test_retried_transaction_reading_node_specific_state_returns_its_first_reply_on_every_node(read: str) -> None:
    cluster = cluster_led_by_n1()
    for node in cluster.nodes.values():
        node.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
    leader = cluster.nodes["n1"]
    leader.send(leader.peer(), "SET short v PX 1")
    cluster.settle()
    # Each node removes expired keys and records the use of keys by itself.
    expire_slice(cluster.nodes["n2"].machine.databases, START_MS + 2, 10)
    leader.driver.now_ms += 5000
    commands = [[b"INCR", b"c"], read.encode().split()]
    request = once(TABLE, txn.composed([], [*map(TABLE.spec_for, commands)], commands, []), "id")
    replies = []
    for node in (leader, cluster.nodes["n2"], leader):
        peer = node.peer()
        peer.is_trusted = True
        node.connections.submit(peer, [[*request]], None)
        cluster.settle()
        replies += peer.taken()
    assert replies[0][1][0] == 1
    assert replies == [replies[0]] * 3
    machines = [node.machine for node in cluster.nodes.values()]
    assert len({(machine.digests.value, machine.request_ids.digest) for machine in machines}) == 1
    assert [machine.request_ids.answers() for machine in machines] == [leader.machine.request_ids.answers()] * 3
