"""The digests by which `redan ctl diff` finds the keys that differ."""

from __future__ import annotations

import random

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.state_machine.key_digests import KeyDigests
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.snapshot import SnapshotWalk

LONG = " ".join(f"{number:0100}" for number in range(1000))
COMMON = [
    "SET text a", "SET number 1", "SET short a PX 5", "HSET hash f v", "SADD set a b", "ZADD zset 1 a",
    "XADD stream 1-1 f v", "XGROUP CREATE stream g 0", f"RPUSH list {LONG}", "PEXPIRE list 9000",
]  # fmt: skip


def digests_after(lines, slice_keys, buckets=()):
    machine = Machine(TABLE, 1, random.Random)
    payload = encode_commands([line.encode().split() for line in [*COMMON, *lines]])
    machine.begin_entry(1, 1, 1000, payload)
    machine.replay(payload)
    machine.end_entry()
    walk, digests = SnapshotWalk(machine.databases), KeyDigests(2000, buckets)
    while (chunk := walk.next_slice(slice_keys)) is not None:
        digests.add(chunk)
    return digests


@pytest.mark.parametrize(
    ("line", "keys"),
    [
        ("DEL short", []),
        ("SET text b", [b"text"]),
        ("INCR number", [b"number"]),
        ("PEXPIRE list 9001", [b"list"]),
        ("LMOVE list list LEFT RIGHT", [b"list"]),
        ("HSET hash f w", [b"hash"]),
        ("SREM set a", [b"set"]),
        ("ZADD zset 2 a", [b"zset"]),
        ("XREADGROUP GROUP g c STREAMS stream >", [b"stream"]),
    ],
)
def test_checksums_for_comparing_nodes_identify_exactly_the_key_that_differs(line, keys):
    ours, theirs = digests_after([], 5000).sums, digests_after([line], 70).sums
    buckets = [bucket for bucket, found in enumerate(ours) if found != theirs[bucket]]
    assert len(buckets) == len(keys)
    if buckets:
        [one], [other] = digests_after([], 5000, buckets).keys, digests_after([line], 70, buckets).keys
        assert [one.key] == [other.key] == keys
        assert one.digest != other.digest
