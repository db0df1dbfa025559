"""The reply to a write that returns data is held for its retry, or the write is refused before it runs."""

import pytest

from kvservice.commands.internal.feature_level import raising
from kvservice.commands.internal.request_ids import ONCE, wrapped
from kvservice.commands.internal.txn import composed
from kvservice.node.commands.registry import TABLE
from kvservice.state_machine.behaviour_levels import REPLIES_ARE_HELD_FOR_RETRIES
from kvservice.state_machine.tables import held_replies, request_ids
from kvservice.state_machine.tables.held_replies import HELD_MS, HeldReplies
from tests.kvservice.dispatch.execution.test_reply_budget import TAKING
from tests.kvservice.shards.test_mover import SLOT, Shard, Shards
from tests.kvservice.state_machine.snapshot_copies import loaded_from
from tests.kvservice.state_machine.tables.test_retries import NOT_KEPT, log_at, overflow, result_of
from tests.kvservice.state_machine.test_time_ahead import Log

JOB = "x" * 2000
NO_ROOM = "NO_ROOM_FOR_RETRIES"


@pytest.fixture(autouse=True)
def _small_tables(monkeypatch):
    monkeypatch.setattr(request_ids, "REQUESTS_MAX", 3)
    monkeypatch.setattr(request_ids, "REPLY_BYTES_MAX", 1500)
    monkeypatch.setattr(held_replies, "ROOM_BYTES_MAX", 4000)


def pop(log, request_id):
    return result_of(log.say(f"REDAN.ONCE {request_id} LPOP q"))


@pytest.mark.parametrize("line", [line for line in TAKING if not line.startswith("B")])
def test_retry_gets_what_was_removed_after_a_restart_and_after_its_id_has_left_the_table(line):
    log, taking = Log(), f"REDAN.ONCE id {line.format('')}"
    first = log.say(TAKING[line].format("", JOB), taking)
    assert JOB in repr(first)
    overflow(log)
    restarted = Log(loaded_from(log.machine))
    for each in (log, restarted):
        each.stamp_ms += HELD_MS - 1
        assert each.say(taking) == first
    assert restarted.machine.is_equal(log.machine)


def test_pop_is_refused_and_takes_nothing_until_older_replies_are_released():
    log = Log()
    log.say(f"RPUSH q a{JOB} b{JOB} c{JOB}")
    assert [pop(log, name)[:1] for name in "ab"] == [b"a", b"b"]
    assert (pop(log, "c"), log.say("LLEN q"), log.say("REDAN.ONCE other INCR n")) == (NO_ROOM, 1, 1)
    log.stamp_ms += HELD_MS
    assert (pop(log, "c")[:1], pop(log, "b")) == (b"c", NOT_KEPT)


def test_room_is_free_again_soon_after_the_time_is_set_back():
    log = Log()
    log.say(f"RPUSH q {JOB} {JOB} {JOB}", "REDAN.ONCE a LPOP q", "REDAN.ONCE b LPOP q")
    log.set_back()
    assert pop(log, "c") == NO_ROOM
    log.stamp_ms += HELD_MS
    assert pop(log, "c") == JOB.encode()


def test_entries_of_earlier_levels_hold_nothing_and_are_not_refused():
    log = log_at(REPLIES_ARE_HELD_FOR_RETRIES - 1)
    log.say(f"RPUSH q {JOB} {JOB} {JOB}")
    assert [pop(log, name) for name in "abcc"] == [*[JOB.encode()] * 3, NOT_KEPT]
    assert not log.machine.tables.of(HeldReplies).by_id


def test_reply_of_a_script_is_held_and_a_script_without_room_is_undone():
    node = Shard()
    node.do(*raising(REPLIES_ARE_HELD_FOR_RETRIES))
    node.say(f"RPUSH q a{JOB} b{JOB} c{JOB}")
    script = [b"EVAL", b"return redis.call('LPOP', KEYS[1])", b"1", b"q"]
    replies = [result_of(node.do(*wrapped(TABLE, name, script))) for name in (b"a", b"b", b"c", b"a")]
    assert replies == [f"a{JOB}".encode(), f"b{JOB}".encode(), NO_ROOM, f"a{JOB}".encode()]
    assert node.say("LLEN q") == [1]


def test_transaction_that_is_retried_after_the_upgrade_gets_its_first_reply():
    node, inside = Shard(), [[b"INCR", b"n"], [b"GET", b"n"], [b"GET", b"other"]]
    replies, names = [], set()
    for level in (REPLIES_ARE_HELD_FOR_RETRIES - 1, REPLIES_ARE_HELD_FOR_RETRIES):
        node.do(*raising(level))
        command = composed([], [*map(TABLE.spec_for, inside)], inside, [], level)
        names.add(command[0])
        replies.append(node.do(*wrapped(TABLE, b"id", command)))
    assert (len(names), replies) == (2, [[1, [1, b"1", None]]] * 2)


def test_held_reply_moves_with_its_slot():
    shards = Shards(is_prepared=False)
    source, target = shards
    for shard in shards:
        shard.do(*raising(REPLIES_ARE_HELD_FOR_RETRIES))
    shards.prepare()
    source.say(f"RPUSH a {JOB} next")
    assert source.do(ONCE, "id", "LPOP", "a") == JOB.encode()
    shards.plan({SLOT: 1})
    shards.finish()
    assert (target.do(ONCE, "id", "LPOP", "a"), target.say("LLEN a")) == (JOB.encode(), [1])
    assert source.machine.tables.of(HeldReplies).size_bytes == 0
