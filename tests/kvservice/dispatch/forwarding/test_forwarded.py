"""The leader's side of forwarding: which calls it runs, and how it answers them."""

from __future__ import annotations

import pytest

from kvservice.dispatch.forwarding.pending_call import IS_SHARED, TRACKS_SCRIPTS
from kvservice.protocol.encoding import encode_command
from kvservice.protocol.reply_codec import decode_replies
from redan.raft.v1 import raft_pb2
from replication.errors import Stopped
from tests.kvservice.dispatch.forwarding.fake_cluster import (
    cluster_led_by_n1,
    link_from,
    next_response,
)
from tests.kvservice.fake_node import resp, texts

# -- the leader's side -------------------------------------------------------------------------------------------------


def test_forwarded_command_for_database_missing_on_leader_returns_error() -> None:
    cluster = cluster_led_by_n1(databases=16)
    link = link_from(cluster, "n2")
    calls = [raft_pb2.ForwardCall(call_id=7, session_id=1, db=16, commands=resp("GET k", "GET j"))]
    link.stream.received(raft_pb2.ForwardRequest(term=1, calls=calls))
    response = next_response(link.stream)
    assert response is not None
    [answer] = response.replies
    assert answer.call_id == 7
    assert texts(decode_replies(answer.replies)) == ["ERR DB index is out of range"] * 2


@pytest.mark.parametrize(
    "line",
    [
        "REDAN.EXEC  3 SET k 1 2 select 16 3 SET k 2",
        "REDAN.ONCE id REDAN.EXEC  3 SET k 1 2 SELECT 16 3 SET k 2",
        "REDAN.EXEC.SCRIPTED  3 SET k 1 2 SELECT 16 3 EVAL return 0",
    ],
)
def test_forwarded_transaction_selecting_database_missing_on_leader_is_rejected(line: str) -> None:
    cluster = cluster_led_by_n1(databases=16)
    link = link_from(cluster, "n2")
    call = raft_pb2.ForwardCall(call_id=7, session_id=1, commands=encode_command(line.encode().split(b" ")))
    link.stream.received(raft_pb2.ForwardRequest(term=1, calls=[call]))
    cluster.nodes["n1"].turn()
    response = next_response(link.stream)
    assert response is not None
    [error] = texts(decode_replies(response.replies[0].replies))
    assert "DB index is out of range" in error


def test_forwarded_read_that_the_leader_cannot_encode_fails_without_affecting_other_replies() -> None:
    cluster = cluster_led_by_n1()
    n2, value = cluster.nodes["n2"], b"v" * 500_000
    peer = n2.peer()
    n2.send(peer, f"SET k {value.decode()}")
    cluster.settle()
    budget = cluster.nodes["n1"].replica.this_node.budget
    budget.read_resident_bytes = lambda: budget.limit_bytes - 4_000_000
    n2.send(peer, "GET k", f"MGET{' k' * 10}", "GET none", "GET k", "STRLEN k")
    cluster.settle()
    replies = texts(peer.taken())
    assert replies[2].startswith("OOM the node has too little free memory for the reply")
    assert replies[:2] + replies[3:] == ["OK", value, None, value, len(value)]


def test_leader_rejects_forwarded_commands_that_must_run_on_clients_own_node() -> None:
    """No node sends any; if one of another version did, they would act on the wrong connection."""
    cluster = cluster_led_by_n1()
    link = link_from(cluster, "n2")
    commands = resp("CONFIG SET maxmemory 1", "STRLEN k", "CLIENT NOSUCH", "SHUTDOWN")
    call = raft_pb2.ForwardCall(call_id=1, session_id=1, commands=commands)
    link.stream.received(raft_pb2.ForwardRequest(term=1, calls=[call]))
    cluster.turn()
    cluster.end_rounds()
    response = next_response(link.stream)
    assert response is not None
    replies = texts(decode_replies(response.replies[0].replies))
    assert replies[0] == "ERR 'config|set' is a matter of the node that is asked"
    assert replies[1] == 0
    assert all(isinstance(reply, str) and reply.startswith("ERR") for reply in replies[2:])
    assert cluster.nodes["n1"].replica.config.maxmemory is None


def test_function_stats_and_kill_work_through_follower() -> None:
    cluster = cluster_led_by_n1()
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    source = b"#!lua name=l\nredis.register_function('f', function() return 1 end)"
    n2.connections.submit(peer, [[b"FUNCTION", b"LOAD", source]], None)
    cluster.settle()
    n2.send(peer, "FUNCTION STATS", "FUNCTION KILL")
    cluster.settle()
    counts = {b"libraries_count": 1, b"functions_count": 1}
    assert texts(peer.taken()) == [
        b"l", {b"running_script": None, b"engines": {b"LUA": counts}},
        "NOTBUSY No scripts in execution right now.",
    ]  # fmt: skip


def test_leader_frees_sessions_of_forwarded_clients_when_done_or_stream_ends() -> None:
    cluster = cluster_led_by_n1()
    n1, n2 = cluster.nodes["n1"], cluster.nodes["n2"]
    for _ in range(20):
        peer = n2.peer()
        n2.send(peer, "SET k 1")
        n2.send(peer, "GET k")
    link = link_from(cluster, "n2")
    link.carry()
    assert link.stream.callers == 20
    cluster.settle()
    assert link.stream.callers == 0
    n2.send(n2.peer(), "SET k 2")
    link.carry()
    cluster.turn()
    link.stream.ended()
    cluster.commit()
    assert link.stream.callers == 0
    assert next_response(link.stream) is None
    assert n1.machine.databases[0].get(b"k") == 2


def test_read_on_deposed_leader_is_forwarded_to_new_leader() -> None:
    cluster = cluster_led_by_n1()
    n1 = cluster.nodes["n1"]
    peer = n1.peer()
    cluster.elect("n3")
    n1.driver.is_leader, n1.driver.leader_id, n1.driver.term = False, "n3", 2
    n1.send(peer, "GET k")
    n1.turn()
    assert n1.replica.router.is_forwarding
    cluster.settle()
    assert peer.taken() == [None]


def test_stopped_node_fails_pending_write_and_new_read_with_clusterdown() -> None:
    cluster = cluster_led_by_n1()
    cluster.settle()
    n1 = cluster.nodes["n1"]
    writer, reader, late = n1.peer(), n1.peer(), n1.peer()
    n1.send(writer, "SET k 1")
    n1.send(reader, "GET k")
    n1.turn()
    n1.refuse(Stopped())
    n1.driver.is_stopped = True
    n1.send(late, "GET k")
    n1.turn()
    assert texts(writer.taken()) == ["CLUSTERDOWN The node is shutting down"]
    assert texts(late.taken()) == ["CLUSTERDOWN The node is shutting down"]
    assert reader.taken() == []


def test_commands_forwarded_to_stopped_leader_are_retried_on_next_leader() -> None:
    cluster = cluster_led_by_n1()
    n1, n2 = cluster.nodes["n1"], cluster.nodes["n2"]
    n1.driver.is_stopped = True
    peer = n2.peer()
    n2.send(peer, "SET k 1", "GET k")
    n2.turn()
    link = link_from(cluster, "n2")
    link.carry()
    n1.turn()
    link.carry()
    assert peer.taken() == []
    cluster.elect("n3")
    cluster.tell_all()
    cluster.settle()
    assert texts(peer.taken()) == ["OK", b"1"]


def test_session_that_is_reused_for_shared_scripts_keeps_no_user_database_or_tracking() -> None:
    cluster = cluster_led_by_n1()
    leader, stream = cluster.nodes["n1"], link_from(cluster, "n2").stream
    leader.send(leader.peer(), "ACL SETUSER limited on nopass ~own:* +@all")
    cluster.settle()
    script = encode_command([b"EVAL", b"redis.call('GET', 'k') return redis.call('INCR', 'k')", b"0"])
    answers, sessions = [], []
    for number, (user, db, flags) in enumerate(
        [(b"limited", 0, 0), (b"", 0, 0), (b"", 1, 0), (b"limited", 0, 0), (b"", 0, TRACKS_SCRIPTS), (b"", 0, 0)], 1
    ):
        call = raft_pb2.ForwardCall(call_id=number, session_id=number, db=db, user=user, flags=IS_SHARED | flags)
        call.commands = script
        stream.received(raft_pb2.ForwardRequest(term=1, calls=[call]))
        sessions.append(stream._sessions[number])
        cluster.turn()
        cluster.commit()
        cluster.end_rounds()
        response = next_response(stream)
        answers.append((str(texts(decode_replies(response.replies[0].replies))[0])[:15], len(response.reads)))
    refused = "ERR ACL failure"
    assert answers == [(refused, 0), ("1", 0), ("1", 0), (refused, 0), ("2", 1), ("3", 0)]
    assert [each is sessions[0] for each in sessions] == [True, True, True, True, False, True]
