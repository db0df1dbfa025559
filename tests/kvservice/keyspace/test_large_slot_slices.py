"""Work on a slot with very many keys is done in slices, and still shows the keys of one moment."""

from __future__ import annotations

from itertools import pairwise
from random import Random
from sys import getrefcount

import pytest

from kvservice.commands.generic.many_keys import ManyKeys
from kvservice.commands.generic.scan import Listing
from kvservice.keyspace.expiry_times import NEVER_MS, ExpiryTimes
from kvservice.keyspace.lazy_free import free_slice
from kvservice.keyspace.slots import slot_of
from kvservice.keyspace.value_types import content_of
from kvservice.state_machine import snapshot
from kvservice.state_machine.snapshot import SnapshotLoader, SnapshotWalk
from tests.harness.inprocess import InProcess

KEYS = 9000
SLICE = 100
SLOT = slot_of(b"{t}")
CREATE = ("SET {} v", "SET {} v EX 1000", "HSET {} f v", "XADD {} * f v")
CHANGE = (
    *CREATE, "DEL {}", "APPEND {} more", "HSET {} g w", "EXPIRE {} 500", "PERSIST {}", "RENAME {} {{t}}new", "MOVE {} 1"
)  # fmt: skip


def name(number: int) -> str:
    return f"{{t}}{number}"


@pytest.fixture
def node() -> InProcess:
    node = InProcess()
    for number in range(KEYS):
        node.say(CREATE[number % len(CREATE)].format(name(number)))
    for line in ("SET other v", "SELECT 1", "SET {t}1 small", "SELECT 0"):
        node.say(line)
    return node


def content(node: InProcess) -> list[dict[bytes, object]]:
    return [{key: (content_of(value), db.expiry_of(key)) for key, value in db.items()} for db in node.databases]


def disturb(node: InProcess, rng: Random, step: int, event: str) -> None:
    """Change some keys, and early in the work the whole slot."""
    for _ in range(20):
        node.say(rng.choice(CHANGE).format(name(rng.randrange(KEYS + 1000))))
    if step != 5:
        return
    if event == "shrink":
        node.databases[0].shrink_slot(SLOT, lambda _table: True)
    elif event == "refill":
        for line in ("DEL {}", "SET {} new"):
            for number in range(KEYS):
                node.say(line.format(name(number)))
    else:
        node.say(event)
        while free_slice(node.databases, 1000):
            pass


EVENTS = pytest.mark.parametrize("event", ["DBSIZE", "FLUSHALL", "SWAPDB 0 1", "shrink", "refill"])


@EVENTS
def test_snapshot_copies_a_large_slot_in_small_parts_and_shows_its_start(node, event, monkeypatch):
    sizes, copied = [], snapshot.SnapshotSlot
    monkeypatch.setattr(snapshot, "SnapshotSlot", lambda *args: sizes.append(len(args[2])) or copied(*args))
    expected, rng, walk, loaded = content(node), Random(1), SnapshotWalk(node.databases), InProcess()
    for db in node.databases:
        db.saver = walk
    loader = SnapshotLoader(loaded.databases, loaded.context.request_ids, loaded.context.tables)
    for step in range(KEYS):
        disturb(node, rng, step, event)
        if loader.load(walk.next_slice(SLICE)):
            break
    assert content(loaded) == expected
    assert max(sizes) < 2 * SLICE


@EVENTS
def test_keys_reads_a_large_slot_in_small_parts_and_shows_its_start(node, event):
    expected, rng, listing = sorted(content(node)[0]), Random(1), Listing(node.context, b"*")
    for db in node.databases:
        db.saver = listing
    node.say("DEL {t}1")
    assert len(listing.reply()) < SLICE
    steps = 0
    while not listing.step(SLICE):
        disturb(node, rng, steps, event)
        steps += 1
    assert sorted(listing.reply()) == expected
    assert steps > KEYS // SLICE // 2


def test_read_of_many_keys_keeps_only_the_keys_that_change(node):
    untouched = node.databases[0].get(b"{t}2")
    references = getrefcount(untouched)
    reading = node.databases[0].saver = ManyKeys(node.context, [b"EXISTS", b"{t}0", b"{t}1", b"{t}2", b"{t}new"])
    for line in ("DEL {t}0", "PEXPIREAT {t}1 1", "SET {t}new v"):
        node.say(line)
    assert getrefcount(untouched) == references
    assert reading.step(SLICE)
    assert reading.reply() == 3


def test_flush_releases_the_keys_of_a_large_slot_in_slices(node):
    keys = [*node.databases[0].values[SLOT]]
    references = [sum(map(getrefcount, keys))]
    node.say("FLUSHALL")
    references.append(sum(map(getrefcount, keys)))
    while free_slice(node.databases, SLICE):
        references.append(sum(map(getrefcount, keys)))
    released = [before - after for before, after in pairwise(references)]
    assert sum(released) > 2 * KEYS
    assert max(released) < KEYS // 2


def test_flush_frees_many_expiry_times_in_slices(node):
    db = node.databases[0]
    sizes = [len(db.expiry_times(SLOT))]
    node.say("FLUSHALL")
    while free_slice([db], SLICE):
        tables = db.retired[0][1]
        sizes.append(len(tables[SLOT] or ()) if len(tables) > SLOT else 0)
        del tables
    assert sizes[-1] == 0
    assert max(before - after for before, after in pairwise(sizes)) <= SLICE


def test_expiry_times_of_a_very_large_slot_find_the_same_keys_as_a_search():
    rng, table, model = Random(1), ExpiryTimes(), {}
    for now_ms in range(0, 6000, 100):
        for _ in range(1000):
            key = b"%d" % rng.randrange(40_000)
            table[key] = model[key] = now_ms + rng.randrange(50_000)
        table = table.copy() if now_ms % 1000 == 0 else table
        due = sorted(key for key, time_ms in model.items() if time_ms <= now_ms)
        assert (sorted(table.due(now_ms, len(model))), table.count_due(now_ms)) == (due, len(due))
        for key in due:
            assert table.pop(key) == model.pop(key)
        assert table.earliest_ms() == min(model.values(), default=NEVER_MS)
