"""A machine that is loaded from a snapshot, taken after any entry, goes on exactly as the one that kept running.

Nothing here names a table or a command. The last test fails for one that the random entries never use.
"""

from __future__ import annotations

from collections import Counter, deque
from functools import cache
from random import Random

import pytest

from kvservice.keyspace.value_types import type_of
from kvservice.node.acl.required import Required
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands, encode_resp3
from kvservice.protocol.reply import ErrorReply
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.leases import LeaseTable
from kvservice.state_machine.tables.registry import TABLE_FORMATS, FeatureLevel
from kvservice.state_machine.tables.users import UserTable
from replication.feature_level import NEWEST_LEVEL
from tests.harness.stored import stored_items
from tests.kvservice.state_machine.log_entries import LOGGED, EntriesOfLevel4, words
from tests.kvservice.state_machine.shard_entries import ShardEntries
from tests.kvservice.state_machine.snapshot_copies import loaded_from
from tests.simulation.planted_between_paths import edited

START_MS = 1_700_000_000_000
SHARD_SEEDS = (6, 7)
"""These give the logs of shards 0 and 1. They are logs of their own, because shards refuse many other commands."""
INDEX_SEED = 8
"""This log keeps an index and an alias, which random entries flush before they use them."""
CLOCK_SEED = 20
"""This log's time is set back again and again, and it has the other commands of level 8."""
IMPORT_SEED = 18
"""In this log an import gets a batch of each kind, which few random logs achieve."""
ARRAY_SEED = 9
"""This log keeps a document with an array, which the paths of random entries rarely find."""
SEEDS = (*range(6), *SHARD_SEEDS, CLOCK_SEED, INDEX_SEED, IMPORT_SEED, ARRAY_SEED)
ENTRIES = 250
SHARD_ENTRIES = 50
FOLLOWED = 4
"""Each loaded machine is compared for so many entries; one in fifty for all that remain."""


class Observed:
    """A machine, and all that it tells its node."""

    def __init__(self, machine):
        self.machine = machine
        self.told = []
        machine.on_defect = lambda spec, error: pytest.fail(f"{spec.name}: {error!r}")
        machine.context.publish = lambda *message: self.told.append(message)
        waits, locks = machine.tables.of(BlockedClientTable), machine.tables.of(LeaseTable).locks
        waits.on_end = locks.on_end = lambda name, reply: self.told.append((name, encode_resp3([reply])))
        waits.on_take_back = waits.on_refuse = self.told.append

    def apply(self, stamp_ms, commands):
        """Apply an entry; return its replies, and what can be seen of the state behind it."""
        machine, db, replies = self.machine, 0, []
        machine.begin_entry(machine.index + 1, 1, stamp_ms, encode_commands(commands))
        for command in commands:
            if command[0] == b"SELECT":
                db = int(command[1])
            else:
                replies += machine.execute(db, [TABLE.spec_for(command)], [command])
                # A follower selects a database only where the entry says so, and not for each command.
                assert machine.context.db.index == db, f"{command} leaves another database selected"
        machine.end_entry()
        told, self.told[:] = [*self.told], []
        tables = {form.name: [*machine.tables.of(table).records()] for table, form in TABLE_FORMATS.items()}
        return replies, {
            "replies": encode_resp3(replies),
            "told": told,
            "keys": [keys_of(database) for database in machine.databases],
            "answers": machine.request_ids.answers(),
            "digest": (machine.digests.value, machine.tables.digest),
            **tables,
        }


def keys_of(database):
    return {
        key: (type_of(value).frozen(value), type_of(value).encoding(value), database.expiry_of(key))
        for key, value in (stored_items(database) if database.key_count else ())
        if database.get(key) is not None
    }


def replaced_by(loaded):
    """Return a machine that had another state, and took over a loaded one as a follower does."""
    machine = Machine(TABLE, len(loaded.databases), Random)
    machine.replace_by(loaded)
    return machine


@cache
def compared(seed):
    """Run one log; return which commands succeeded, and which tables changed while they had come from a snapshot."""
    running = Observed(Machine(TABLE, 3, Random))
    running.apply(START_MS, [[b"REDAN.NEEDS.NEWER.VERSION", b"%d" % NEWEST_LEVEL]])
    if seed not in SHARD_SEEDS:
        # Settings are drawn rarely, and a change counts only if a snapshot had some before it.
        running.apply(START_MS, [words("REDAN.SETTINGS set-max-listpack-entries 127")])
    kind, count = (ShardEntries, SHARD_ENTRIES) if seed in SHARD_SEEDS else (EntriesOfLevel4, ENTRIES)
    entries, stamp_ms = kind(running.machine, seed), START_MS
    recent, lasting, used, before = deque(maxlen=FOLLOWED), [], Counter(), {}
    for number in range(count):
        loaded = loaded_from(running.machine)
        copy = Observed(replaced_by(loaded) if number % 3 == 2 else loaded)
        (recent if number % 50 else lasting).append((number, copy))
        commands = entries.entry()
        if seed == INDEX_SEED:
            commands += map(words, ["SELECT 0", "FT.CREATE i SCHEMA n NUMERIC", "FT.ALIASADD al i"])
        if seed == ARRAY_SEED:
            commands += map(words, ["JSON.SET array $ [1,2,3] NX", "JSON.ARRAPPEND array $ 4"])
            commands += map(words, ["JSON.ARRINSERT array $ 0 5", "JSON.ARRTRIM array $ 1 3"])
        stamp_ms += entries.pick([0, 1, 20, 200])
        if seed == CLOCK_SEED and number % 25 == 10:
            commands = [words("REDAN.NEEDS.NEWER.VERSION.8 8"), words("REDAN.TIME.AHEAD 6000")]
            commands.append(words(f"REDAN.VOTER.MEMORY n1 {number} n2 1000"))
            commands += map(words, ["REDAN.BACKUP target 1 100 1", "REDAN.BACKUP.PRUNED target 2"])
            # The first piece of a list, and with the next of these entries its last.
            flags = b"4" if number % 50 == 10 else b"9"
            commands.insert(1, [b"REDAN.IMPORT.STAGE", flags, b"99", b"99", b"\x01\x02l2\x01\x01e", b"{l2}staged"])
            users = running.machine.tables.of(UserTable)
            rules, required = users.rules.get(b"default", b""), Required().with_password(str(number)).encode()
            commands.append([b"REDAN.DEFAULT.USER", rules, b"on ~* +@all", users.required, required])
        elif seed == CLOCK_SEED and number % 25 == 20:
            commands, stamp_ms = [words(f"REDAN.TIME.BACK {stamp_ms} {stamp_ms - 6000}")], stamp_ms - 6000
        replies, expected = running.apply(stamp_ms, commands)
        for loaded_at, copy in (*recent, *lasting):
            assert copy.apply(stamp_ms, commands)[1] == expected, f"entry {number}, loaded at {loaded_at}: {commands}"
        specs = [TABLE.spec_for(command) for command in commands if command[0] != b"SELECT"]
        used.update(spec.name for spec, reply in zip(specs, replies, strict=True) if not isinstance(reply, ErrorReply))
        used.update(
            table for table, form in TABLE_FORMATS.items() if before.get(form.name, []) not in ([], expected[form.name])
        )
        before = expected
    return used


@pytest.mark.parametrize("seed", SEEDS)
def test_state_machine_loaded_from_snapshot_behaves_like_the_original(seed):
    assert compared(seed)


def test_snapshot_round_trip_test_covers_all_internal_metadata_and_every_write_command():
    used = sum(map(compared, SEEDS), Counter())
    assert {
        form.name for table, form in TABLE_FORMATS.items() if not used[table] and table is not FeatureLevel
    } == set()
    assert [name for name in LOGGED if not used[name]] == []


def test_machine_that_loads_its_tables_but_not_what_derives_from_them_is_found():
    taken = "self.tables.take(tables)"
    planted = edited(Machine, "_go_on_from", taken, f"tables is self.tables or {taken}")
    with planted, pytest.raises(AssertionError, match="loaded at"):
        [*map(compared.__wrapped__, SEEDS)]


def test_blocked_clients_are_served_in_same_order_after_snapshot_restore():
    running = Observed(Machine(TABLE, 2, Random))
    lines = [
        f"REDAN.NEEDS.NEWER.VERSION {NEWEST_LEVEL}",
        *(f"REDAN.WAIT.BRPOPLPUSH n/1/{number} 0 BRPOPLPUSH {key} done 0" for number, key in enumerate("aba")),
        "REDAN.UNWAIT TIMEOUT n/1/0",
        "SELECT 1",
        "RPUSH a 1",
        "RPUSH b 2",
    ]
    running.apply(START_MS, [*map(words, lines)])
    loaded = Observed(loaded_from(running.machine))
    assert loaded.apply(START_MS, [words("SWAPDB 0 1")]) == running.apply(START_MS, [words("SWAPDB 0 1")])


@pytest.mark.parametrize(("level", "db_of_the_write"), [(NEWEST_LEVEL, 0), (2, 1)], ids=["corrected", "as released"])
def test_putting_back_popped_element_changes_selected_database_only_in_logs_of_older_releases(level, db_of_the_write):
    follower = Machine(TABLE, 2, Random)
    entries = [
        [f"REDAN.NEEDS.NEWER.VERSION {level}"],
        ["SELECT 1", "REDAN.WAIT.BLPOP n/1/1 0 BLPOP jobs 0", "RPUSH jobs 1"],
        ["REDAN.UNWAIT.NODE n/1/ 0", "INCR counter"],
    ]
    for index, lines in enumerate(entries, 1):
        follower.begin_entry(index, 1, START_MS, payload := encode_commands([*map(words, lines)]))
        follower.replay(payload)
        follower.end_entry()
    assert len(follower.databases[1].get(b"jobs")) == 1
    assert [db.index for db in follower.databases if db.get(b"counter")] == [db_of_the_write]
