"""A draft (the uncommitted writes of scripts) is invisible until its entry is applied, and then equals a replay."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from itertools import islice
from random import Random

import pytest

from kvservice.errors import RequestError
from kvservice.keyspace.database import Database
from kvservice.keyspace.lazy_free import free_slice
from kvservice.keyspace.pausing import Sliced
from kvservice.keyspace.value_types import type_of
from kvservice.keyspace.values import EXPIRY_BYTES, cost_of, key_cost
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import ErrorReply
from kvservice.state_machine.draft import Draft, NotForDrafts
from kvservice.state_machine.journal import Journal, UnsavedKey
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.snapshot import MANY_BUCKETS
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.registry import TABLE_FORMATS
from tests.harness.sizes import sized
from tests.harness.stored import stored_items, stored_times
from tests.kvservice.commands.strategies import EVERY_COMMAND, whole_pool_of
from tests.kvservice.state_machine.log_entries import LOGGED, Entries, words
from tests.kvservice.state_machine.test_snapshot_equivalence import START_MS, Observed, keys_of

SEEDS = range(sized(1, 3))
ROUNDS = 120
LISTENERS = ("saver", "watches", "blocked_clients", "notifications")
READS = sorted(name for name in EVERY_COMMAND if name not in LOGGED and "readonly" in TABLE.named(name.encode()).flags)


def new_machine():
    return Machine(TABLE, 2, Random)


def exact_state(machine):
    """Return all state that a draft must not change, including expired keys and the identity of objects."""
    databases = [
        {
            "keys": {
                key: (id(db.table.object_at(key)), type_of(value).frozen(value), db.stored_expiry(key))
                for key, value in stored_items(db)
            },
            "counters": (db.key_count, db.expiry_count, db.bytes_used, db.changes, db.flushed_keys),
            "listeners": [getattr(db, name) for name in LISTENERS],
        }
        for db in machine.databases
    ]
    waits = machine.tables.of(BlockedClientTable)
    return {
        "databases": databases,
        "tables": [[*machine.tables.of(table).records()] for table in TABLE_FORMATS],
        "answers": machine.request_ids.answers(),
        "digests": (machine.digests.state(), machine.tables.digest),
        "time": (machine.clock.stamp_ms, machine.clock.now_ms),
        "ready": ([*waits.ready], [*waits.lost_keys]),
    }


def check_accounting(machine):
    for db in machine.databases:
        items = stored_items(db)
        assert db.key_count == len(items)
        assert db.expiry_count == db.table.expiry_count == len(stored_times(db))
        stored_bytes = sum(key_cost(key) + cost_of(value) for key, value in items)
        assert db.bytes_used == stored_bytes + EXPIRY_BYTES * db.expiry_count


def check_active_expiry(machine):
    """Let all keys expire: active expiry must find each of them, and no other."""
    for db in machine.databases:
        lasting = db.key_count - db.expiry_count
        while db.remove_due(2**63 - 1, 1000):
            pass
        assert (db.key_count, db.expiry_count) == (lasting, 0)


def run_on(draft, commands):
    """Run commands as a script would; return the names of the writes that were logged."""
    logged = []
    context = draft.context
    context.db = context.databases[0]
    for args in commands:
        with suppress(RequestError, NotForDrafts):
            spec = TABLE.spec_for(args)
            if spec.name == "select":
                context.db = context.databases[int(args[1])]
            elif not spec.is_write:
                draft.read(spec, args)
            elif spec.take_apart is None and not isinstance(draft.write(spec, args), ErrorReply):
                logged.append(spec.name)
    return logged


def apply_entry(observed, stamp_ms, payload, apply):
    machine = observed.machine
    machine.begin_entry(machine.index + 1, 1, stamp_ms, payload)
    apply()
    machine.end_entry()
    told, observed.told[:] = [*observed.told], []
    tables = [[*machine.tables.of(table).records()] for table in TABLE_FORMATS]
    return told, [keys_of(db) for db in machine.databases], tables, machine.digests.value, machine.key_changes


def run_seed(seed):
    """Alternate ordinary entries and drafts on a leader and compare it with a follower.

    Return how often each command was undone and redone.
    """
    leader, follower = Observed(new_machine()), Observed(new_machine())
    machine, rng, covered = leader.machine, Random(seed), Counter()
    entries, draft, stamp_ms = Entries(machine, seed), Draft(machine, machine.new_context()), START_MS
    for _ in range(ROUNDS):
        stamp_ms += rng.randrange(200)
        # With keyspace events on, the leader replays the entry. Most rounds turn them off to test the journal redo.
        ordinary = entries.entry()
        if rng.random() < 0.7:
            ordinary += [words("REDAN.UNWATCHED"), [b"REDAN.SETTINGS", b"notify-keyspace-events", b""]]
        assert leader.apply(stamp_ms, ordinary)[1] == follower.apply(stamp_ms, ordinary)[1]
        commands = entries.entry()[: rng.choice([1, 1, 2, 9])]
        commands = [args for args in commands if not args[0].startswith(b"REDAN.") or args[0] in BESIDE_SCRIPTS]
        commands.append(rng.choice(whole_pool_of(rng.choice(READS))))
        stamp_ms += rng.randrange(200)
        before = exact_state(machine)
        draft.begin(stamp_ms, follows_watches=rng.random() < 0.3)
        with draft.open():
            logged = run_on(draft, commands)
            check_accounting(machine)
        assert exact_state(machine) == before, commands
        if rng.random() < 0.3:
            more = entries.entry()[:1] + [entries.of_a_client() for _ in range(3)]
            with draft.open():
                count = len(draft.writes)
                run_on(draft, more)
                if rng.random() < 0.5:
                    draft.rewind(count)
            assert exact_state(machine) == before, commands
        assert not leader.told
        entry = draft.finish()
        covered.update(f"undone {name}" for name in logged)
        if rng.random() < 0.3:
            for db in machine.databases:
                db.remove_due(machine.notifications.local_expiry_until_ms, 100)
        while free_slice(machine.databases, 1000):
            pass
        is_redone = entry.journal is not None and entry.journal.can_redo
        covered.update(f"redone {name}" for name in logged if is_redone)
        ours = apply_entry(leader, stamp_ms, entry.payload, lambda entry=entry: entry.apply(machine))
        theirs = apply_entry(follower, stamp_ms, entry.payload, lambda e=entry: follower.machine.replay(e.payload))
        assert ours[:-1] == theirs[:-1], commands
        check_accounting(machine)
    check_active_expiry(machine)
    return covered


BESIDE_SCRIPTS = {
    b"REDAN.WATCH", b"REDAN.WATCH.MORE", b"REDAN.UNWATCH", b"REDAN.LEASE.SET", b"REDAN.SCRIPT.KEEP",
    b"REDAN.LIBRARY.KEEP", b"REDAN.ONCE.ANSWER",
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_script_writes_are_invisible_until_committed_and_then_equal_on_leader_and_follower(seed):
    assert any(name.startswith("redone") for name in run_seed(seed))


def undo_and_redo(leader, follower, args, before_it=()):
    machine = leader.machine
    draft, before = Draft(machine, machine.new_context()), exact_state(machine)
    draft.begin(START_MS, follows_watches=False)
    with draft.open():
        logged = run_on(draft, [*before_it, args])
    assert exact_state(machine) == before, args
    assert not leader.told, args
    entry = draft.finish()
    ours = apply_entry(leader, START_MS, entry.payload, lambda: entry.apply(machine))
    assert ours == apply_entry(follower, START_MS, entry.payload, lambda: follower.machine.replay(entry.payload)), args
    check_accounting(machine)
    return len(logged)


@pytest.mark.parametrize("name", sorted(name for name in LOGGED if not name.startswith("redan.")))
@pytest.mark.slow
def test_every_write_command_in_script_can_be_rolled_back_and_reapplied_exactly(name):
    leader, follower = Observed(new_machine()), Observed(new_machine())
    entries, spec, successes = Entries(leader.machine, name), LOGGED[name], 0
    for filling, calls in entries.calls_of(name):
        for each in (leader, follower):
            each.apply(START_MS, filling)
        tried = entries.rng.sample(calls, min(len(calls), 30))
        succeeding = (args for args in calls[:2] + tried if entries.succeeds(spec, args))
        successes += sum(undo_and_redo(leader, follower, args) for args in islice(succeeding, sized(1, 2)))
        undo_and_redo(leader, follower, tried[0])
        # The journal covers a database only once it is written, so the first write must not reach another unseen.
        for each in (leader, follower):
            each.apply(START_MS, [*filling, words("SELECT 1"), *filling[1:]])
        for args in sized(tried[:1], calls[:2] + tried[:2]):
            undo_and_redo(leader, follower, args, before_it=[words("SELECT 1")])
    assert successes
    check_active_expiry(leader.machine)


def test_partly_executed_write_in_script_is_invisible_until_it_is_finished_and_committed():
    for is_dropped in (True, False):
        leader = Observed(new_machine())
        machine, slices = leader.machine, Sliced(lambda: True)
        leader.apply(START_MS, [words("SADD s first")])
        before, draft = exact_state(machine), Draft(machine, machine.new_context())
        draft.begin(START_MS, follows_watches=False)
        members = [b"m%d" % number for number in range(2000)]
        with draft.open():
            is_paused = slices.begin(lambda draft=draft, members=members: run_on(draft, [[b"SADD", b"s", *members]]))
        assert is_paused
        assert exact_state(machine) == before
        while is_paused and not is_dropped:
            with draft.open():
                is_paused = slices.resume()
            assert exact_state(machine) == before
        slices.abandon()
        entry = draft.finish()
        if not is_dropped:
            apply_entry(leader, START_MS, entry.payload, lambda entry=entry, machine=machine: entry.apply(machine))
        assert len(machine.databases[0].get(b"s")) == (1 if is_dropped else 2001)
        check_accounting(machine)


@pytest.mark.parametrize("seed", range(5))
def test_uncommitted_flushdb_and_swapdb_in_script_are_undone_and_reapplied(seed):
    leader, mirror, rng = Observed(new_machine()), Observed(new_machine()), Random(seed)
    for each in (leader, mirror):
        each.apply(START_MS, [words(line) for line in ("RPUSH l a", "SET k 1 PX 900", "SELECT 1", "RPUSH l b")])
    machine = leader.machine
    before, draft = exact_state(machine), Draft(machine, machine.new_context())
    draft.begin(START_MS, follows_watches=False)
    lines = ["FLUSHDB", "SWAPDB 0 1", "SWAPDB 0 1", "RPUSH l c", "RPUSH l d", "SET k 2 PX 500", "MOVE l 1", "DEL k"]
    for _ in range(15):
        commands = [words(line) for line in rng.choices(lines, k=3)]
        mirror.apply(START_MS, commands)
        with draft.open():
            run_on(draft, commands)
            assert [*map(keys_of, machine.databases)] == [*map(keys_of, mirror.machine.databases)]
            check_accounting(machine)
        assert exact_state(machine) == before
        free_slice(machine.databases, 1000)
    assert (
        sum(isinstance(other, Database) and other not in machine.databases for _db, other in draft.journal._steps) <= 2
    )


def test_script_writes_are_recomputed_if_snapshot_replaces_data_before_they_commit():
    diverged, sound = Observed(new_machine()), Observed(new_machine())
    diverged.apply(START_MS, [words("INCRBY n 100")])
    sound.apply(START_MS, [words("INCRBY n 1")])
    machine = diverged.machine
    draft = Draft(machine, machine.new_context())
    draft.begin(START_MS, follows_watches=False)
    with draft.open():
        run_on(draft, [words("INCR n")])
    machine.replace_by(sound.machine)
    entry = draft.finish()
    apply_entry(diverged, START_MS, entry.payload, lambda: entry.apply(machine))
    assert machine.databases[0].get(b"n") == 2


def chunks(walk):
    found = []
    while not walk.is_finished:
        found.append(walk.next_slice(1000) or b"")
    return b"".join(found)


def test_running_snapshot_contains_no_uncommitted_script_writes():
    leader = Observed(new_machine())
    leader.apply(START_MS, [words("RPUSH l a"), words("SET k old")])
    machine = leader.machine
    walk, draft = machine.begin_walk(), Draft(machine, machine.new_context())
    draft.begin(START_MS, follows_watches=False)
    with draft.open():
        run_on(draft, [words("RPUSH l uncommitted"), words("SET k uncommitted"), words("SET uncommitted 1")])
    entry = draft.finish()
    apply_entry(leader, START_MS, entry.payload, lambda: entry.apply(machine))
    saved = chunks(walk)
    assert b"old" in saved
    assert b"uncommitted" not in saved


@pytest.mark.parametrize("line", ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1"])
def test_running_snapshot_keeps_old_values_of_keys_that_an_abandoned_script_has_moved_aside(line):
    keys = [b"key:%d" % number for number in range(4 * MANY_BUCKETS)]
    leader = Observed(new_machine())
    leader.apply(START_MS, [[b"SET", key, b"old"] for key in keys])
    machine = leader.machine
    walk, draft = machine.begin_walk(), Draft(machine, machine.new_context())
    draft.begin(START_MS, follows_watches=False)
    with draft.open():
        run_on(draft, [words(line), *[[b"SET", key, b"uncommitted"] for key in keys[::2]]])
    draft.finish()
    leader.apply(START_MS, [[b"SET", key, b"later"] for key in keys])
    assert chunks(walk).count(b"old") == len(keys)


def test_leader_applies_committed_script_writes_without_running_them_again(monkeypatch):
    leader = Observed(new_machine())
    machine = leader.machine
    draft = Draft(machine, machine.new_context())
    draft.begin(START_MS, follows_watches=False)
    with draft.open():
        run_on(draft, [words("ZADD z 1 a"), words("PEXPIRE z 100"), words("INCR n")])
    entry = draft.finish()
    monkeypatch.delattr(Machine, "replay")
    apply_entry(leader, START_MS, entry.payload, lambda: entry.apply(machine))
    assert (machine.databases[0].get(b"n"), machine.databases[0].expiry_of(b"z")) == (1, START_MS + 100)


@pytest.mark.parametrize("line", ["FLUSHALL", "SWAPDB 0 1", "MOVE a 1", "COPY a b DB 1 REPLACE", "COPY a c db 1"])
def test_first_write_of_script_that_reaches_another_database_is_undone_there(line):
    leader, follower = Observed(new_machine()), Observed(new_machine())
    for each in (leader, follower):
        each.apply(START_MS, [*map(words, ["SET a 1", "SELECT 1", "SET b 2"])])
    assert undo_and_redo(leader, follower, words(line)) == 1


def test_undo_log_rejects_write_to_key_whose_old_value_was_not_recorded():
    machine = new_machine()
    db, journal = machine.databases[0], Journal(machine.databases)
    journal.enter()
    journal.save(db, b"{tag}saved")
    for key in (b"other slot", b"{tag}same slot"):
        with pytest.raises(UnsavedKey):
            db.set(key, b"value")
    journal.withdraw()
    assert db.key_count == 0
