"""Compiled replay leaves the state, the digest and the notifications that ``Machine.call`` leaves."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.state_machine.behaviour_levels import BLOCKED_CLIENTS_HAVE_ONE_ORDER
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.registry import TABLE_FORMATS, FeatureLevel
from replication.feature_level import NEWEST_LEVEL, OLDEST_LEVEL
from tests.harness.sizes import sized
from tests.kvservice.commands.general_paths import bypass_replayer
from tests.kvservice.state_machine.log_entries import Entries, words
from tests.kvservice.state_machine.test_snapshot_equivalence import START_MS, Observed, keys_of


def at_level(level):
    machine = Machine(TABLE, 3, Random)
    machine.tables.of(FeatureLevel).raise_to(level)
    return Observed(machine)


def replayed(observed, stamp_ms, commands):
    """Replay an entry; return what ``Observed.apply`` returns of the state."""
    machine, payload = observed.machine, encode_commands(commands)
    machine.begin_entry(machine.index + 1, 1, stamp_ms, payload)
    machine.replay(payload)
    machine.end_entry()
    told, observed.told[:] = [*observed.told], []
    return {
        "told": told,
        "keys": [keys_of(database) for database in machine.databases],
        "answers": machine.request_ids.answers(),
        "digest": (machine.digests.value, machine.tables.digest),
        **{form.name: [*machine.tables.of(table).records()] for table, form in TABLE_FORMATS.items()},
    }


def compare(called, compiled, stamp_ms, commands):
    if called.machine.level < BLOCKED_CLIENTS_HAVE_ONE_ORDER:
        # Older entries replay as released, which is not always as their commands run one by one.
        bypass_replayer(called.machine)
        expected = replayed(called, stamp_ms, commands)
    else:
        expected = called.apply(stamp_ms, commands)[1]
        del expected["replies"]
    assert replayed(compiled, stamp_ms, commands) == expected, commands


@pytest.mark.slow
@pytest.mark.parametrize(
    ("level", "seed"), [(OLDEST_LEVEL, 0), (2, 1), *[(NEWEST_LEVEL, seed) for seed in range(sized(1, 3))]]
)
def test_log_replay_in_c_extension_gives_same_result_as_running_commands_one_by_one(level, seed):
    called, compiled = at_level(level), at_level(level)
    entries, stamp_ms = Entries(called.machine, seed), START_MS
    for _ in range(400):
        commands = entries.entry() + [entries.makers["redan.exec"]()] * entries.pick([0, 1])
        stamp_ms += entries.pick([0, 1, 20, 200])
        compare(called, compiled, stamp_ms, [each for each in commands if not each[0].startswith(b"REDAN.NEEDS")])


def test_log_replay_in_c_extension_serves_blocked_clients_only_after_transaction_ends():
    called, compiled = at_level(NEWEST_LEVEL), at_level(NEWEST_LEVEL)
    compare(called, compiled, START_MS, [words("REDAN.WAIT.BLPOP n/1/1 0 BLPOP jobs 0")])
    transaction = [b"REDAN.EXEC.GROWING", b"", *words("3 RPUSH jobs late 3 LPUSH jobs early")]
    assert replayed(compiled, START_MS, [transaction])["told"] == [(b"n/1/1", b"*2\r\n$4\r\njobs\r\n$5\r\nearly\r\n")]


def test_log_replay_switches_from_c_extension_to_python_for_command_with_many_arguments():
    called, compiled = at_level(NEWEST_LEVEL), at_level(NEWEST_LEVEL)
    long = [b"RPUSH", b"list", *[b"%d" % number for number in range(2000)]]
    compare(called, compiled, START_MS, [words("SELECT 1"), words("incr a"), long, words("iNcR a"), words("LPOP list")])


def test_log_replay_in_c_extension_adds_string_replies_to_digest_as_python_does():
    called, compiled = at_level(NEWEST_LEVEL), at_level(NEWEST_LEVEL)
    for value in (b"", b"x", b"\xff" * 5, b"12", b"long" * 1000):
        lines = [[b"RPUSH", b"l", value, value], words("LPOP l"), words("RPOPLPUSH l m"), [b"GETSET", b"k", value]]
        compare(called, compiled, START_MS, [*lines, words("GETDEL k"), words("XADD s * f v")])


@pytest.mark.parametrize("write", ["SET", "MSET"])
@pytest.mark.parametrize(
    ("before", "is_reported"),
    [
        ([], True),
        (["SET {t}other v"], False),
        (["SET {t}k short"], False),
        (["HSET {t}k f v"], True),
    ],
)
def test_string_below_level_3_is_reported_to_blocked_clients_only_where_releases_did(write, before, is_reported):
    observed = at_level(BLOCKED_CLIENTS_HAVE_ONE_ORDER - 1)
    replayed(observed, START_MS, [words("REDAN.WAIT.BLPOP n/1/1 0 BLPOP {t}k 0"), *map(words, before)])
    waits = observed.machine.ready_keys.waits
    # Serving would empty the list of ready keys.
    observed.machine.ready_keys.serve = lambda: None
    replayed(observed, START_MS, [words(f"{write} {{t}}k a-longer-value")])
    assert [*waits.ready] == [(0, b"{t}k")] * is_reported
    assert observed.machine.databases[0].blocked_clients is waits
