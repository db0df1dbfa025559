"""A write breaks a WATCH exactly where it does in Redis: one that changes nothing does not."""

from __future__ import annotations

import time
from random import Random

import pytest

from kvservice.errors import RequestError
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands, encode_resp2
from kvservice.state_machine.machine import Machine
from replication.feature_level import NEWEST_LEVEL
from tests.kvservice.commands.hearing import START_MS, Hearing
from tests.kvservice.commands.strategies import ARGUMENTS, STORES, pool_of, stores

WRITES = sorted(name for name in ARGUMENTS if (spec := TABLE.named(name.encode())).is_write or name == "xgroup")
STORES_BY_GROUP = {
    "string": ["strings"], "bitmap": ["strings"], "list": ["lists"], "hash": ["hashes"], "set": ["sets"],
    "sorted-set": ["sorted_sets"], "stream": ["groups", "streams"], "geo": ["places"], "hyperloglog": ["hyperloglogs"],
}  # fmt: skip
CHANGE_UNTOLD_IN_REDIS = {"xsetid", "pfdebug"}
"""Redis lets EXEC run although these have changed the value."""
WATCH = b"n1/1/1"


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(set(WRITES) - CHANGE_UNTOLD_IN_REDIS))
def test_write_invalidates_watch_in_same_cases_as_redis(oracle, name):
    kinds = STORES_BY_GROUP.get(TABLE.named(name.encode()).group, [*STORES])
    rng, ours, compared = Random(name), Hearing(""), 0
    ours.now_ms = int(time.time() * 1000)
    for _ in range(12):
        ours.run([b"FLUSHALL"])
        oracle.send([[b"FLUSHALL"]])
        for _ in range(5):
            # The second time, many calls have nothing left to change.
            calls = [rng.choice(stores(rng.choice(kinds))), *[rng.choice(pool_of(name))] * 2]
            outcomes = [outcome(oracle, ours, call, rng) for call in calls if call[0] != b"SELECT"]
            if None in outcomes:
                break
            compared += 1
    assert compared > 10


def outcome(oracle, ours, call, rng):
    """Compare whether a call breaks the watch of one of its keys; None if the servers answer it differently."""
    try:
        key = rng.choice(TABLE.spec_for(call).keys_of(call) or [b"a"])
    except RequestError:
        return False
    existed = ours.run([b"EXISTS", key])
    ours.run([b"REDAN.WATCH", WATCH, key])
    reply = encode_resp2([ours.run(call)])
    is_whole = ours.run([b"REDAN.EXEC", WATCH]) == []
    _, their_reply, _, executed = oracle.send([[b"WATCH", key], call, [b"MULTI"], [b"EXEC"]])
    if reply != their_reply:
        return None
    # Redis stores a key whose deadline has passed already, and removes it then.
    if existed or ours.run([b"EXISTS", key]):
        assert is_whole == (executed == b"*0\r\n"), (call, key)
    return is_whole


@pytest.mark.parametrize("level", [2, NEWEST_LEVEL])
@pytest.mark.parametrize(
    ("stored", "same", "other"),
    [
        ("SET k a", "SETBIT k 1 1", "SETBIT k 1 0"),
        ("SET k 7", "SETBIT k 0 0", "SETBIT k 8 0"),
        ("SETBIT k 9 1", "SETBIT k 9 1", "SETBIT k 8 1"),
        ("SET k a", "BITFIELD k SET u8 0 97", "BITFIELD k SET u8 0 98"),
        ("SET k a", "BITFIELD k OVERFLOW FAIL INCRBY u8 0 255", "BITFIELD k INCRBY u8 0 255"),
        ("SET k a", "BITFIELD k" + " INCRBY u8 0 0" * 40, "BITFIELD k" + " INCRBY u8 0 1" * 40),
        ("SET k a", "BITFIELD k OVERFLOW FAIL SET u4 0 99", "BITFIELD k OVERFLOW FAIL SET u4 8 99"),
        ("XADD k 5-5 f v", "XSETID k 5-5", "XSETID k 6-6"),
    ],
    ids=lambda line: line[:24],
)
def test_write_that_changes_nothing_invalidates_watch_only_in_logs_of_older_releases(level, stored, same, other):
    def has_run(write):
        machine = Machine(TABLE, 1, Random)
        lines = [f"REDAN.NEEDS.NEWER.VERSION {level}", stored, "REDAN.WATCH w k", write, "REDAN.EXEC w 3 SET ran 1"]
        payload = encode_commands([line.encode().split() for line in lines])
        machine.begin_entry(1, 1, START_MS, payload)
        machine.replay(payload)
        return machine.databases[0].get(b"ran") is not None

    assert (has_run(same), has_run(other)) == (level > 2, False)
