"""A leader runs a long write speculatively, beside other commands. Its entry is then fast, unless its keys changed."""

from __future__ import annotations

import pytest

from kvservice.commands.internal import request_ids
from kvservice.keyspace.lazy_free import free_slice
from kvservice.protocol.encoding import encode_resp2
from kvservice.protocol.reply import OK
from tests.kvservice.commands.long_calls import short
from tests.kvservice.dispatch.slicing.long_work import (
    AHEAD,
    NAMES,
    SIZE,
    assert_a_follower_agrees,
    finish,
    next_slices,
    pausing_node,
)
from tests.kvservice.fake_node import FakeNode, Peer, texts

UNION = "SUNIONSTORE to set set2"
UNITED = SIZE + 200
PAUSES_BETWEEN_COMMANDS = 4
"""Of the entries of a test. A long write that runs within its entry pauses more than 15 times."""


@pytest.fixture
def node() -> FakeNode:
    return pausing_node()


def at_once(node: FakeNode, *lines: str) -> list[object]:
    """Run short commands from another client, without running another slice of any long work."""
    peer = node.peer()
    node.send(peer, *lines)
    node.turn()
    node.commit()
    return texts(peer.taken())


def run_ahead(node: FakeNode, peer: Peer) -> None:
    """Run slices until the client's command has finished its speculative run and is proposed."""
    while peer.holds:
        next_slices(node)


@pytest.mark.parametrize("line", [*AHEAD, "ZUNIONSTORE to 2 zset zset2 AGGREGATE COUNT"], ids=short)
def test_precomputing_a_long_write_does_not_block_other_clients_or_change_its_result(node: FakeNode, line: str) -> None:
    peer, listener = node.peer(), node.peer()
    at_once(node, "CONFIG SET notify-keyspace-events KA")
    node.send(listener, "PSUBSCRIBE __keyspace@0__:[^o]*")
    finish(node)
    node.send(peer, line)
    for count in range(1, 11):
        assert at_once(node, "INCR other", "GET other") == [count, b"%d" % count]
        next_slices(node)
    assert peer.taken() == []
    run_ahead(node, peer)
    within = finish(node)[1]
    [reply] = peer.taken()
    # Only the digest of a long reply pauses.
    assert within == 0 or isinstance(reply, list)
    assert not node.machine.speculations
    assert_a_follower_agrees(node)

    usual = pausing_node()
    usual.replica.speculator.run_ahead = lambda *_: False
    usual_peer, usual_listener = usual.peer(), usual.peer()
    at_once(usual, "CONFIG SET notify-keyspace-events KA")
    usual.send(usual_listener, "PSUBSCRIBE __keyspace@0__:[^o]*")
    finish(usual)
    usual.send(usual_peer, line)
    finish(usual)
    assert encode_resp2([reply, *listener.taken()]) == encode_resp2([*usual_peer.taken(), *usual_listener.taken()])


@pytest.mark.parametrize("is_finished", [False, True], ids=["while it runs", "before its entry"])
@pytest.mark.parametrize(
    ("change", "members"),
    [
        ("SADD set2 new", UNITED + 1),
        ("SREM set m0", UNITED - 1),
        ("DEL set2", SIZE),
        ("RENAME ints set2", SIZE + 3),
        ("SADD to m7", UNITED),
        ("PEXPIREAT set2 1", SIZE),
        ("FLUSHALL", 0),
        ("SWAPDB 0 1", 0),
        ("CONFIG SET set-max-listpack-entries 99999", UNITED),
    ],
)
def test_precomputed_write_is_computed_again_when_its_keys_change(
    node: FakeNode, change: str, members: int, is_finished: bool
) -> None:
    peer = node.peer()
    node.send(peer, UNION)
    next_slices(node)
    if is_finished:
        # The change is proposed first, and is applied after the other command has finished its speculative run.
        node.send(node.peer(), change)
        node.turn()
        run_ahead(node, peer)
    else:
        at_once(node, change)
    is_unread = change.startswith("SADD to") and not is_finished
    assert (finish(node)[1] > 15) is (members > 0 and not is_unread)
    assert peer.taken() == [members]
    assert not node.machine.speculations
    assert_a_follower_agrees(node)


def test_precomputed_write_ignores_source_key_that_expires_before_the_write_is_applied(node: FakeNode) -> None:
    peer = node.peer()
    assert at_once(node, "PEXPIRE set2 50") == [1]
    node.send(peer, UNION)
    node.driver.now_ms += 50
    finish(node)
    assert peer.taken() == [SIZE]
    assert_a_follower_agrees(node)


def test_precomputed_write_sees_earlier_writes_of_same_client(node: FakeNode) -> None:
    peer = node.peer()
    node.send(peer, "SADD set2 new", UNION, "SCARD to")
    assert finish(node)[1] <= PAUSES_BETWEEN_COMMANDS
    assert peer.taken() == [1, UNITED + 1, UNITED + 1]


@pytest.mark.parametrize(("before", "members", "pauses"), [("INCR other", UNITED, False), ("DEL set2", SIZE, True)])
def test_long_write_inside_transaction_is_computed_before_it_enters_raft_log(
    node: FakeNode, before: str, members: int, pauses: bool
) -> None:
    peer = node.peer()
    node.send(peer, "WATCH hash")
    finish(node)
    node.send(peer, "MULTI", before, UNION, "EXPIRE to 100", "EXEC")
    ahead, within = finish(node)
    assert (ahead > 15, within > 15) == (True, pauses)
    assert peer.taken()[-1] == [1, members, 1]
    assert_a_follower_agrees(node)


def test_long_write_with_idempotency_key_is_computed_before_it_enters_raft_log(node: FakeNode) -> None:
    peer = node.peer()
    peer.is_trusted = True
    node.send(peer, f"{request_ids.GROWING.decode()} id {UNION}")
    assert finish(node)[1] == 0
    assert peer.taken() == [UNITED]


def test_precomputed_write_aborts_only_transactions_that_watch_a_key_it_changes(node: FakeNode) -> None:
    of_source, of_target, of_unchanged = node.peer(), node.peer(), node.peer()
    for peer, key in ((of_source, "set"), (of_target, "to"), (of_unchanged, "set2")):
        node.send(peer, f"WATCH {key}")
    node.send(node.peer(), UNION, f"SREM set2 {NAMES.replace('m', 'x')}")
    assert finish(node)[1] <= PAUSES_BETWEEN_COMMANDS
    for peer in (of_source, of_target, of_unchanged):
        node.send(peer, "MULTI", "SET a b", "EXEC")
    finish(node)
    assert [peer.taken()[-1] == [OK] for peer in (of_source, of_target, of_unchanged)] == [True, False, True]
    assert_a_follower_agrees(node)


def test_running_snapshot_keeps_collection_as_it_was_before_precomputed_write(node: FakeNode) -> None:
    saved = []
    peer, database = node.peer(), node.machine.databases[0]

    class Saver:
        def save_before(self, _slot: int, _key: bytes) -> None:
            saved.append(len(database.get(b"set")))

    node.machine.snapshot = Saver()
    node.send(peer, f"SREM set {NAMES}")
    finish(node)
    assert (saved[0], len(database.get(b"set"))) == (SIZE, 50)


def test_precomputing_a_write_stops_and_changes_nothing_when_its_client_disconnects(node: FakeNode) -> None:
    peer = node.peer()
    node.send(peer, UNION)
    next_slices(node)
    peer.close()
    assert finish(node) == (1, 0)
    for _seconds, act in node.timers:
        act()
    while free_slice(node.machine.databases, 1000):
        pass
    assert (node.driver.log, node.machine.speculations, node.machine.databases[0].saver) == ([], [], None)
    assert at_once(node, "SISMEMBER set m7", "SISMEMBER set2 m7000") == [1, 1]


def test_write_being_precomputed_is_forwarded_to_new_leader_after_leader_change(node: FakeNode) -> None:
    peer = node.peer()
    node.send(peer, UNION)
    node.lead("n2", 2)
    next_slices(node)
    assert (peer.holds, node.replica.forwarder.calls_pending, node.driver.log) == ((), 1, [])


def test_follower_forwards_long_write_separately_from_earlier_commands_of_its_pipeline(node: FakeNode) -> None:
    node.lead("n2", 2)
    node.send(node.peer(), "SET a b", UNION, "SET c d")
    calls = [waiting.call for waiting in node.replica.forwarder.waiting.values()]
    assert [[spec.name for spec in call.specs] for call in calls] == [["set"], ["sunionstore", "set"]]
