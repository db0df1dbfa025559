"""A read with ``depends_only_on_keys`` gives the same reply whatever happens to the clock, other keys and tables."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp3
from kvservice.state_machine.machine import Machine
from replication.feature_level import NEWEST_LEVEL
from tests.harness.inprocess import START_MS
from tests.kvservice.commands.declared_keys import calls_of, key_positions, renamed, stores_before
from tests.kvservice.state_machine.log_entries import words

EVERY_SPEC = [*TABLE.with_subcommands(), *TABLE.internal_specs]
CALLS = 5
LATER_MS = 3_600_000
"""More than any unit in which a reply shows the time. Expiry times that are nearer are put off."""
VALUES = {
    "hash": ["HSET {} a 1 b 2", "HPEXPIRE {} 9000000 FIELDS 2 a b"],
    "stream": ["XADD {} IDMP p i * f v", "XGROUP CREATE {} g 0", "XREADGROUP GROUP g c STREAMS {} >"],
}
KNOWN_CALLS = {
    "xpending": "XPENDING k g - + 9", "xinfo|consumers": "XINFO CONSUMERS k g", "httl": "HTTL k FIELDS 1 a",
    "hpttl": "HPTTL k FIELDS 1 a",
}  # fmt: skip
"""Generated calls seldom meet a pending entry or a field that expires."""
OTHER_CHANGES = [
    "SET other 1", "RPUSH others 1", "REDAN.VERSION.GIVE other", "REDAN.LEASE.GRANT 9000", "REDAN.HEAR n/1/ 1 cn 1",
    "REDAN.WAIT.BLPOP n/1/1 0 BLPOP none 0", "REDAN.SCRIPT.KEEP lasting return", "REDAN.WATCHED",
]  # fmt: skip


def apply(machine, stamp_ms, commands):
    machine.begin_entry(machine.index + 1, 1, stamp_ms, b"")
    machine.execute(0, [*map(TABLE.spec_for, commands)], commands)
    machine.end_entry()


def scenarios(spec):
    """Yield writes and a read: on generated values, and on a value with all that has to do with time."""
    rng = Random(spec.name)
    for call in [*calls_of(spec)[:CALLS], *filter(None, [words(KNOWN_CALLS.get(spec.name, ""))])]:
        yield stores_before(spec, rng), call
        yield [words(line.format("k")) for line in VALUES.get(spec.group, ["SET {} 1"])], renamed(call, lambda _: b"k")


def check_reply_depends_only_on_keys(spec) -> None:
    machine = Machine(TABLE, 1, Random)
    [db], clock = machine.databases, machine.clock
    apply(machine, START_MS, [words(f"REDAN.NEEDS.NEWER.VERSION {NEWEST_LEVEL}")])
    for writes, call in scenarios(spec):
        now_ms, keys = clock.stamp_ms, [call[at] for at in key_positions(call)]
        far = b"%d" % (now_ms + 2 * LATER_MS)
        apply(machine, now_ms, [[b"FLUSHALL"], *writes, *([b"PEXPIREAT", key, far] for key in keys)])
        hashes = [(key, machine.execute(0, TABLE.by_name[b"HKEYS"], [[b"HKEYS", key]])[0]) for key in keys]
        later = [
            [b"HPEXPIREAT", key, far, b"XX", b"FIELDS", b"1", field]
            for key, fields in hashes
            if isinstance(fields, list)
            for field in fields
        ]
        apply(machine, now_ms, later)
        expected = encode_resp3(machine.execute(0, spec, [call]))
        others = [[b"DEL", key] for key in sorted(db.table) if key not in keys]
        machine.begin_read(now_ms + LATER_MS)
        assert encode_resp3(machine.execute(0, spec, [call])) == expected, f"{call} shows the time"
        watches = [[b"REDAN.WATCH", b"n/1/2", key] for key in keys]
        apply(machine, now_ms + LATER_MS, [*others, *watches, *map(words, OTHER_CHANGES)])
        assert encode_resp3(machine.execute(0, spec, [call])) == expected, f"{call} reads more than its keys"


@pytest.mark.parametrize("spec", [spec for spec in EVERY_SPEC if spec.depends_only_on_keys], ids=lambda spec: spec.name)
def test_read_that_depends_only_on_its_keys_ignores_the_clock_and_other_state(spec) -> None:
    check_reply_depends_only_on_keys(spec)


@pytest.mark.parametrize("name", ["ttl", "pttl", "httl", "hpttl", "xpending", "xinfo|consumers", "xinfo|stream"])
def test_check_of_reads_detects_command_that_shows_the_time(name) -> None:
    spec = TABLE.named(name.encode())
    assert spec.shows_time
    with pytest.raises(AssertionError, match="shows the time"):
        check_reply_depends_only_on_keys(spec)


def test_check_of_reads_detects_command_that_reads_other_keys() -> None:
    with pytest.raises(AssertionError, match="reads more than its keys"):
        check_reply_depends_only_on_keys(TABLE.by_name[b"DBSIZE"])


def test_ordinary_keyed_reads_depend_only_on_their_keys_and_other_commands_do_not() -> None:
    names = {spec.name for spec in EVERY_SPEC if spec.depends_only_on_keys}
    ordinary = "get mget exists type hgetall hscan lrange sinter zunion xrange json.get json.mget pexpiretime"
    others = "set eval_ro xread ft.search dbsize sort_ro object|encoding memory|usage srandmember ttl watch ping"
    assert names >= set(ordinary.split())
    assert names.isdisjoint(others.split())


def test_no_internal_read_counts_as_depending_only_on_its_keys() -> None:
    assert [spec for spec in TABLE.internal_specs if spec.depends_only_on_keys] == []
