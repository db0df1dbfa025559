"""A few short commands cannot make the node take much more memory than its limit."""

from __future__ import annotations

import pytest

from kvservice.protocol.reply import OK, QUEUED, ErrorReply
from redan.raft.v1.raft_pb2 import ForwardCall, ForwardRequest
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1, next_response
from tests.kvservice.fake_node import FakeNode, resp, texts

MB = 1024 * 1024
LIMIT = 8 * MB
BOUND = LIMIT + 2 * MB + 100_000
"""The limit, the room that a full node keeps, and one value."""
OOM = "OOM command not allowed when used memory > 'maxmemory'."

STRING = [f"SETRANGE big {MB} x"]
SET = ["SADD big " + " ".join(f"{number}{'m' * 10_000}" for number in range(100))]
SORTED_SET = ["ZADD big " + " ".join(f"1 {number}{'m' * 10_000}" for number in range(100))]
GROWING = {
    "setbit": ([], f"SETBIT k{{}} {8 * MB} 1"),
    "setrange": ([], f"SETRANGE k{{}} {MB} x"),
    "bitfield": ([], f"BITFIELD k{{}} SET u8 {8 * MB} 1"),
    "bitop": (STRING, "BITOP NOT k{} big"),
    "copy": (STRING, "COPY big k{}"),
    "copy of a renamed key": ([f"SETRANGE other {MB} x", "RENAME other big"], "COPY big k{}"),
    "sunionstore": (SET, "SUNIONSTORE k{} big"),
    "sort": (SET, "SORT big ALPHA STORE k{}"),
    "zunionstore": (SORTED_SET, "ZUNIONSTORE k{} 1 big"),
    "zrangestore": (SORTED_SET, "ZRANGESTORE k{} big 0 -1"),
}
each_kind = pytest.mark.parametrize("kind", GROWING)


def lines_of(kind, count=40):
    before, line = GROWING[kind]
    return [*before, *(line.format(number) for number in range(count))]


def settle(node):
    """Let everything happen; return the most memory that was used."""
    peak = 0
    for _ in range(300):
        node.turn()
        node.commit()
        peak = max(peak, node.machine.memory.used_bytes)
        node.fire_timers()
    return peak


@each_kind
def test_pipelined_writes_receive_oom_once_earlier_ones_fill_memory(kind):
    node = FakeNode(maxmemory=LIMIT)
    peer, lines = node.peer(), lines_of(kind)
    node.send(peer, *lines)
    assert LIMIT < settle(node) < BOUND
    replies = texts(peer.taken())
    taken = replies.index(OOM)
    assert replies[taken:] == [OOM] * (len(lines) - taken)
    assert node.replica.reserved_memory.size_bytes == 0


@each_kind
def test_concurrent_writes_of_many_clients_do_not_overshoot_maxmemory(kind):
    node = FakeNode(maxmemory=LIMIT)
    peers = []
    for line in lines_of(kind):
        peers.append(node.peer())
        node.send(peers[-1], line)
    assert LIMIT < settle(node) < BOUND
    assert [len(peer.taken()) for peer in peers] == [1] * len(peers)


@each_kind
def test_pipeline_exceeding_maxmemory_succeeds_with_eviction_policy(kind):
    node = FakeNode(maxmemory=LIMIT, maxmemory_policy="volatile-random")
    peer, (before, line) = node.peer(), GROWING[kind]
    node.send(peer, *before, *(each.format(number) for number in range(40) for each in (line, "EXPIRE k{} 100")))
    assert settle(node) < BOUND + MB
    replies = peer.taken()
    assert len(replies) == len(before) + 80
    assert not any(isinstance(reply, ErrorReply) for reply in replies)


@each_kind
def test_transaction_that_would_exceed_maxmemory_is_aborted(kind):
    node = FakeNode(maxmemory=LIMIT)
    peer = node.peer()
    node.send(peer, "WATCH w", "MULTI", "SET done 1", *lines_of(kind), "EXEC", "EXISTS done")
    assert settle(node) < MB
    *_, refusal, exists = texts(peer.taken())
    assert refusal.startswith("EXECABORT Transaction discarded because of: OOM these commands would add about")
    assert exists == 0
    assert node.machine.databases[0].watches is None


def test_repeatedly_created_and_renamed_key_counts_toward_maxmemory_each_time():
    node = FakeNode(maxmemory=LIMIT)
    peer = node.peer()
    node.send(peer, *(line for number in range(40) for line in (f"SETRANGE k {MB} x", f"RENAME k k{number}")))
    assert LIMIT < settle(node) < BOUND


def test_repeated_setbit_on_same_string_reserves_memory_only_once():
    node = FakeNode(maxmemory=LIMIT)
    peer = node.peer()
    lines = [f"SETBIT days {8 * MB - number} 1" for number in range(100)]
    assert node.run(peer, "MULTI", *lines, "EXEC")[-1] == [0] * 100
    assert node.run(peer, *lines) == [1] * 100
    assert len(node.payloads()) == 2


def test_concurrent_overwrites_near_maxmemory_are_delayed_but_not_rejected():
    node = FakeNode(maxmemory=2 * MB)
    peers = [node.peer() for _ in range(10)]
    for peer in peers:
        node.send(peer, f"SET k {'v' * MB}")
    settle(node)
    assert [peer.taken() for peer in peers] == [[OK]] * 10


def test_uncommitted_sets_of_many_clients_count_toward_maxmemory():
    node = FakeNode(maxmemory=LIMIT)
    for number in range(40):
        node.send(node.peer(), f"SET k{number} {'v' * MB}")
    assert LIMIT < settle(node) < BOUND


def test_writes_that_add_data_are_limited_by_process_memory_when_maxmemory_is_unset():
    node = FakeNode()
    node.replica.reserved_memory.process_bytes = LIMIT
    peer = node.peer()
    node.send(peer, *lines_of("setbit"), "SET small 1")
    assert settle(node) < LIMIT
    *_, refusal, small = texts(peer.taken())
    assert refusal.startswith("OOM this command would add about")
    assert small == "OK"


@pytest.mark.parametrize("kind", ["setbit", "bitop", "sunionstore"])
def test_pipeline_through_follower_does_not_overshoot_maxmemory(kind):
    cluster = cluster_led_by_n1(maxmemory=LIMIT)
    peer, lines = cluster.nodes["n2"].peer(), lines_of(kind)
    cluster.nodes["n2"].send(peer, *lines)
    cluster.settle()
    replies = texts(peer.taken())
    assert (len(replies), replies[-1]) == (len(lines), OOM)
    for node in cluster.nodes.values():
        assert LIMIT < node.machine.memory.used_bytes < BOUND


def waiting_for_a_leader(node, *lines):
    peer = node.peer()
    node.lead(None, 2)
    node.send(peer, *lines)
    node.lead("n1", 3, is_leader=True)
    settle(node)
    return texts(peer.taken())


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-random"])
def test_transaction_that_waited_for_leader_gets_reply_when_memory_is_full(policy):
    node = FakeNode(maxmemory=MB, maxmemory_policy=policy)
    node.run(node.peer(), f"SET filler {'v' * 2 * MB}")
    last = [OK] if policy != "noeviction" else f"EXECABORT Transaction discarded because of: {OOM}"
    assert waiting_for_a_leader(node, "MULTI", "SET a 1", "EXEC", "DEL none") == [*texts([OK, QUEUED]), last, 0]


def test_writes_that_waited_for_leader_are_checked_against_size_and_memory_limits():
    node = FakeNode(maxmemory=LIMIT, value_bytes_max=2 * MB)
    too_long, *replies = waiting_for_a_leader(node, f"SETRANGE long {3 * MB} x", *lines_of("setbit"))
    assert too_long.startswith("ERR string exceeds maximum allowed size")
    assert replies[-1] == OOM
    assert node.machine.memory.used_bytes < BOUND


@pytest.mark.parametrize("has_waited", [False, True])
def test_client_gets_error_reply_when_checking_write_against_maxmemory_hits_internal_error(has_waited):
    node, defects = FakeNode(maxmemory=LIMIT), []
    node.machine.on_defect = lambda spec, _error: defects.append(spec.name)
    node.replica.room.make_room = lambda _commands, _bytes: 1 / 0
    lines = "SET a 1", "GET a"
    replies = waiting_for_a_leader(node, *lines) if has_waited else texts(node.run(node.peer(), *lines))
    assert replies == ["ERR internal error in 'set': ZeroDivisionError; the command was not applied", None]
    assert defects == ["set"]


def test_leader_that_steps_down_reports_forwarded_pipeline_as_not_applied_only_if_no_part_ran():
    node = FakeNode()
    stream = node.new_forwarded_stream("n2", lambda: None)
    commands = resp("INCR a", f"SETRANGE k {MB} x", "EVAL return(1) 0")
    stream.received(ForwardRequest(term=1, calls=[ForwardCall(call_id=1, session_id=1, commands=commands)]))
    node.turn()
    node.commit()
    node.lead("n3", 2)
    [answer] = next_response(stream).replies
    assert answer.not_applied == (node.machine.databases[0].get(b"a") is None)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"maxmemory": 1024 * MB}, "0"),
        ({"maxmemory": 64 * MB}, "OOM a string would grow by about"),
        ({}, "ERR bit offset is not an integer or out of range"),
        ({"maxmemory": 1024 * MB, "value_bytes_max": 16 * MB}, "ERR bit offset is not an integer or out of range"),
    ],
)
@pytest.mark.parametrize("line", [f"SETBIT k {2**30} 1", f"EVAL return(redis.call('SETBIT','k',{2**30},1)) 0"])
def test_bitmap_grows_beyond_default_size_limit_only_within_maxmemory(settings, expected, line):
    node = FakeNode(**settings)
    peer = node.peer()
    node.send(peer, line)
    settle(node)
    node.end_round()
    settle(node)
    [reply] = texts(peer.taken())
    assert str(reply).startswith(expected)
