"""What a node that does not lead sends to the leader, and what waits there for a leader."""

from __future__ import annotations

import pytest

from kvservice.dispatch.forwarding import forwarder as forwarder_module
from kvservice.errors import LeadershipLost, NoLeader, Overloaded
from kvservice.protocol.reply import OK, ErrorReply
from redan.raft.v1 import raft_pb2
from tests.kvservice.dispatch.forwarding.fake_cluster import (
    FakeCluster,
    cluster_led_by_n1,
    error_of,
    link_from,
)
from tests.kvservice.fake_node import resp, texts

# -- sending -----------------------------------------------------------------------------------------------------------


def test_follower_forwards_all_commands_of_one_loop_iteration_in_one_request() -> None:
    cluster = cluster_led_by_n1()
    n2 = cluster.nodes["n2"]
    for number in range(4):
        peer = n2.peer()
        peer.db = number
        n2.send(peer, f"SET k{number} v")
    link = link_from(cluster, "n2")
    link.send()
    [encoded] = link.requests
    request = raft_pb2.ForwardRequest.FromString(encoded)
    assert request.term == 1
    assert [(call.db, call.commands) for call in request.calls] == [
        (number, resp(f"SET k{number} v")) for number in range(4)
    ]
    assert len({call.session_id for call in request.calls}) == 4


def test_request_forwarding_commands_to_leader_is_split_at_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forwarder_module, "REQUEST_BYTES_MAX", 100)
    cluster = cluster_led_by_n1()
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    for number in range(8):
        n2.send(peer, f"SET k{number} {'v' * 30}")
    link = link_from(cluster, "n2")
    link.send()
    assert len(link.requests) > 2
    cluster.settle()
    assert peer.taken() == [OK] * 8


def test_commands_get_overload_errors_in_order_when_queue_for_forwarding_to_leader_is_full() -> None:
    cluster = cluster_led_by_n1()
    n2 = cluster.nodes["n2"]
    n2.replica.status.log_bytes_max = 2000
    peer, other = n2.peer(), n2.peer()
    for number in range(6):
        n2.send(peer, f"SET k {number}")
    n2.send(other, "GET k")
    n2.turn()
    assert error_of(other) is Overloaded
    assert peer.taken() == [], "what it asked before is not answered"
    assert n2.replica.forwarder.bytes_pending < 6000
    cluster.settle()
    replies = peer.taken()
    assert replies[:4] == [OK] * 4
    assert all(isinstance(reply, ErrorReply) and type(reply.cause) is Overloaded for reply in replies[4:])
    n2.send(other, "GET k")
    cluster.settle()
    assert other.taken() == [b"3"]
    assert n2.replica.forwarder.bytes_pending == 0


def test_command_larger_than_forwarding_queue_limit_is_sent_alone() -> None:
    cluster = cluster_led_by_n1()
    n2 = cluster.nodes["n2"]
    n2.replica.status.log_bytes_max = 2000
    peer, other = n2.peer(), n2.peer()
    n2.send(peer, f"SET k {'v' * 5000}")
    n2.send(other, "GET k")
    n2.turn()
    assert error_of(other) is Overloaded
    cluster.settle()
    assert peer.taken() == [OK]
    n2.send(other, "STRLEN k")
    cluster.settle()
    assert other.taken() == [5000]


def test_forwarded_commands_are_counted_only_on_node_that_ran_them() -> None:
    cluster = cluster_led_by_n1()
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "SET k v", "INCR k", "NOSUCH")
    n2.send(peer, "GET k")
    cluster.settle()
    counts = [
        {spec.name: (stats.calls, stats.failed) for spec, stats in node.stats.public_commands()}
        for node in (cluster.nodes["n1"], n2)
    ]
    assert counts == [{"set": (1, 0), "incr": (1, 1), "get": (1, 0)}, {}]


# -- waiting -----------------------------------------------------------------------------------------------------------


def test_commands_wait_for_leader_election_and_then_run_in_order() -> None:
    cluster = FakeCluster()
    node = cluster.nodes["n2"]
    node.lead(None, 1)
    peer = node.peer()
    node.send(peer, "SET k 1")
    node.send(peer, "INCR k", "CLIENT SETNAME me", "GET k")
    cluster.turn()
    cluster.pass_time(1.0)
    assert peer.taken() == []
    cluster.elect("n1")
    cluster.tell_all()
    cluster.settle()
    assert peer.taken() == [OK, 2, OK, b"2"]


def test_commands_waiting_for_leader_run_locally_when_node_is_elected() -> None:
    cluster = FakeCluster()
    node = cluster.nodes["n2"]
    node.lead(None, 1)
    peer = node.peer()
    node.send(peer, "SET k 1", "NOSUCH", "INCR k")
    node.send(peer, "GET k")
    cluster.turn()
    cluster.elect("n2")
    cluster.tell_all()
    cluster.settle()
    assert texts(peer.taken()) == ["OK", "ERR unknown command 'NOSUCH', with args beginning with: ", 2, b"2"]
    node.send(peer, "INCR k")
    cluster.settle()
    assert peer.taken() == [3]


def test_each_command_waiting_for_leader_times_out_separately_with_clusterdown() -> None:
    cluster = FakeCluster(leader_wait_ms=2000)
    node = cluster.nodes["n2"]
    node.lead(None, 1)
    early, late = node.peer(), node.peer()
    node.send(early, "SET k 1")
    node.send(early, "GET k")
    cluster.turn()
    cluster.pass_time(1.5)
    node.send(late, "GET k")
    cluster.turn()
    cluster.pass_time(1.0)
    assert texts(early.taken()) == ["CLUSTERDOWN The cluster has no leader"] * 2
    assert late.taken() == []
    cluster.pass_time(1.5)
    cluster.turn()
    assert error_of(late) is NoLeader
    assert cluster.log == []
    assert node.replica.forwarder.calls_pending == 0


def test_node_that_discovers_leader_on_failed_proposal_forwards_command() -> None:
    cluster = FakeCluster()
    cluster.elect("n1")
    n2 = cluster.nodes["n2"]
    n2.driver.is_leader, n2.driver.leader_id, n2.driver.term = False, "n1", 1
    peer = n2.peer()
    n2.send(peer, "SET k 1")
    n2.turn()
    cluster.settle()
    assert peer.taken() == [OK]


def test_follower_retries_failed_connection_to_leader() -> None:
    cluster = FakeCluster()
    cluster.elect("n1")
    cluster.tell_all()
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "SET k 1")
    for _ in range(5):
        link_from(cluster, "n2").cut()
        cluster.pass_time()
    assert not n2.replica.forwarder.is_linked
    cluster.pass_time(0.5)
    cluster.settle()
    assert peer.taken() == [OK]


def test_follower_closes_connection_to_leader_on_malformed_reply_to_forwarded_command() -> None:
    cluster = cluster_led_by_n1()
    n2 = cluster.nodes["n2"]
    writer = n2.peer()
    for damage in (b"\xc1", b"\x93\x01\x02\x03"):
        n2.send(writer, "SET k 1")
        n2.turn()
        link = link_from(cluster, "n2")
        link.send()
        call_id = raft_pb2.ForwardRequest.FromString(link.requests[0]).calls[0].call_id
        answer = raft_pb2.ForwardReply(call_id=call_id, replies=damage)
        n2.replica.forwarder.received(link, raft_pb2.ForwardResponse(replies=[answer]))
        assert link.is_closed
        cluster.pass_time(2.0)
        assert error_of(writer) is LeadershipLost
        cluster.pass_time()
        cluster.links[-1].open()


def test_follower_ignores_reply_from_leader_that_matches_no_forwarded_request() -> None:
    cluster = cluster_led_by_n1()
    n2 = cluster.nodes["n2"]
    answer = raft_pb2.ForwardReply(call_id=99, replies=b"\x91\x01")
    link = link_from(cluster, "n2")
    n2.replica.forwarder.received(link, raft_pb2.ForwardResponse(replies=[answer]))
    assert not link.is_closed
    assert n2.replica.forwarder.calls_pending == 0
