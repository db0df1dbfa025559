"""Nodes with collections so large that commands on them are long, and those commands."""

from __future__ import annotations

import random
from functools import cache

from kvservice.keyspace import key_table
from kvservice.keyspace.value_types import type_of
from kvservice.node.commands.registry import TABLE
from kvservice.state_machine.context import LONG_ELEMENTS
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import NEWEST_LEVEL
from tests.harness.inprocess import InProcess
from tests.kvservice.commands.long_calls import filling
from tests.kvservice.fake_node import FakeNode

SIZE = LONG_ELEMENTS + 333
NAMES = " ".join(f"m{number}" for number in range(50, SIZE + 50))
IDS = " ".join(f"{1 + at // 3}-{at % 3}" for at in range(1, SIZE))
PAIRS = " ".join(f"m{number} {number}" for number in range(50, SIZE + 50))
SCORED = " ".join(f"{number % 900} m{number}" for number in range(50, SIZE + 50))
PLACES = " ".join(f"{number % 90} {number % 71} m{number}" for number in range(50, SIZE + 50))

AHEAD = [
    "SUNIONSTORE to ints set set2 missing",
    "SUNIONSTORE set set set2",
    "SINTERSTORE set2 set set2",
    "SDIFFSTORE to set2 set",
    "SDIFFSTORE set set set",
    "ZUNIONSTORE to 3 zset zset2 set WEIGHTS 2 1 3",
    "ZUNIONSTORE zset 2 zset zset2 AGGREGATE MAX",
    "ZINTERSTORE to 2 zset2 zset AGGREGATE MIN",
    "ZDIFFSTORE to 2 zset2 set",
    "ZRANGESTORE zset2 zset 3 -8 REV",
    "SORT list DESC LIMIT 5 10200 STORE to",
    "SORT set BY nosort STORE to",
    "SORT set ALPHA",
    "SORT zset BY nosort DESC GET # STORE list",
    "GEOSEARCHSTORE to geo FROMLONLAT 13.5 52.1 BYRADIUS 500 km ASC COUNT 100",
    "GEORADIUS geo 13.5 52.1 500 km STORE to",
    "GEORADIUSBYMEMBER geo m7 500 km DESC",
    f"SADD set {NAMES}",
    f"SADD ints {NAMES}",
    f"SREM set {NAMES}",
    f"HSET hash {PAIRS}",
    f"HMSET to {PAIRS}",
    f"HDEL hash {NAMES}",
    f"ZADD to {SCORED}",
    f"ZADD zset GT CH {SCORED}",
    f"ZREM zset {NAMES}",
    f"GEOADD geo {PLACES}",
    f"LPUSH to {NAMES}",
    f"LPUSHX list {NAMES}",
    f"RPUSH list {NAMES}",
    f"RPUSHX list {NAMES}",
]
"""Writes that a leader runs before it proposes them."""
IN_THE_ENTRY = [
    f"DEL {NAMES}",
    f"UNLINK {NAMES}",
    f"MSET {PAIRS}",
    f"MSETNX {PAIRS.replace('m', 'new')}",
    "SORT set BY * GET * GET # STORE to",
    "SORT_RO set BY * DESC",
    "SORT_RO zset BY * ALPHA GET *",
    "LPOP list 10100",
    "RPOP list 99999",
    "LMPOP 2 missing list RIGHT COUNT 10100",
    "ZPOPMIN zset 10100",
    "ZPOPMAX zset 99999",
    "ZMPOP 1 zset MAX COUNT 10100",
    "ZREMRANGEBYRANK zset 5 -7",
    "ZREMRANGEBYSCORE zset (0 inf",
    "ZREMRANGEBYLEX lex - +",
    "XREAD STREAMS stream 2-1",
    "XREAD COUNT 10500 STREAMS stream 0",
    "XREADGROUP GROUP fresh bob STREAMS stream >",
    "XREADGROUP GROUP fresh ann COUNT 10100 NOACK STREAMS stream >",
    "XREADGROUP GROUP busy ann STREAMS stream 1-1",
    "XAUTOCLAIM stream busy bob 0 0 COUNT 10100 JUSTID",
    f"XCLAIM stream busy bob 0 {IDS} JUSTID",
    f"XACK stream busy {IDS}",
    f"XDEL stream {IDS}",
    "XGROUP DELCONSUMER stream busy ann",
]
"""Commands that pause while their entry is applied, and answer what Redis does."""
UNLIKE_REDIS = [
    "SPOP set 10100",
    "SPOP set 99999",
    "XPENDING stream busy - + 99999",
    "XINFO STREAM stream FULL COUNT 0",
    f"MSETEX {SIZE} {PAIRS} PX 5000",
    f"MSETEX {SIZE} {PAIRS.replace('m', 'new')} NX KEEPTTL",
    *(f"{name} hash 4000000000 FIELDS {SIZE} {NAMES}" for name in ("HEXPIRE", "HPEXPIRE", "HEXPIREAT", "HPEXPIREAT")),
    *(f"{start} FIELDS {SIZE} {NAMES}" for start in ("HPERSIST hash", "HGETEX hash PX 5000", "HGETDEL hash")),
    f"HSETEX hash PX 5000 FIELDS {SIZE} {PAIRS}",
    f"XDELEX stream DELREF IDS {SIZE - 1} {IDS}",
    f"XACKDEL stream busy DELREF IDS {SIZE - 1} {IDS}",
    f"XNACK stream busy FAIL IDS {SIZE - 1} {IDS}",
]
"""The same, with chance or times in the reply, or unknown to Redis 7.0."""


def commands() -> list[list[bytes]]:
    """Return what makes the keys."""
    strings = [text for number in range(SIZE) for text in (b"m%d" % number, b"%d" % (number * 7919 % SIZE))]
    groups = [
        "XGROUP CREATE stream fresh 0", "XGROUP CREATECONSUMER stream fresh ann", "XGROUP CREATE stream busy 0",
        "XREADGROUP GROUP busy ann STREAMS stream >",
    ]  # fmt: skip
    return [*filling(SIZE)[:-1], [b"MSET", *strings], *[line.encode().split() for line in groups]]


@cache
def model() -> InProcess:
    """Return the keys, which nobody may change."""
    made = InProcess()
    made.send(commands())
    return made


def fill(machine: Machine) -> Machine:
    """Give a machine copies of the keys."""
    machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
    for key, value in model().databases[0].items():
        machine.databases[0].set(key, type_of(value).copied(value))
    return machine


def pausing_node(**settings: object) -> FakeNode:
    """Return a filled node on which every pause ends a slice."""
    node = FakeNode(**settings)
    fill(node.machine)
    runner = node.replica.runner
    runner.long_entries.first_slice_ns = runner.scheduler.budget_ns = 0
    node.ends_long_entries = False
    return node


def next_slices(node: FakeNode) -> None:
    """Let one turn of the event loop pass. Timers of a second and more do not come."""
    due = [timer for timer in node.timers if timer[0] < 1]
    node.timers[:] = [timer for timer in node.timers if timer[0] >= 1]
    for _seconds, act in due:
        act()
    node.turn()


def finish(node: FakeNode) -> tuple[int, int]:
    """Let all happen; return how many turns there were before an entry, and within one."""
    ahead = within = 0
    node.turn()
    while node.driver.queued or any(seconds < 1 for seconds, _act in node.timers):
        if node.driver.queued and not node.machine.is_paused:
            node.commit(1)
        within += node.machine.is_paused
        ahead += not node.machine.is_paused
        next_slices(node)
        assert ahead + within < 5000, "the node does not come to rest"
    return ahead, within


def assert_a_follower_agrees(node: FakeNode) -> None:
    """Apply the log of a node in one piece, and compare."""
    follower = fill(Machine(TABLE, 16, random.Random))
    for entry in node.driver.log:
        follower.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        follower.replay(entry.payload)
        follower.end_entry()
    assert follower.is_equal(node.machine)
    pairs = list(zip(follower.databases[:2], node.machine.databases[:2], strict=True))
    assert follower.has_same_keys(node.machine, 0, key_table.PLACES)
    assert [(one.key_count, one.changes) for one, _ in pairs] == [
        (other.key_count, other.changes) for _, other in pairs
    ]
