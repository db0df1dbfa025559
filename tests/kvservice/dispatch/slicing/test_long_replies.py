"""A read of a large collection leaves turns to others, wherever it runs, and its caller's replies keep their order."""

from __future__ import annotations

import pytest

from kvservice.keyspace.lazy_free import free_slice
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.structures import List
from tests.kvservice.fake_node import Bench

TEXTS: list[Reply] = [b"t%d" % number for number in range(3000)]
ALL = "LRANGE list 0 -1"


@pytest.fixture
def bench() -> Bench:
    """A node with a long list that has time for one step in a slice."""
    made = Bench()
    texts = List()
    texts.extend(TEXTS)  # type: ignore[arg-type]
    made.machine.databases[0].set(b"list", texts)
    made.replica.runner.scheduler.budget_ns = 0
    return made


def move(bench: Bench) -> None:
    """End the turn, its round and its entry."""
    bench.turn()
    bench.end_round()
    bench.turn()
    bench.commit()


def finish(bench: Bench) -> int:
    """Go on until no timer is set; return how many turns that took."""
    for turns in range(1000):
        move(bench)
        if not bench.timers:
            return turns
        bench.fire_timers()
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
def test_others_are_served_meanwhile(bench: Bench, at_once: bool, lines: list[str], expected: list[Reply]) -> None:
    bench.node.reads_at_once = at_once
    one, other = bench.peer(), bench.peer()
    bench.send(one, *lines)
    move(bench)
    bench.send(one, "LLEN list")
    assert bench.run(other, "LSET list 2500 other", "DEL list") == [OK, 1]
    assert one.taken() == []
    assert finish(bench) > 10
    assert one.taken() == [*expected, 0]
    assert (one.pending, one.holds) == (0, ())
    assert bench.run(one, "SET key 1") == [OK]


def test_a_later_call_of_the_same_round_stays_behind_and_counts_as_pending(bench: Bench) -> None:
    bench.node.reads_at_once = False
    one = bench.peer()
    bench.send(one, ALL)
    bench.send(one, "LLEN list")
    move(bench)
    assert (one.taken(), one.pending) == ([], 2), "a call that is not pending would be given back to its node"
    finish(bench)
    assert one.taken() == [TEXTS, 3000]


def test_callers_take_turns_with_one_slice_in_each(bench: Bench) -> None:
    one, other = bench.peer(), bench.peer()
    bench.send(one, ALL, ALL, ALL)
    bench.send(other, ALL)
    while not other.replies:
        assert len(bench.timers) == 1
        bench.fire_timers()
    assert len(one.replies) < 3


def test_the_work_ends_with_its_caller(bench: Bench) -> None:
    one = bench.peer()
    bench.send(one, ALL)
    one.is_closed = True
    assert finish(bench) < 10
    assert one.pending == 0


def test_an_error_in_a_piece_is_the_reply_and_is_counted(bench: Bench) -> None:
    one = bench.peer()
    bench.send(one, "SORT_RO list")
    finish(bench)
    [reply] = one.taken()
    assert isinstance(reply, ErrorReply)
    counted = bench.stats.commands[bench.replica.table.by_name[b"SORT_RO"]]
    assert (counted.calls, counted.failed) == (1, 1)


def test_a_transaction_has_its_whole_reply_at_once(bench: Bench) -> None:
    assert bench.run(bench.peer(), "MULTI", ALL, "EXEC")[-1] == [TEXTS]


def without_times(described):
    return [{name: value for name, value in each.items() if name not in (b"idle", b"inactive")} for each in described]


@pytest.mark.parametrize("at_once", [True, False])
@pytest.mark.parametrize(
    ("creation", "question"),
    [("XGROUP CREATECONSUMER s g {}", "XINFO CONSUMERS s g"), ("XGROUP CREATE s {} 0", "XINFO GROUPS s")],
)
def test_many_consumers_or_groups_are_described_as_they_were(bench, at_once, creation, question):
    one, other = bench.peer(), bench.peer()
    names = [f"n{number}" for number in range(3000)]
    bench.run(other, "XADD s 1 f v", "XADD s 2 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g g COUNT 1 STREAMS s >")
    bench.run(other, *map(creation.format, names))
    [expected] = bench.run(other, "MULTI", question, "EXEC")[-1]
    assert [each[b"name"].decode() for each in expected] == sorted(["g", *names])
    assert [each[b"pending"] for each in expected] == [1] + [0] * 3000
    bench.node.reads_at_once = at_once
    bench.send(one, question)
    move(bench)
    changes = ["XREADGROUP GROUP g n999 STREAMS s >", "XACK s g 1", "XGROUP DELCONSUMER s g n998", "XADD s 3 f v"]
    assert bench.run(other, *changes, "XGROUP DESTROY s g", "DEL s")[-2:] == [1, 1]
    while free_slice(bench.machine.databases, 1000):
        pass
    assert one.taken() == []
    assert finish(bench) > 5
    [reply] = one.taken()
    assert without_times(reply) == without_times(expected)


def test_long_replies_around_a_command_that_pauses_its_entry_are_built_and_delivered(bench: Bench) -> None:
    bench.replica.runner.long_entries.first_slice_ns, bench.ends_long_entries = 0, False
    one = bench.peer()
    bench.send(one, "INCR n", ALL, "LREM list 0 missing", "MULTI", *["INCR n"] * 5000, "EXEC", ALL)
    move(bench)
    assert bench.machine.is_paused
    finish(bench)
    replies = one.taken()
    assert (len(replies), replies[:3], replies[-1]) == (5006, [1, TEXTS, 0], TEXTS)
