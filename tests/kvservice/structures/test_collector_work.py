"""The garbage collector has no more to visit when there is more data, of any type and however it has arrived."""

from __future__ import annotations

import gc
from collections.abc import Callable

import pytest

from kvservice.keyspace.lazy_free import free_slice
from kvservice.keyspace.paged_string import PAGED_FROM
from kvservice.keyspace.value_types import VALUE_TYPES, type_of
from kvservice.protocol.reply import ErrorReply
from kvservice.search.indexes import Indexes
from kvservice.state_machine.snapshot import SnapshotLoader, SnapshotWalk
from kvservice.state_machine.tables.indexes import IndexTable
from kvservice.state_machine.tables.registry import TABLE_FORMATS
from kvservice.structures import node_compression
from tests.harness.inprocess import InProcess

COUNT = 150
LONG = "x" * 70
GROUP = "XADD @ 1 f v; XADD @ 2 f v; XGROUP CREATE @ g 0; XREADGROUP GROUP g c STREAMS @ >"
VALUES = {
    "int": "SET @ 1",
    "embstr": "SET @ v EX 100",
    "raw": f"SET @ {LONG}",
    "appended": "SET @ v; APPEND @ v",
    "paged": f"SETRANGE @ {PAGED_FROM} v",
    "small hash": "HSET @ f v",
    "large hash": f"HSET @ f {LONG}",
    "small expiring hash": "HSETEX @ EX 100 FIELDS 1 f v",
    "large expiring hash": f"HSETEX @ EX 100 FIELDS 1 f {LONG}",
    "small list": "RPUSH @ v",
    "large list": f"RPUSH @ {LONG * 200}",
    "set of numbers": "SADD @ 1",
    "small set": "SADD @ v",
    "large set": f"SADD @ {LONG}",
    "small sorted set": "ZADD @ 1 v",
    "large sorted set": f"ZADD @ 1 {LONG}",
    "document": 'JSON.SET @ $ {"a":[1,{"b":[]}]}',
    "stream": "XADD @ * f v",
    "idempotent stream": "XADD @ IDMP producer id * f v",
    "pending entries": GROUP,
    "claimed entries": f"{GROUP}; XCLAIM @ g d 0 1; XREADGROUP GROUP g c STREAMS @ 0",
    "released entries": f"{GROUP}; XNACK @ g FAIL IDS 1 1; XREADGROUP GROUP g d COUNT 1 CLAIM 0 STREAMS @ >",
    "deleted consumer": f"{GROUP}; XCLAIM @ g d 0 1; XGROUP DELCONSUMER @ g d",
}
"""The commands that create a value at the key @."""

GROWING = {
    "nodes": ("", "; ".join(["XADD s * f v"] * 101)),
    "groups": ("XADD s 1 f v", "XGROUP CREATE s g# 0; XREADGROUP GROUP g# c STREAMS s >"),
    "consumers": ("XGROUP CREATE s g 0 MKSTREAM", "XADD s * f v; XREADGROUP GROUP g c# STREAMS s >"),
    "producers": ("", "XADD s IDMP producer# id * f v"),
    "expiring fields": ("", "HSETEX h EX 1# FIELDS 1 f# v"),
    "index of hashes": (
        "FT.CREATE i SCHEMA n NUMERIC SORTABLE t TAG s TEXT SORTABLE g GEO v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 "
        "DISTANCE_METRIC L2",
        "HSET k# n # t tag# s word# g 1,2 v abcd",
    ),
    "index of documents": ("FT.CREATE i ON JSON SCHEMA $.n AS n NUMERIC $.t AS t TAG", 'JSON.SET k# $ {"n":#,"t":"#"}'),
    "leases": (
        "",
        "REDAN.LEASE.GRANT 9000; REDAN.LEASE.SET $ k# v; REDAN.LOCK l# $ call; REDAN.LEASE.GRANT 9000; "
        "REDAN.LOCK l# $ call#; REDAN.LEASE.KEEP $",
    ),
    "versions of keys": ("", "SET k# v; REDAN.VERSION.GIVE k#"),
}
"""A first command, and those that add item number #. A lone $ is the lease that was granted last."""

TABLES_WITHOUT_DATA = {
    "feature level", "settings of the cluster", "databases", "clocks", "memory of the voters", "shard", "users",
    "last backups", "running import", "indexes", "scripts", "libraries", "who listens to keys",
    "waiting clients", "watched keys", "subscriptions", "retries", "held replies",
}  # fmt: skip
"""These grow with the configuration or with the connected clients, up to a fixed limit."""


def send(node: InProcess, lines: str) -> None:
    lease = b""
    node.context.call = lambda words: node.table.find_any(words[0]).run(node.context, words)  # type: ignore[union-attr]
    for line in lines.split("; "):
        words = [lease if lease and word == b"$" else word for word in line.encode().split()]
        reply = node.context.call(words) if words[0].startswith(b"REDAN.") else node.run(*words)
        assert not isinstance(reply, ErrorReply), (line, reply)
        if words[0] == b"REDAN.LEASE.GRANT":
            lease = b"%d" % reply  # type: ignore[str-format]


def work_for(make: Callable[[int], InProcess]) -> int:
    """Return how many more objects and references a collection visits for twice as much data."""
    make(1)
    works = []
    for count in (COUNT, 2 * COUNT):
        gc.collect()
        old = gc.get_objects()
        known = {*map(id, old), id(old)}
        kept = make(count)
        while free_slice(kept.databases, COUNT):
            pass
        # The cache has a fixed size.
        node_compression.decompressed.cache_clear()
        # That untracks the tuples of plain items. Only a full collection untracks a dict, after it has walked it.
        gc.collect(1)
        new = [each for each in gc.get_objects() if id(each) not in known and each is not known]
        works.append(len(new) + len(gc.get_referents(*new)))
        del kept, new, old, known
    return works[1] - works[0]


def from_snapshot(node: InProcess) -> InProcess:
    loaded, walk = InProcess(), SnapshotWalk(node.databases, tables=node.context.tables.records())
    loader = SnapshotLoader(loaded.databases, loaded.context.request_ids, loaded.context.tables)
    while (chunk := walk.next_slice(500)) is not None:
        loader.load(chunk)
    return loaded


def arrived(lines: str, way: str, count: int) -> InProcess:
    node = InProcess()
    for number in range(count):
        key = "{tag}" + str(number)
        send(node, lines.replace("@", key))
        if way == "restore":
            assert not isinstance(
                node.run(b"RESTORE", key.encode(), 0, node.say(f"DUMP {key}"), b"REPLACE"), ErrorReply
            )  # type: ignore[arg-type]
        elif way == "copy":
            send(node, f"COPY {key} {key}copy; DEL {key}")
        elif way == "change after copy":
            send(node, f"COPY {key} {key}copy")
            if lines.startswith("XADD"):
                send(node, f"XADD {key} * f v; XGROUP CREATE {key} new 0; XREADGROUP GROUP new c STREAMS {key} >")
                send(node, f"XADD {key} IDMP producer other * f v; XACK {key} g 2; XDEL {key} 2")
    return from_snapshot(node) if way == "snapshot" else node


@pytest.mark.parametrize("name", VALUES)
def test_collector_visits_no_value(name):
    ways = ("command", "restore", "copy", "change after copy", "snapshot")
    works = {way: work_for(lambda count, way=way: arrived(VALUES[name], way, count)) for way in ways}
    assert max(works.values()) < COUNT // 2, works


@pytest.mark.parametrize("way", ["command", "snapshot"])
@pytest.mark.parametrize("name", GROWING)
def test_collector_visits_no_item_of_a_growing_value_index_or_table(name, way):
    first, lines = GROWING[name]

    def grown(count: int) -> InProcess:
        node = InProcess()
        if first:
            send(node, first)
        for number in range(count):
            send(node, lines.replace("#", str(number)).replace(" k", " {tag}k"))
        node = from_snapshot(node) if way == "snapshot" else node
        db = node.databases[0]
        for definition in node.context.tables.of(IndexTable).definitions.values():
            updater = Indexes.of(db).updater(definition)
            while not updater.is_scanned:
                Indexes.of(db).scan_some(db)
            while updater.has_work:
                updater.capture_some(db)
                updater.advance()
            assert len(updater.index.current) == count
        return node

    assert work_for(grown) < COUNT // 2


def test_examples_cover_every_class_of_values_with_every_encoding():
    values = [arrived(lines, "command", 1).databases[0].get(b"{tag}0") for lines in VALUES.values()]
    assert {type(value) for value in values} == {*VALUE_TYPES}
    for value in values:
        if hasattr(value, "encoding"):
            # The encodings of a class are numbered from 0, so the one after the last has no name.
            numbers = {each.encoding for each in values if type(each) is type(value)}
            beyond = value.copy()
            beyond.encoding = len(numbers)
            with pytest.raises(IndexError):
                type_of(beyond).encoding(beyond)


def test_examples_cover_every_table_that_grows_with_the_data():
    assert {each.name for each in TABLE_FORMATS.values()} - TABLES_WITHOUT_DATA <= {*GROWING}
