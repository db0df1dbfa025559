"""The work of a garbage collection does not grow with the number of keys, on any version of Python."""

from __future__ import annotations

import gc
import weakref

import pytest

from kvservice.state_machine.snapshot import SnapshotLoader, SnapshotWalk
from kvservice.state_machine.tables.registry import StateTables
from kvservice.state_machine.tables.request_ids import RequestIdTable
from kvservice.structures.untracked import untracked
from tests.harness.inprocess import InProcess

KEYS = 6000


def keys_that_the_collector_visits(root: object) -> int:
    """Count the references to keys that tracked objects hold, among the objects that ``root`` leads to."""
    count, seen, waiting = 0, set(), [root]
    while waiting:
        holder = waiting.pop()
        for item in gc.get_referents(holder):
            if type(item) is bytes:
                count += gc.is_tracked(holder) and b"key:" in item
            elif id(item) not in seen and not callable(item):
                seen.add(id(item))
                waiting.append(item)
    return count


def test_garbage_collector_does_not_visit_keys_in_untracked_container():
    assert keys_that_the_collector_visits([[b"key:1", b"key:2"], untracked([b"key:3"])]) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        "SET key:{} value",
        "SET key:{} value EX 100",
        "SET {{one}}key:{} value",
        "HSET key:{} field value",
        "HSETEX key:{} EX 100 FIELDS 1 field value",
    ],
)
def test_garbage_collector_visits_few_keys_of_database_or_snapshot(ours: InProcess, command):
    for number in range(KEYS):
        ours.say(command.format(number))
    db = ours.databases[0]
    assert db.key_count == KEYS
    while db.in_order(KEYS) is None:
        pass
    assert keys_that_the_collector_visits(db) < KEYS // 50
    walk, loaded = SnapshotWalk(ours.databases), InProcess()
    for key in db.table:
        walk.save_before(db.table.slot_of(key), key)
    assert keys_that_the_collector_visits(walk) < KEYS // 50
    loader = SnapshotLoader(loaded.databases, RequestIdTable(), StateTables())
    while (chunk := walk.next_slice(500)) is not None:
        loader.load(chunk)
    assert loaded.databases[0].key_count == KEYS
    assert keys_that_the_collector_visits(loaded.databases[0]) < KEYS // 50


def test_container_hidden_from_garbage_collector_still_frees_its_items():
    items = untracked({"key": set()})
    item = weakref.ref(items["key"])
    del items
    assert item() is None
