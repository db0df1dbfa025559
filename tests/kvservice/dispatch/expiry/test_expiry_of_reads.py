"""A read reports a key or field as expired only once the log has reached that time, and never reports it as live later.

Until then, an entry with an earlier timestamp may still make it persistent: that of a running script, or of a new
leader with a slower clock.
"""

from __future__ import annotations

from random import Random

import pytest

from kvservice.commands.generic.scan import AT_ONCE_KEYS
from kvservice.commands.internal import leases, txn
from kvservice.commands.internal.key_ranges import RANGE
from kvservice.keyspace.database import TimestampNeeded
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp2
from kvservice.protocol.reply import OK
from kvservice.protocol.table import MANY_ARGUMENTS
from kvservice.state_machine.context import LONG_ELEMENTS
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import NEWEST_LEVEL
from tests.harness.inprocess import InProcess
from tests.kvservice.commands.declared_keys import SPECS, calls_of, stores_before
from tests.kvservice.fake_node import START_MS, FakeNode

EXPIRY_MS = START_MS + 100
OTHERS = " none" * max(MANY_ARGUMENTS, LONG_ELEMENTS)
SLICED_READS = {
    "keys": ("KEYS k?", []),
    "scan": ("SCAN 0 MATCH k? COUNT 100000", [b"0", []]),
    "mget": ("MGET kk" + OTHERS, [None] * (OTHERS.count(" ") + 1)),
    "json.mget": (f"JSON.MGET kk{OTHERS} $", [None] * (OTHERS.count(" ") + 1)),
    "exists": ("EXISTS kk" + OTHERS, 0),
    "touch": ("TOUCH kk" + OTHERS, 0),
    "redan.range": (f"{RANGE.decode()} k l 10 KEYS UP", [None]),
}
OTHER_READS = {"dump": ("DUMP kk", None), "memory|usage": ("MEMORY USAGE kk", None)}
"""Each read with its reply once ``kk`` has expired."""


def reply_at(node: InProcess, call, stamp_ms: int, now_ms: int) -> bytes:
    node.clock.stamp_ms, node.clock.now_ms = stamp_ms, now_ms
    node.context.begin_entry(1)
    return encode_resp2([node.run(*call)])


@pytest.mark.parametrize("spec", [spec for spec in SPECS if not spec.is_write], ids=lambda spec: spec.name)
def test_read_whose_result_depends_on_a_recent_expiry_requires_new_timestamp_in_raft_log(spec) -> None:
    node, rng = InProcess(), Random(spec.name)
    for number, call in enumerate(calls_of(spec)[:8]):
        node.flush()
        node.set_now(START_MS)
        for write in stores_before(spec, rng):
            node.run(*write)
        for key, _ in [*node.databases[0].items()]:
            if number % 2 and isinstance(fields := node.run(b"HKEYS", key), list):
                node.run(b"HPEXPIREAT", key, EXPIRY_MS, b"FIELDS", len(fields), *fields)
            else:
                node.run(b"PEXPIREAT", key, EXPIRY_MS)
        before, after = (reply_at(node, call, time_ms, time_ms) for time_ms in (EXPIRY_MS - 1, EXPIRY_MS))
        if before != after:
            with pytest.raises(TimestampNeeded):
                reply_at(node, call, EXPIRY_MS - 1, EXPIRY_MS)


def test_expiry_tests_cover_every_read_command_that_has_its_own_implementation() -> None:
    specs = [leaf for spec in TABLE.specs for leaf in spec.subcommands.values() or [spec]]
    names = {
        spec.name for spec in specs if spec.begin or (not spec.is_data and "readonly" in spec.flags and spec.keys.first)
    }
    # The commands on indexes are in tests/kvservice/search/test_views.py.
    assert {name for name in names if not name.startswith("ft.")} | {"redan.range"} == {*SLICED_READS, *OTHER_READS}


@pytest.mark.parametrize("reads_at_once", [True, False])
@pytest.mark.parametrize("name", [*SLICED_READS, *OTHER_READS])
def test_reads_do_not_treat_key_as_expired_until_a_later_timestamp_is_committed(name: str, reads_at_once: bool) -> None:
    line, expected = (SLICED_READS | OTHER_READS)[name]
    node = FakeNode()
    reader, writer, db = node.peer(), node.peer(), node.machine.databases[0]
    reader.is_trusted = True
    node.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
    node.run(writer, f"SET kk v PXAT {EXPIRY_MS}")
    # An expired key that is still stored must not hide the next expiry.
    db.set_until(b"stored", b"v", 1)
    for number in range(AT_ONCE_KEYS):
        db.set(b"%d" % number, b"v")
    node.driver.reads_at_once = reads_at_once
    node.driver.now_ms = EXPIRY_MS
    node.replica.runner.wall_clock_ms = lambda: EXPIRY_MS

    def run_without_committing() -> None:
        for _ in range(1000):
            node.turn()
            node.end_round()
            node.fire_timers()

    node.send(reader, line)
    run_without_committing()
    assert reader.taken() == []
    node.commit()
    if name in SLICED_READS:
        assert node.run(writer, "SET other v") == [OK]
        assert reader.taken() == [], "the read must not run inside the entry, where it would delay all writes"
    run_without_committing()
    assert reader.taken() == [expected]
    assert (reader.pending, node.machine.has_readers) == (0, False)


def test_transaction_with_script_that_finds_lease_expired_commits_current_time_to_raft_log() -> None:
    node = FakeNode()
    client = node.peer()
    client.is_trusted = True
    node.run(client, f"{leases.GRANT.decode()} {EXPIRY_MS - START_MS}")
    node.driver.now_ms = EXPIRY_MS
    script = [b"EVAL", b"return 1", b"0"]
    request = txn.composed([txn.Comparison(txn.HELD, b"lock", b"1")], [TABLE.spec_for(script)], [script], [])
    node.connections.submit(client, [request], None)
    assert node.run(client, "PING")[0] == [0, []]
    assert node.machine.clock.stamp_ms == EXPIRY_MS


def test_memory_usage_sees_just_expired_key_as_gone_in_transaction_but_not_in_script() -> None:
    node = FakeNode()
    client = node.peer()
    node.run(client, f"SET kk v PXAT {EXPIRY_MS}")
    node.replica.runner.wall_clock_ms = lambda: EXPIRY_MS
    assert node.run(client, "EVAL return(redis.call('MEMORY','USAGE','kk')) 0")[0] > 0
    node.driver.now_ms = EXPIRY_MS
    assert node.run(client, "MULTI", "MEMORY USAGE kk", "EXEC")[-1] == [None]
