"""What the state knows of forgotten request ids survives snapshots, upgrades, changes of the time and slot moves."""

from random import Random

import pytest

from kvservice.commands.internal.feature_level import raising
from kvservice.commands.internal.request_ids import ONCE
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import ErrorReply
from kvservice.state_machine.behaviour_levels import RETRIES_HAVE_AGES
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables import request_ids, retries
from kvservice.state_machine.tables.held_replies import HELD_MS
from kvservice.state_machine.tables.retries import as_retry
from tests.kvservice.shards.test_mover import SLOT, Shards
from tests.kvservice.state_machine.snapshot_copies import loaded_from
from tests.kvservice.state_machine.test_time_ahead import YEAR_MS, Log

EXPIRED, NOT_KEPT = "REQUEST_ID_EXPIRED", "REPLY_NOT_KEPT"


@pytest.fixture(autouse=True)
def _small_tables(monkeypatch):
    monkeypatch.setattr(request_ids, "REQUESTS_MAX", 3)
    monkeypatch.setattr(request_ids, "BYTES_MAX", 3000)
    monkeypatch.setattr(request_ids, "REPLY_BYTES_MAX", 1500)
    monkeypatch.setattr(retries, "RETRIED_MAX", 2)


def result_of(reply):
    return reply.cause.reason if isinstance(reply, ErrorReply) else reply


def increment(log, name, age_ms=None, received_ms=None):
    logged_id = name if age_ms is None else as_retry(name, age_ms, received_ms or log.stamp_ms)
    return result_of(log.run([ONCE, logged_id, b"INCR", name]))


def overflow(log):
    for _ in range(4):
        log.say(f"REDAN.ONCE {log.machine.index} INCR other")


def log_at(level):
    log = Log(Machine(TABLE, 2, Random))
    log.run(raising(level))
    return log


def test_retry_runs_only_if_it_was_first_sent_after_the_newest_forgotten_id():
    log = Log()
    overflow(log)
    log.stamp_ms += 100
    assert [increment(log, b"a", age_ms) for age_ms in (101, 100, 99)] == [EXPIRED, EXPIRED, 1]


def test_retry_is_refused_if_it_has_waited_in_the_cluster_or_its_node_has_a_wrong_clock():
    log = Log()
    overflow(log)
    assert increment(log, b"a", 10, received_ms=log.stamp_ms + YEAR_MS) == EXPIRED
    log.stamp_ms += 60_000
    assert increment(log, b"a", 10, received_ms=log.stamp_ms - 60_000) == EXPIRED


def test_snapshot_keeps_forgotten_time_retried_ids_and_the_order_of_long_replies():
    log = Log()
    assert increment(log, b"retried", 1) == 1
    overflow(log)
    log.say(*(line for name in "abc" for line in (f"SET k {'x' * 1000}", f"REDAN.ONCE {name} GETDEL k")))
    restarted = Log(loaded_from(log.machine))
    for each in (log, restarted):
        assert (increment(each, b"retried"), increment(each, b"lost", 1)) == (NOT_KEPT, EXPIRED)
        each.stamp_ms += HELD_MS
        each.say(f"SET k {'x' * 1400}", "REDAN.ONCE d GETDEL k")
        assert [result_of(each.say(f"REDAN.ONCE {name} GETDEL k")) for name in "bd"] == [NOT_KEPT, b"x" * 1400]
    assert restarted.machine.is_equal(log.machine)


def test_only_the_last_retried_ids_are_kept():
    log = Log()
    assert [increment(log, name, 1) for name in (b"a", b"b", b"c")] == [1, 1, 1]
    overflow(log)
    assert [increment(log, name) for name in (b"c", b"b", b"a")] == [NOT_KEPT, NOT_KEPT, 2]


def test_retries_run_again_soon_after_the_time_is_set_back():
    log = Log()
    increment(log, b"a")
    overflow(log)
    log.set_back()
    log.stamp_ms += 100
    assert (increment(log, b"a", 101), increment(log, b"b", 99)) == (EXPIRED, 1)


@pytest.mark.parametrize(("has_forgotten", "result"), [(False, 1), (True, EXPIRED)])
def test_ids_that_were_forgotten_before_an_upgrade_count(has_forgotten, result):
    log = log_at(RETRIES_HAVE_AGES - 1)
    increment(log, b"a")
    if has_forgotten:
        overflow(log)
    log.run(raising(RETRIES_HAVE_AGES))
    assert (increment(log, b"a", 1), increment(log, b"b", 1)) == (result, result)


def test_long_replies_displace_ids_in_the_entries_of_earlier_levels():
    log = log_at(RETRIES_HAVE_AGES - 1)
    increment(log, b"a")
    log.say(*(line for name in "bc" for line in (f"SET k {'x' * 1250}", f"REDAN.ONCE {name} GETDEL k")))
    assert increment(log, b"a") == 2


@pytest.mark.parametrize(
    ("source_level", "target_ahead_ms"), [(RETRIES_HAVE_AGES - 1, 0), (RETRIES_HAVE_AGES, 0), (RETRIES_HAVE_AGES, 900)]
)
def test_id_that_a_shard_has_forgotten_stays_forgotten_when_its_slot_moves(source_level, target_ahead_ms):
    shards = Shards(is_prepared=False)
    source, target = shards
    source.do(*raising(source_level))
    target.driver.now_ms += target_ahead_ms
    target.do(*raising(source_level))
    shards.prepare()
    if source_level == RETRIES_HAVE_AGES:
        source.do(ONCE, as_retry(b"retried", 1, source.driver.now_ms), "INCR", "a")
    for name in ("forgotten", *"xyz"):
        source.do(ONCE, name, "INCR", "a" if name == "forgotten" else "b")
    shards.plan({SLOT: 1})
    shards.finish()
    target.do(*raising(RETRIES_HAVE_AGES))
    assert result_of(target.do(ONCE, as_retry(b"forgotten", 100, target.driver.now_ms), "INCR", "a")) == EXPIRED
    if source_level == RETRIES_HAVE_AGES:
        assert result_of(target.do(ONCE, "retried", "INCR", "a")) == NOT_KEPT
    target.driver.now_ms += 2000
    assert target.do(ONCE, as_retry(b"new", 1000, target.driver.now_ms), "INCR", "{a}new") == 1
