"""KEYS and SCAN over many keys yield to other clients, and reply as if nothing had changed meanwhile."""

from __future__ import annotations

import pytest

from kvservice.commands.generic.dump import dumped
from kvservice.dispatch.slicing import long_reads
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.protocol.encoding import encode_resp2
from kvservice.protocol.reply import OK
from kvservice.structures import Hash
from tests.kvservice.fake_node import FakeNode, Peer

COUNT = 7_000


@pytest.fixture
def node() -> FakeNode:
    """A node with very many keys that has time for one step in a slice."""
    made = FakeNode()
    database = made.machine.databases[0]
    for number in range(COUNT):
        database.set(b"key:%d" % number, b"v")
    made.replica.runner.scheduler.budget_ns = 0
    return made


def finish(node: FakeNode) -> int:
    """Let all timers come due until none is set; return how often that took."""
    for rounds in range(COUNT):
        if not node.timers:
            return rounds
        node.fire_timers()
        node.turn()
        node.commit()
    raise AssertionError("the read does not end")


def ask(node: FakeNode, peer: Peer, *lines: str) -> None:
    """Submit commands and end the turn, and the round if there is one."""
    node.send(peer, *lines)
    node.turn()
    node.end_round()


@pytest.mark.parametrize("at_once", [True, False])
def test_keys_command_on_large_keyspace_does_not_block_other_clients(node: FakeNode, at_once: bool) -> None:
    node.driver.reads_at_once = at_once
    one, other = node.peer(), node.peer()
    ask(node, one, "KEYS key:*", "GET key:1")
    assert one.taken() == []
    node.send(one, "SET key:1 mine")
    node.send(other, "DEL key:1 key:2 key:3", "SET key:new v", "RENAME key:4 key:5", "FLUSHALL")
    node.turn()
    node.commit()
    assert other.taken() == [3, OK, OK, OK]
    assert one.taken() == [], "what the caller asks later stays behind"
    assert finish(node) > COUNT // long_reads.SLICE_KEYS // 2
    for _ in range(3):
        node.end_round()
        node.turn()
        node.commit()
    keys, after, stored = one.taken()
    assert isinstance(keys, list)
    assert sorted(keys) == sorted(b"key:%d" % number for number in range(COUNT)), "those of the moment it began"
    assert (after, stored) == (None, OK)
    assert node.machine.databases[0].saver is None


def test_scan_with_large_count_returns_each_matching_key_once(node: FakeNode) -> None:
    one, other = node.peer(), node.peer()
    ask(node, one, "SCAN 0 COUNT 1000000 MATCH key:*5 TYPE string")
    assert one.taken() == []
    assert node.run(other, "GET key:1") == [b"v"]
    finish(node)
    [[end, found]] = one.taken()  # type: ignore[misc]
    assert end == b"0"
    assert sorted(found) == sorted(b"key:%d" % number for number in range(5, COUNT, 10))  # type: ignore[arg-type]
    ask(node, one, "SCAN 0 COUNT 6000")
    finish(node)
    [[cursor, first]] = one.taken()  # type: ignore[misc]
    ask(node, one, f"SCAN {cursor.decode()} COUNT 6000")  # type: ignore[union-attr]
    finish(node)
    [[end, second]] = one.taken()  # type: ignore[misc]
    assert end == b"0"
    assert len(first) >= 6000  # type: ignore[arg-type]
    assert len({*first, *second}) == len(first) + len(second) == COUNT  # type: ignore[arg-type, misc]


def test_long_keys_command_stops_when_its_client_disconnects(node: FakeNode) -> None:
    one = node.peer()
    ask(node, one, "KEYS key:*")
    one.is_closed = True
    assert finish(node) <= 1
    assert (one.taken(), one.pending) == ([], 0)
    assert node.machine.databases[0].saver is None


def test_invalid_scan_with_large_count_is_answered_immediately(node: FakeNode) -> None:
    one = node.peer()
    replies = node.run(one, "SCAN x COUNT 10000", "SCAN 0 COUNT 10000 TYPE")
    assert encode_resp2(replies) == b"-ERR invalid cursor\r\n-ERR syntax error\r\n"
    assert not node.timers


@pytest.mark.parametrize("at_once", [True, False])
def test_mget_exists_and_touch_of_many_keys_do_not_block_other_clients(node: FakeNode, at_once: bool) -> None:
    node.driver.reads_at_once = at_once
    one, other = node.peer(), node.peer()
    node.run(other, "APPEND key:6001 +", "PEXPIRE key:6002 999999999999")
    names = [b"key:%d" % number for number in range(COUNT + 1)]
    for command, expected in (
        (b"MGET", [*[b"v"] * 6001, b"v+", *[b"v"] * (COUNT - 6002), None]),
        (b"EXISTS", COUNT),
        (b"TOUCH", COUNT),
    ):
        node.connections.submit(one, [[command, *names]], None)
        node.turn()
        node.end_round()
        assert one.taken() == []
        node.send(other, "APPEND key:6001 +", "DEL key:6003 key:6004", "SET key:6999 new", "PERSIST key:6002")
        node.turn()
        node.commit()
        assert len(other.taken()) == 4
        assert finish(node) > COUNT // long_reads.SLICE_KEYS // 2
        assert one.taken() == [expected], "as it was when the read began"
        node.run(other, "SET key:6001 v+", "MSET key:6003 v key:6004 v key:6999 v")
    assert node.machine.databases[0].saver is None


def test_keys_of_long_read_are_marked_as_accessed_for_lru() -> None:
    node = FakeNode(maxmemory=1 << 30, maxmemory_policy="allkeys-lru")
    database = node.machine.databases[0]
    used: list[bytes] = []
    node.replica.runner.touch = lambda call: used.extend(call.specs[0].keys_of(call.commands[0]))
    names = [b"key:%d" % number for number in range(COUNT)]
    for name in names:
        database.set(name, b"v")
    node.replica.runner.scheduler.budget_ns = 0
    node.connections.submit(node.peer(), [[b"TOUCH", *names]], None)
    finish(node)
    assert used == names


def test_dump_of_large_hash_does_not_block_other_clients(node: FakeNode) -> None:
    fields = Hash()
    fields.extend([(b"%d" % number, b"v") for number in range(COUNT)])
    fields.encoding = 1
    node.machine.databases[0].set(b"hash", fields)
    one, other = node.peer(), node.peer()
    payload = dumped(fields, EncodingLimits({}))
    ask(node, one, "DUMP hash")
    assert one.taken() == []
    assert node.run(other, "HSET hash 1 changed", "DEL hash") == [0, 1]
    assert finish(node) > 10
    assert one.taken() == [payload], "as it was when the read began"


def test_scan_in_steps_finishes_even_if_one_step_is_as_large_as_a_long_command(node, monkeypatch):
    monkeypatch.setattr("kvservice.state_machine.context.LONG_ELEMENTS", long_reads.SLICE_KEYS)
    peer = node.peer()
    ask(node, peer, f"SCAN 0 COUNT {2 * COUNT}")
    finish(node)
    [(cursor, keys)] = peer.taken()
    assert (cursor, len(keys)) == (b"0", COUNT)
