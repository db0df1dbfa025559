"""Planted bugs of those who use the table of keys. They take a slot for one bucket, as most slots are."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from kvservice.keyspace.key_table import SLOT_PLACES, KeyTable, Walk
from kvservice.state_machine import snapshot
from kvservice.state_machine.snapshot import SnapshotWalk


@contextmanager
def snapshots_miss_a_bucket() -> Iterator[None]:
    """The walk drops a bucket that begins within a slot."""

    class Skipping:
        def __init__(self, table: KeyTable) -> None:
            self._walk = Walk(table)

        def __getattr__(self, name: str) -> object:
            return getattr(self._walk, name)

        def take_next(self, keys: int) -> tuple[int, int]:
            first, end = self._walk.take_next(keys)
            return end if first % SLOT_PLACES else first, end

    with patch.object(snapshot, "Walk", Skipping):
        yield


@contextmanager
def snapshots_save_one_bucket_of_a_changing_slot() -> Iterator[None]:
    """Only the first write to a slot saves the keys around it."""
    save_before = SnapshotWalk.save_before

    def save_once(walk: SnapshotWalk, slot: int, key: bytes) -> None:
        if slot not in (saved := vars(walk).setdefault("planted_slots", set())):
            saved.add(slot)
            save_before(walk, slot, key)

    with patch.object(SnapshotWalk, "save_before", save_once):
        yield
