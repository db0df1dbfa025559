"""No key changes outside the set that ``UnappliedKeys`` finds, and that set is small for ordinary entries."""

from __future__ import annotations

from functools import cache
from random import Random

import pytest

from kvservice.dispatch.reads.unapplied_keys import BYTES_MAX, ENTRIES_MAX, WAITS_MAX, UnappliedKeys
from kvservice.keyspace.value_types import type_of
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.origins import marked
from kvservice.protocol.table import CommandSpec
from kvservice.state_machine.machine import Machine
from replication.core.log import RaftLog
from replication.core.messages import COMMANDS, CONFIGURATION, NOOP, Entry
from replication.feature_level import NEWEST_LEVEL
from tests.harness.stored import stored_items
from tests.kvservice.state_machine.log_entries import LOGGED, EntriesOfLevel4, words
from tests.kvservice.state_machine.test_snapshot_equivalence import START_MS, Observed
from tests.simulation.planted_in_shards import rewritten

SEEDS = range(5)
ROUNDS = 200


class Follower:
    """A machine, and a log that runs ahead of it."""

    def __init__(self, *lines):
        self.machine = Observed(Machine(TABLE, 3, Random)).machine
        self.log, self.stamp_ms = RaftLog(0, 0, 0), START_MS
        self._unapplied = UnappliedKeys(self.machine)
        self.receive(f"REDAN.NEEDS.NEWER.VERSION {NEWEST_LEVEL}", *lines).apply()

    def append(self, payload, kind=COMMANDS, term=1):
        self.log.append(Entry(term, self.log.last_index + 1, kind, self.stamp_ms, payload))
        return self

    def receive(self, *lines):
        return self.append(encode_commands([*map(words, lines)]))

    def apply(self, count=None):
        for entry in self.log.entries[self.machine.index :][:count]:
            self.machine.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
            self.machine.replay(entry.payload)
            self.machine.end_entry()
        return self

    def found(self):
        return self._unapplied.find(self.log)

    def content(self):
        """Return the keys as they are at the newest timestamp, because expiry is left to the caller."""
        clock = self.machine.clock
        clock.now_ms = clock.stamp_ms = self.stamp_ms
        return {
            (db.index, key, repr((type_of(value).frozen(value), type_of(value).encoding(value), db.expiry_of(key))))
            for db in self.machine.databases
            for key, value in stored_items(db)
            if db.get(key) is not None
        }


def waiting(number, line):
    return f"REDAN.WAIT.{line.partition(' ')[0]} n/1/{number} 0 {line}"


@cache
def compared(seed):
    """Apply random entries, a few at a time; return the commands for which fewer keys than all were found."""
    follower, names = Follower(), set()
    entries = EntriesOfLevel4(follower.machine, seed)
    for _ in range(ROUNDS):
        follower.stamp_ms += entries.pick([0, 1, 20, 200])
        before, commands = follower.content(), entries.entry()
        # One command that changes every key would hide the others, so each gets an entry of its own.
        select = [command for command in commands if command[0] == b"SELECT"]
        commands = [command for command in commands if command[0] != b"SELECT"]
        while commands:
            count = entries.pick([1, 1, 2, 3])
            some, commands = commands[:count], commands[count:]
            for command in some:
                follower.append(encode_commands([*select, command]))
            found, changed = follower.found(), set()
            for _ in some:
                after = follower.apply(1).content()
                changed, before = changed | {key for _db, key, _value in before ^ after}, after
            if found is not None:
                assert changed <= found, f"{some} changes other keys than were found"
                names.update(TABLE.spec_for(command).name for command in some)
    return names


@pytest.mark.parametrize("seed", SEEDS)
def test_random_log_entries_change_only_the_keys_found_before_they_are_applied(seed):
    assert compared(seed)


def test_random_log_entries_cover_every_command_that_declares_its_changes():
    # The wrappers of blocking commands are many, and share their declarations.
    declared = {name for name, spec in LOGGED.items() if spec.changes and not name.startswith("redan.wait.")}
    declared = {name for name in declared if not name.startswith("redan.once.waiting.")}
    expected = declared | {"json.set", "hexpire", "redan.wait.blmove", "redan.once.waiting.blmove"}
    assert expected - set().union(*map(compared, SEEDS)) == set()


@pytest.mark.parametrize(
    ("function", "old", "new"),
    [
        (CommandSpec.changed_keys, "self.keys_of(args) or", "self.keys_of(args)[:1] or"),
        (UnappliedKeys._collect, "self.with_woken(keys)", "keys"),
        (CommandSpec.changed_keys, " or None", ""),
        (CommandSpec.changed_keys, "self.changes(args)", '() if "exec" in self.name else self.changes(args)'),
    ],
    ids=["only the first key", "ignores blocked moves", "ignores writes without keys", "ignores the keys of EXEC"],
)
def test_comparison_of_found_and_changed_keys_detects_planted_bug(function, old, new):
    with rewritten(function, old, new), pytest.raises(AssertionError, match="other keys than were found"):
        [*map(compared.__wrapped__, SEEDS)]


def test_internal_command_without_declaration_counts_as_changing_every_key():
    undeclared = [spec for spec in TABLE.internal_specs if spec.changes is None]
    assert {"redan.user", "redan.shard.give", "redan.import.batch", "redan.lease.set"} <= {s.name for s in undeclared}
    for spec in undeclared:
        line = spec.name.upper() + " 1" * (spec.arity_min - 1)
        assert TABLE.spec_for(words(line)) is spec
        assert Follower().receive("SET a 1", line).found() is None, line


@pytest.mark.parametrize(
    ("line", "keys"),
    [
        ("SELECT 1", ""),
        ("PUBLISH news hello", ""),
        ("REDAN.WATCH n/1/1 a", ""),
        ("MSET a 1 b 2", "a b"),
        ("REDAN.EXPIRED a b", "a b"),
        ("REDAN.ONCE id REDAN.EXEC n/1/1 2 GET a 2 SELECT 1 2 INCR b", "b"),
        ("REDAN.TXN 1 + a x 1 2 DEL b 2 DEL c", "b c"),
        (waiting(1, "BLMOVE a b LEFT LEFT 0"), "a b"),
        ("REDAN.EXEC n/1/1 2 DEL a 1 FLUSHDB", None),
        ("REDAN.ONCE id REDAN.LEASE.REVOKE 1", None),
        ("NO.SUCH.COMMAND a", None),
    ],
)
def test_unapplied_entry_with_origin_header_counts_as_changing_the_keys_that_it_writes(line, keys):
    follower = Follower().append(marked({b"n": [1, 0, 9]}) + encode_commands([words(line)]))
    assert follower.found() == (None if keys is None else set(words(keys)))


def test_empty_entry_changes_no_key_and_membership_change_counts_as_changing_all():
    follower = Follower().append(b"", NOOP).append(b"").append(marked({}))
    assert follower.found() == set()
    assert follower.append(b"members", CONFIGURATION).found() is None


def test_unapplied_keys_follow_the_state_machine_and_a_replaced_end_of_the_log():
    follower = Follower().receive("SET a 1").receive("SET b 1")
    follower.log.applied, follower.log.unapplied_bytes = follower.log.last_index, 0
    assert follower.found() == {b"a", b"b"}
    assert follower.apply(1).found() == {b"b"}
    follower.log.applied = follower.machine.index
    follower.log.truncate(follower.machine.index)
    assert follower.append(encode_commands([words("SET c 1")]), term=2).found() == {b"c"}
    assert follower.apply().found() == set()


def test_half_applied_entry_counts_as_changing_every_key():
    follower = Follower().receive("SET a 1")
    machine = follower.machine
    machine.begin_entry(machine.index + 1, 1, START_MS, b"")
    assert follower.found() is None
    machine.set_paused(True)
    assert follower.found() is None
    machine.set_paused(False)
    machine.end_entry()
    assert follower.found() == set()


def test_backlog_that_is_too_long_or_not_in_memory_counts_as_changing_every_key():
    follower = Follower()
    for _ in range(ENTRIES_MAX):
        assert follower.receive("SET a 1").found() == {b"a"}
    assert follower.receive("SET a 1").found() is None
    half = "SET a " + "x" * (BYTES_MAX // 2)
    assert follower.apply().receive(half).found() == {b"a"}
    assert follower.receive(half).found() is None
    follower.log = RaftLog(follower.log.last_index + 1, 1, 0)
    assert follower.found() is None


def test_unapplied_push_counts_as_changing_the_destinations_of_a_chain_of_blocked_moves():
    moves = [waiting(pair, f"BRPOPLPUSH {pair[0]} {pair[1]} 0") for pair in ("cd", "bc", "da", "xy")]
    follower = Follower("SELECT 1", *moves)
    assert follower.receive("SELECT 1", waiting(1, "BRPOPLPUSH a b 0"), "RPUSH a 1").found() == set(words("a b c d"))


def test_blocked_read_that_time_makes_ready_changes_its_streams_only_in_an_entry_that_names_one():
    setup = [f"{line} " for key in "xy" for line in (f"XADD {key} 1 f v", f"XGROUP CREATE {key} g 0")]
    claim = waiting(1, "XREADGROUP GROUP g d BLOCK 0 CLAIM 300 STREAMS x y > >")
    follower = Follower(*setup, "XREADGROUP GROUP g c STREAMS x y > >", claim)
    follower.stamp_ms += 1000
    before = follower.content()
    assert follower.append(b"", NOOP).found() == set()
    assert follower.apply().content() == before
    assert follower.receive("REDAN.UNWAIT.DUE x").found() == {b"x", b"y"}
    assert {key for _db, key, _value in follower.apply().content() ^ before} == {b"x", b"y"}


def test_many_blocked_clients_count_as_changing_every_key_only_if_woken_or_on_many_keys():
    follower = Follower(*(waiting(number, "BLPOP jobs 0") for number in range(WAITS_MAX)))
    assert follower.receive("RPUSH jobs 1").found() == {b"jobs"}
    follower.receive(waiting("a", "BLPOP jobs 0"), waiting("b", "BLPOP jobs 0")).apply()
    assert follower.receive("SET a 1").found() == {b"a"}
    assert follower.receive("RPUSH jobs 1").found() is None
    follower = Follower(*(waiting(number, f"BLPOP jobs{number} 0") for number in range(WAITS_MAX + 1)))
    assert follower.found() == set()
    assert follower.receive("SET a 1").found() == {b"a"}
    follower.receive(waiting("m", "BLMOVE from to LEFT LEFT 0")).apply()
    assert follower.receive("RPUSH from 1").found() == {b"from", b"to"}
    assert follower.receive("DEL " + " ".join(map(str, range(WAITS_MAX)))).found() is None
