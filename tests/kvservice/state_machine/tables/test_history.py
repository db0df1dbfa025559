"""The history of changes: what it keeps, and what it drops."""

from __future__ import annotations

import random
import sys

import pytest

from kvservice.commands.internal.notifications import WATCH
from kvservice.keyspace.events import WHOLE
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.state_machine.tables.history import CHANGE_BYTES, TEXT_BYTES_MAX, Change, History, Other
from tests.kvservice.commands.hearing import Hearing, conversation


def watched() -> tuple[Hearing, History]:
    hearing = Hearing("")
    hearing.apply([WATCH])
    return hearing, hearing.machine.notifications.history


def test_key_change_history_drops_oldest_changes_when_full() -> None:
    hearing, kept = watched()
    kept.bytes_max = 10 * (CHANGE_BYTES + len(b"key") + 2 * len(b"text"))
    hearing.apply(*[[b"SET", b"key", b"text"]] * 3000)
    assert (len(kept), kept.bytes_used) == (10, kept.bytes_max)
    assert kept.first == (hearing.machine.index, 3000 - 10)
    assert kept.since(kept.first, 1)[0].position == kept.first


def test_key_change_history_frees_values_of_dropped_changes() -> None:
    hearing, kept = watched()
    kept.bytes_max = 10 * CHANGE_BYTES
    text = b"only here %300d" % CHANGE_BYTES  # The table would copy a short one.
    hearing.run([b"SET", b"key", text])
    hearing.run([b"DEL", b"key"])
    references = sys.getrefcount(text)
    hearing.apply(*[[b"SET", b"other", b"text"]] * 10)
    assert sys.getrefcount(text) == references - 2


def test_key_change_history_records_type_instead_of_value_for_oversized_string() -> None:
    hearing, kept = watched()
    hearing.apply([b"SET", b"k", bytes(TEXT_BYTES_MAX)], [b"SET", b"k", bytes(TEXT_BYTES_MAX + 1)])
    last = kept.since(kept.first, 2)[1]
    assert (last.before, last.now) == (bytes(TEXT_BYTES_MAX), Other(b"string"))


def concerns(change: Change, db: int, first: bytes, end: bytes | None) -> bool:
    return change.db == db and (change.kind == WHOLE or (first <= change.key and (end is None or change.key < end)))


def cost_of(change: Change) -> int:
    return CHANGE_BYTES + sum(len(text) for text in (change.key, change.now, change.before) if type(text) is bytes)


def test_bounded_key_change_history_is_the_end_of_the_whole_one_and_is_filtered_by_key_range() -> None:
    both = (_, whole), (_, kept) = watched(), watched()
    kept.bytes_max = 20_000
    calls = conversation(5, 1000)
    for at in range(0, len(calls), 5):
        for hearing, _ in both:
            machine = hearing.machine
            machine.begin_entry(machine.index + 1, 1, hearing.now_ms + 1000 * at, b"")
            for number, call in enumerate(calls[at : at + 5]):
                machine.context.db = machine.databases[number // 4]
                machine.context.call(call)
            machine.end_entry()
        changes, newest = kept.since(kept.first, len(kept)), whole.since(whole.first, len(whole))[-100:]
        while sum(map(cost_of, newest)) > kept.bytes_max:
            del newest[0]
        assert (changes, kept.bytes_used) == (newest, sum(map(cost_of, newest))), calls[at : at + 5]
        if len(changes) > 2:
            scopes, count = [(0, calls[at][-1], None), (1, b"", calls[at][-1])], len(changes) - at % 3
            wanted = [each for each in changes[:count] if any(concerns(each, *scope) for scope in scopes)]
            assert kept.among(kept.first, count, scopes) == (wanted, changes[count].position if at % 3 else None)
    assert kept.first[0] > 100, "changes were kept and dropped"


def test_optimized_and_regular_set_commands_record_same_key_change_history() -> None:
    rng = random.Random(1)
    (plain, plain_kept), (one_by_one, kept) = watched(), watched()
    for _ in range(200):
        keys = [b"{t}%d" % rng.randrange(6) for _ in range(6)]
        others = [[b"APPEND", keys[0], b"x"], [b"PEXPIRE", keys[1], b"%d" % rng.choice([1, 900])], [b"DEL", keys[2]]]
        sets = [[b"SET", key, rng.choice([b"1", b"text"])] for key in keys]
        for hearing in (plain, one_by_one):
            machine, spec = hearing.machine, TABLE.by_name[b"SET"]
            hearing.now_ms += 5
            machine.begin_entry(machine.index + 1, 1, hearing.now_ms, b"")
            for _ in range(2):
                machine.replay(encode_commands(sets)) if hearing is plain else machine.execute(0, spec, sets)
                machine.context.call_all(others)
            machine.end_entry()
    assert plain_kept.since(plain_kept.first, 10_000) == kept.since(kept.first, 10_000)
    assert {change.name for change in kept.since(kept.first, 10_000)} >= {b"set", b"expired", b"append"}


@pytest.mark.parametrize("line", ["INCR key", "SET key 2", "APPEND key x", "SETRANGE key 0 x", "RPUSH key x"])
def test_key_that_expired_before_the_history_began_has_no_previous_value(line: str) -> None:
    """Another node may have removed the key by itself, and must record the same."""
    hearing = Hearing("")
    hearing.apply([b"SET", b"key", b"1", b"PX", b"10"])
    hearing.now_ms += 1000
    hearing.apply([WATCH])
    hearing.apply(line.encode().split())
    kept = hearing.machine.notifications.history
    assert [change.before for change in kept.since(kept.first, 9)] == [None]
