"""A read of a large collection yields to other clients wherever it runs, and its client's replies stay in order."""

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
    """A fake node with a long list, whose time budget allows one step per slice."""
    made = Bench()
    texts = List()
    texts.extend(TEXTS)  # type: ignore[arg-type]
    made.machine.databases[0].set(b"list", texts)
    made.replica.runner.scheduler.budget_ns = 0
    return made


def move(bench: Bench) -> None:
    """Finish the event loop iteration and its ReadIndex round, and commit its entry."""
    bench.turn()
    bench.end_round()
    bench.turn()
    bench.commit()


def finish(bench: Bench) -> int:
    """Run until no timer is left, and return the number of event loop iterations that took."""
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
def test_lrange_of_large_list_does_not_block_other_clients(
    bench: Bench, at_once: bool, lines: list[str], expected: list[Reply]
) -> None:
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


def test_later_read_of_same_client_stays_pending_behind_large_reply(bench: Bench) -> None:
    bench.node.reads_at_once = False
    one = bench.peer()
    bench.send(one, ALL)
    bench.send(one, "LLEN list")
    move(bench)
    assert (one.taken(), one.pending) == ([], 2), "a call that is not pending would be given back to its node"
    finish(bench)
    assert one.taken() == [TEXTS, 3000]


def test_large_replies_of_different_clients_are_built_in_alternation(bench: Bench) -> None:
    one, other = bench.peer(), bench.peer()
    bench.send(one, ALL, ALL, ALL)
    bench.send(other, ALL)
    while not other.replies:
        assert len(bench.timers) == 1
        bench.fire_timers()
    assert len(one.replies) < 3


def test_building_large_reply_stops_when_its_client_disconnects(bench: Bench) -> None:
    one = bench.peer()
    bench.send(one, ALL)
    one.is_closed = True
    assert finish(bench) < 10
    assert one.pending == 0


def test_error_while_building_large_reply_is_returned_and_counted(bench: Bench) -> None:
    one = bench.peer()
    bench.send(one, "SORT_RO list")
    finish(bench)
    [reply] = one.taken()
    assert isinstance(reply, ErrorReply)
    counted = bench.stats.commands[bench.replica.table.by_name[b"SORT_RO"]]
    assert (counted.calls, counted.failed) == (1, 1)


def test_transaction_returns_large_reply_in_one_step(bench: Bench) -> None:
    assert bench.run(bench.peer(), "MULTI", ALL, "EXEC")[-1] == [TEXTS]


def without_times(described):
    return [{name: value for name, value in each.items() if name not in (b"idle", b"inactive")} for each in described]


@pytest.mark.slow
@pytest.mark.parametrize("at_once", [True, False])
@pytest.mark.parametrize(
    ("creation", "question"),
    [("XGROUP CREATECONSUMER s g {}", "XINFO CONSUMERS s g"), ("XGROUP CREATE s {} 0", "XINFO GROUPS s")],
)
def test_xinfo_of_many_consumers_or_groups_ignores_concurrent_changes(bench, at_once, creation, question):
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


def test_large_replies_before_and_after_paused_transaction_are_delivered(bench: Bench) -> None:
    bench.replica.runner.long_entries.first_slice_ns, bench.ends_long_entries = 0, False
    one = bench.peer()
    bench.send(one, "INCR n", ALL, "LREM list 0 missing", "MULTI", *["INCR n"] * 5000, "EXEC", ALL)
    move(bench)
    assert bench.machine.is_paused
    finish(bench)
    replies = one.taken()
    assert (len(replies), replies[:3], replies[-1]) == (5006, [1, TEXTS, 0], TEXTS)
