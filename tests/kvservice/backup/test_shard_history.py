"""Tests of which shards a point-in-time restore needs, and whether a shard restored alone fits the others."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvservice.backup.adopting import disagreeing
from kvservice.backup.archive import Archive
from kvservice.backup.catalog import LogFile, Snapshot
from kvservice.backup.shard_archive import History, Period, ShardArchives
from kvservice.backup.store import DirectoryStore
from kvservice.keyspace.slots import SLOTS
from kvservice.state_machine.shard_plan import Plan, Shard, ShardState
from redan.backup.v1.backup_pb2 import SlotRange

ONE = (1, "one")


def plan(goal_version: int, state: ShardState | None) -> Plan:
    shards = [Shard(0, "home", (), ShardState.ACTIVE), *([Shard(*ONE, (), state)] if state else [])]
    return Plan(goal_version, tuple(shards), bytes(SLOTS), goal_version, is_done=True)


def needed(history: History) -> list[int]:
    return [time for time in range(5, 100, 10) if history.needed_at(time) == [ONE]]


def test_point_in_time_restore_needs_backup_of_shard_only_for_times_when_shard_existed() -> None:
    history = History(10)
    history.note(plan(1, ShardState.REGISTERED), 20, 21)
    history.note(plan(2, ShardState.ACTIVE), 40, 41)
    history.note(plan(3, ShardState.LEAVING), 50, 51)
    assert history.current == [ONE]
    history.note(plan(3, ShardState.RETIRED), 60, 66)
    history.note(plan(3, ShardState.RETIRED), 80, 81)
    assert (needed(history), history.current, history.known_ms) == ([25, 35, 45, 55, 65], [], 80)


def test_restore_needs_backup_of_shard_that_was_added_and_removed_between_two_backups() -> None:
    history = History(10)
    history.note(plan(1, None), 20, 21)
    history.note(plan(3, ShardState.RETIRED), 40, 41)
    assert needed(history) == [25, 35]


@pytest.mark.parametrize(("ahead_ms", "is_unfinished"), [(500, False), (3_600_000, True)])
def test_backup_is_unfinished_if_log_of_one_shard_goes_far_beyond_that_of_another(
    tmp_path: Path, ahead_ms: int, is_unfinished: bool
) -> None:
    archives = ShardArchives(Archive(DirectoryStore(tmp_path)))
    archives.history = History(2000 + ahead_ms, periods=[Period(*ONE, 0)])
    for archive, end_ms in ((archives.root, 2000 + ahead_ms), (archives.of(ONE), 2000)):
        archive.catalog.snapshots.append(Snapshot(5, 1, 1000, 0, 0, ""))
        archive.catalog.log.append(LogFile(6, 9, end_ms, "", 0))
    assert (archives.latest_ms(), archives.is_unfinished) == (1999, is_unfinished)


@pytest.mark.parametrize(
    ("new", "other", "agree"),
    [
        ("owned 5", "given 5", True),
        ("given 5", "owned 5", True),
        ("outbox 6", "owned 6", True),
        ("outbox 6", "given 5", True),
        ("given 5", "outbox 6", True),
        ("owned 5", "owned 6", False),  # it has missed that it gave the slot away
        ("given 5", "given 6", False),  # it has missed that it took the slot
        ("owned 5", "given 7", False),  # it has missed both
        ("owned 5", "outbox 7", False),
        ("outbox 6", "given 7", False),
    ],
)
def test_restored_shards_are_consistent_only_if_each_slot_is_owned_by_shard_with_highest_epoch(
    new: str, other: str, agree: bool
) -> None:
    def slots(text: str) -> list[SlotRange]:
        state, epoch = text.split()
        return [SlotRange(first=7, last=7, epoch=int(epoch), owned=state == "owned", in_outbox=state == "outbox")]

    rest = [SlotRange(first=first, last=last, epoch=1, owned=True) for first, last in ((0, 6), (8, SLOTS - 1))]
    wrong = disagreeing([rest, slots(new), slots(other)])
    assert (wrong.count(1), wrong[7]) == (not agree, not agree)
