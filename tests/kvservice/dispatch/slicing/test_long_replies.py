"""A read of a large collection yields to other clients wherever it runs, and its client's replies stay in order."""

from __future__ import annotations

import pytest

from kvservice.keyspace.lazy_free import free_slice
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.structures import List
from tests.kvservice.fake_node import FakeNode

TEXTS: list[Reply] = [b"t%d" % number for number in range(3000)]
ALL = "LRANGE list 0 -1"


@pytest.fixture
def node() -> FakeNode:
    """A fake node with a long list, whose time budget allows one step per slice."""
    made = FakeNode()
    texts = List()
    texts.extend(TEXTS)  # type: ignore[arg-type]
    made.machine.databases[0].set(b"list", texts)
    made.replica.runner.scheduler.budget_ns = 0
    return made


def move(node: FakeNode) -> None:
    """Finish the event loop iteration and its ReadIndex round, and commit its entry."""
    node.turn()
    node.end_round()
    node.turn()
    node.commit()


def finish(node: FakeNode) -> int:
    """Run until no timer is left, and return the number of event loop iterations that took."""
    for turns in range(1000):
        move(node)
        if not node.timers:
            return turns
        node.fire_timers()
    raise AssertionError("the reply does not end")


@pytest.mark.parametrize("at_once", [True, False])
@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ([ALL], [TEXTS]),
        ([ALL, "LRANGE list 0 0", ALL], [TEXTS, TEXTS[:1], TEXTS]),
        (["LLEN list", ALL, "GET nothing"], [3000, TEXTS, None]),
        (["RPUSH list a", ALL, "RPOP list", ALL], [3001, [*TEXTS, b"a"], b"a", TEXTS]),
    ],
)
def test_lrange_of_large_list_does_not_block_other_clients(
    node: FakeNode, at_once: bool, lines: list[str], expected: list[Reply]
) -> None:
    node.driver.reads_at_once = at_once
    one, other = node.peer(), node.peer()
    node.send(one, *lines)
    move(node)
    node.send(one, "LLEN list")
    assert node.run(other, "LSET list 2500 other", "DEL list") == [OK, 1]
    assert one.taken() == []
    assert finish(node) > 10
    assert one.taken() == [*expected, 0]
    assert (one.pending, one.holds) == (0, ())
    assert node.run(one, "SET key 1") == [OK]


def test_read_is_answered_only_after_earlier_large_reply_to_same_client(node: FakeNode) -> None:
    node.driver.reads_at_once = False
    one = node.peer()
    node.send(one, ALL)
    node.send(one, "LLEN list")
    move(node)
    assert (one.taken(), one.pending) == ([], 2), "a call that is not pending would be given back to its node"
    finish(node)
    assert one.taken() == [TEXTS, 3000]


def test_large_replies_of_different_clients_are_built_in_alternation(node: FakeNode) -> None:
    one, other = node.peer(), node.peer()
    node.send(one, ALL, ALL, ALL)
    node.send(other, ALL)
    while not other.replies:
        assert len(node.timers) == 1
        node.fire_timers()
    assert len(one.replies) < 3


def test_building_large_reply_stops_when_its_client_disconnects(node: FakeNode) -> None:
    one = node.peer()
    node.send(one, ALL)
    one.is_closed = True
    assert finish(node) < 10
    assert one.pending == 0


def test_error_while_building_large_reply_is_returned_and_counted(node: FakeNode) -> None:
    one = node.peer()
    node.send(one, "SORT_RO list")
    finish(node)
    [reply] = one.taken()
    assert isinstance(reply, ErrorReply)
    counted = node.stats.commands[node.replica.table.by_name[b"SORT_RO"]]
    assert (counted.calls, counted.failed) == (1, 1)


def without_times(described):
    return [{name: value for name, value in each.items() if name not in (b"idle", b"inactive")} for each in described]


@pytest.mark.slow
@pytest.mark.parametrize("at_once", [True, False])
@pytest.mark.parametrize(
    ("creation", "question"),
    [("XGROUP CREATECONSUMER s g {}", "XINFO CONSUMERS s g"), ("XGROUP CREATE s {} 0", "XINFO GROUPS s")],
)
def test_xinfo_of_many_consumers_or_groups_ignores_concurrent_changes(node, at_once, creation, question):
    one, other = node.peer(), node.peer()
    names = [f"n{number}" for number in range(3000)]
    node.run(other, "XADD s 1 f v", "XADD s 2 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g g COUNT 1 STREAMS s >")
    node.run(other, *map(creation.format, names))
    [expected] = node.machine.execute(0, node.machine.table.spec_for(args := question.encode().split()), [args])
    assert [each[b"name"].decode() for each in expected] == sorted(["g", *names])
    assert [each[b"pending"] for each in expected] == [1] + [0] * 3000
    node.driver.reads_at_once = at_once
    node.send(one, question)
    move(node)
    changes = ["XREADGROUP GROUP g n999 STREAMS s >", "XACK s g 1", "XGROUP DELCONSUMER s g n998", "XADD s 3 f v"]
    assert node.run(other, *changes, "XGROUP DESTROY s g", "DEL s")[-2:] == [1, 1]
    while free_slice(node.machine.databases, 1000):
        pass
    assert one.taken() == []
    assert finish(node) > 5
    [reply] = one.taken()
    assert without_times(reply) == without_times(expected)


def test_large_replies_before_and_after_long_transaction_are_delivered(node: FakeNode) -> None:
    node.replica.runner.long_entries.first_slice_ns, node.ends_long_entries = 0, False
    one = node.peer()
    node.send(one, "INCR n", ALL, "LREM list 0 missing", "MULTI", *["INCR n"] * 5000, "EXEC", ALL)
    move(node)
    assert node.machine.is_paused
    finish(node)
    replies = one.taken()
    assert (len(replies), replies[:3], replies[-1]) == (5006, [1, TEXTS, 0], TEXTS)
