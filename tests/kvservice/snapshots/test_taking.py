"""When snapshots are taken, what is kept and purged, and what a failing disk leaves behind."""

from __future__ import annotations

import asyncio
import random
from errno import EIO, ENOSPC
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from kvservice.dispatch.execution.runner import Runner
from kvservice.errors import RequestError
from kvservice.node.commands.registry import TABLE
from kvservice.observability.stats import Stats
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.settings.config import Config
from kvservice.snapshots import taking
from kvservice.snapshots.replay import free_keys, load_snapshot
from kvservice.snapshots.taking import SLICE_SECONDS, Snapshots
from kvservice.state_machine.machine import Machine
from persistence.errors import Damaged
from persistence.snapshot import list_snapshots
from persistence.wal import Wal, WalOptions
from replication.core.messages import Entry, EntryKind
from replication.storage import Storage
from tests.harness.async_waiting import until
from tests.harness.disk import FaultyDisk
from tests.harness.waiting import TIMEOUT_S

DATA = Path("/data")
SNAPSHOTS = DATA / "snapshots"
WAIT_SECONDS = TIMEOUT_S


class FakeNode:
    """A machine, its log and its snapshots on a disk in memory."""

    def __init__(self, **settings: Any) -> None:
        self.disk = FaultyDisk()
        self.disk.make_dirs(SNAPSHOTS)
        self.config = Config(**settings)
        self.machine = Machine(TABLE, 16, random.Random)
        self.runner = Runner(self.machine, Stats(self.config), Mock(), Mock(), Mock(), lambda _seconds, _act: None)
        self.runner.long_entries.first_slice_ns = self.runner.turn.budget_ns = 1 << 60
        self.runner.subscribe(Mock(), self.runner.replay)
        self.wal, _ = Wal.open(DATA / "wal", self.disk, WalOptions(segment_bytes=64 * 1024), salt=b"saltsalt")
        self.storage = Storage(self.wal)
        self.loop = asyncio.get_running_loop()
        self.driver = Mock(keeps_log=False, base_index=0, has_newer_snapshot=False)
        self.driver.purge = lambda index, _room_bytes: self.storage.purge(index)
        self.snapshots = self.new_snapshots()

    def new_snapshots(self) -> Snapshots:
        return Snapshots(
            SNAPSHOTS,
            self.disk,
            self.config,
            self.machine,
            self.driver,
            self.wal.stats,
            self.loop,
            lambda _path, _reason: None,
            lambda _event, _milliseconds: None,
        )

    def write(self, *lines: str) -> None:
        """Put one entry into the log and apply it."""
        self._append(EntryKind.COMMANDS, encode_commands([line.encode().split() for line in lines]))

    def move_time(self) -> None:
        """Put an entry without a write into the log and apply it, as a start and a read of an expired key do."""
        self._append(EntryKind.NOOP, b"")

    def _append(self, kind: EntryKind, payload: bytes) -> None:
        entry = Entry(1, self.machine.index + 1, kind, 1000 + self.machine.index, payload)
        self.storage.append(None, [entry], 0, entry.index)
        self.wal.write_queued()
        self.runner.apply(entry, None)

    def is_saving(self) -> bool:
        """Whether a snapshot is being written now."""
        return self.snapshots.in_progress

    async def saved(self) -> Reply:
        """Take a snapshot and return its reply."""
        replies: list[Reply] = []
        self.snapshots.save().then(replies.append)
        await until(lambda: bool(replies))
        return replies[0]

    async def loaded(self) -> Machine:
        """Return a machine with the newest snapshot in it."""
        machine = Machine(TABLE, 16, random.Random)
        await load_snapshot(SNAPSHOTS, self.disk, machine, self.wal.first_index)
        return machine

    @property
    def indexes(self) -> list[int]:
        """Indexes of the snapshots on disk, the newest first."""
        return [file.last_index for file in list_snapshots(SNAPSHOTS, self.disk)]


def content(machine: Machine) -> list[dict[bytes, object]]:
    # Later commands change a bytearray in place.
    return [
        {key: bytearray(value) if isinstance(value, bytearray) else value for key, value in database.items()}
        for database in machine.databases
    ]


@pytest.mark.slow
async def test_snapshot_captures_state_at_its_start_despite_concurrent_writes() -> None:
    node = FakeNode()
    for number in range(3000):
        node.write(f"SET k{number} {number}", f"SETBIT b{number % 50} {number} 1")
    before = content(node.machine)
    pending = node.snapshots.save()
    replies: list[Reply] = []
    pending.then(replies.append)
    for number in range(1500):
        node.write(f"SET k{number} changed", f"DEL k{number + 1}", f"SETBIT b{number % 50} {number} 0")
        if number % 100 == 0:
            await asyncio.sleep(0)
    node.write("SWAPDB 0 1", "FLUSHALL")
    await until(lambda: bool(replies))
    assert replies == [OK]
    loaded = await node.loaded()
    assert content(loaded) == before
    assert (loaded.index, loaded.clock.stamp_ms) == (3000, 1000 + 2999)


async def test_two_snapshots_are_kept_and_log_is_purged_up_to_the_older() -> None:
    node = FakeNode()
    for number in range(1, 6):
        for _ in range(20):
            node.write(f"SET k{number} {'v' * 8000}")
        assert await node.saved() == OK
    assert node.indexes == [100, 80]
    assert node.snapshots.taken == 5
    assert 1 < node.wal.first_index <= 81
    assert [entry.index for entry in node.storage.entries(81, 100)] == list(range(81, 101))


async def test_first_snapshot_does_not_purge_log() -> None:
    node = FakeNode()
    for _ in range(40):
        node.write(f"SET k {'v' * 8000}")
    assert await node.saved() == OK
    assert node.wal.first_index == 1


async def test_corrupt_newest_snapshot_falls_back_to_previous_one() -> None:
    node = FakeNode()
    for number in range(3):
        node.write(f"SET k{number} v")
        await node.saved()
    newest = list_snapshots(SNAPSHOTS, node.disk)[0].path
    node.disk.flip(newest, len(node.disk.content(newest)) - 10)
    loaded = await node.loaded()
    assert loaded.index == 2
    assert loaded.databases[0].key_count == 2


async def test_recovery_fails_if_all_snapshots_are_corrupt_and_log_is_purged() -> None:
    node = FakeNode()
    for _ in range(3):
        for _ in range(20):
            node.write(f"SET k {'v' * 8000}")
        await node.saved()
    assert node.wal.first_index > 1
    for file in list_snapshots(SNAPSHOTS, node.disk):
        node.disk.flip(file.path, len(node.disk.content(file.path)) - 10)
    with pytest.raises(Damaged):
        await node.loaded()


async def snapshots_during_load(node: FakeNode, keys: range) -> int:
    before = node.snapshots.taken
    for number in keys:
        node.write(f"SET k{number} {'v' * 50_000}")
        node.snapshots.start_if_due()
        await until(lambda: not node.snapshots.in_progress)
    return node.snapshots.taken - before


@pytest.mark.parametrize(
    ("settings", "has_spare_space", "counts"),
    [({}, True, range(1, 3)), ({}, False, [10]), ({"snapshot_every_bytes": 200_000}, True, [10])],
)
async def test_snapshot_interval_grows_with_the_data_by_default_if_the_disk_has_space(
    monkeypatch: pytest.MonkeyPatch, settings: dict[str, int], has_spare_space: bool, counts: range
) -> None:
    monkeypatch.setattr(taking, "AUTO_BYTES_MIN", 200_000)
    node = FakeNode(**settings)
    node.snapshots.has_spare_space = has_spare_space
    assert await snapshots_during_load(node, range(8)) == 2
    await snapshots_during_load(node, range(8, 40))
    assert await snapshots_during_load(node, range(40, 80)) in counts
    node.write("FLUSHALL")
    assert await snapshots_during_load(node, range(4)) >= 1


async def test_snapshot_starts_when_log_has_grown_by_configured_number_of_bytes() -> None:
    node = FakeNode(snapshot_every_bytes=10_000, snapshot_every_seconds=0)
    node.write("SET k v")
    node.snapshots.start_if_due()
    assert not node.is_saving()
    node.write(f"SET k {'v' * 10_000}")
    node.snapshots.start_if_due()
    assert node.is_saving()
    assert node.snapshots.current_seconds >= 0
    await until(lambda: not node.snapshots.in_progress)
    assert node.indexes == [2]
    assert node.snapshots.changes_since_last == 0
    node.snapshots.start_if_due()
    assert not node.is_saving()


async def test_periodic_snapshot_starts_only_if_data_changed(monkeypatch: pytest.MonkeyPatch) -> None:
    node = FakeNode(snapshot_every_bytes=0, snapshot_every_seconds=60)
    started_s = node.loop.time()
    now_s = [started_s]
    monkeypatch.setattr(node.snapshots, "_loop", Clock(node.loop, now_s))
    now_s[0] = started_s + 100
    node.snapshots.start_if_due()
    assert not node.is_saving(), "nothing has changed"
    node.move_time()
    node.snapshots.start_if_due()
    assert not node.is_saving(), "an entry without a write changes no key"
    node.write("SET k v")
    now_s[0] = started_s + 59
    node.snapshots.start_if_due()
    assert not node.is_saving()
    now_s[0] = started_s + 61
    node.snapshots.start_if_due()
    assert node.is_saving()
    await until(lambda: not node.snapshots.in_progress)
    assert node.indexes == [2]


async def test_noop_entries_do_not_count_as_changes_or_cause_snapshot_at_shutdown() -> None:
    node = FakeNode()
    node.move_time()
    assert node.snapshots.changes_since_last == 0
    await node.snapshots.save_before_stop(WAIT_SECONDS)
    assert node.indexes == []
    node.write("SET k v")
    node.move_time()
    node.snapshots.save()
    node.write("SET k w")
    await until(lambda: not node.snapshots.in_progress)
    assert node.indexes == [3]
    assert node.snapshots.changes_since_last == 1, "written while the snapshot was taken"
    node.write("MSET a 1 b 2")
    assert (node.snapshots.changes_since_last, node.snapshots.key_changes_since_last) == (2, 3)


async def test_log_growth_from_noop_entries_triggers_snapshot() -> None:
    node = FakeNode(snapshot_every_bytes=10_000, snapshot_every_seconds=0)
    for _ in range(1000):
        node.move_time()
    node.snapshots.start_if_due()
    assert node.is_saving()
    await until(lambda: not node.snapshots.in_progress)
    assert node.indexes == [1000]


async def test_time_that_snapshot_blocks_event_loop_is_reported_to_latency_monitor() -> None:
    node = FakeNode()
    for number in range(3000):
        node.write(f"SET k{number} {number}")
    noted: list[tuple[str, float]] = []
    node.snapshots.note = lambda event, milliseconds: noted.append((event, milliseconds))
    assert node.snapshots.slice_seconds_max == 0
    assert await node.saved() == OK
    assert {event for event, _ in noted} == {"snapshot"}
    assert node.snapshots.slice_seconds_max * 1000 == max(milliseconds for _, milliseconds in noted) > 0


class Clock:
    """The event loop with a clock that a test sets."""

    def __init__(self, loop: asyncio.AbstractEventLoop, now_s: list[float]) -> None:
        self._now_s = now_s
        self.call_soon = loop.call_soon
        self.call_later = loop.call_later
        self.call_soon_threadsafe = loop.call_soon_threadsafe

    def time(self) -> float:
        """What the test set."""
        return self._now_s[0]


async def test_zero_snapshot_thresholds_disable_automatic_snapshots() -> None:
    node = FakeNode(snapshot_every_bytes=0, snapshot_every_seconds=0)
    node.write(f"SET k {'v' * 100_000}")
    node.snapshots.start_if_due()
    assert not node.is_saving()


async def test_second_save_during_snapshot_is_rejected_with_redis_error() -> None:
    node = FakeNode()
    node.write("SET k v")
    first = node.snapshots.save()
    with pytest.raises(RequestError, match="Background save already in progress"):
        node.snapshots.save()
    await until(lambda: first.is_resolved)


async def test_snapshot_from_leader_is_not_superseded_by_local_snapshot_that_started_earlier() -> None:
    node = FakeNode()
    node.write("SET k v")
    pending = node.snapshots.save()
    node.snapshots.last_index = 100
    await until(lambda: pending.is_resolved)
    assert node.indexes == [1]
    assert (node.snapshots.taken_index, node.snapshots.last_index) == (1, 100)


async def test_shutdown_writes_at_most_one_snapshot() -> None:
    node = FakeNode()
    node.write("SET k v")
    node.snapshots.save()
    node.write("SET k w")
    await node.snapshots.save_before_stop(WAIT_SECONDS)
    assert node.indexes == [1]
    await node.snapshots.save_before_stop(WAIT_SECONDS)
    assert node.indexes == [2, 1]
    await node.snapshots.save_before_stop(WAIT_SECONDS)
    assert node.snapshots.taken == 2, "nothing has changed since"


async def test_shutdown_aborts_snapshot_that_takes_too_long(monkeypatch) -> None:
    monkeypatch.setattr(Snapshots, "_is_finished_by_slice", lambda *_: False)
    node, replies = FakeNode(), []
    node.write("SET k v")
    node.snapshots.save().then(replies.append)
    await until(lambda: node.disk.listdir(SNAPSHOTS))
    await node.snapshots.save_before_stop(0)
    assert b"shutting down" in replies[0].text
    await until(lambda: not node.disk.listdir(SNAPSHOTS))


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_low_disk_space_deletes_older_snapshot_only_if_newer_is_intact(is_damaged: bool) -> None:
    node, reported = FakeNode(), []
    node.snapshots.on_damaged = lambda path, _reason: reported.append(path)
    for _ in range(2):
        for _ in range(20):
            node.write(f"SET k {'v' * 8000}")
        await node.saved()
    newest = list_snapshots(SNAPSHOTS, node.disk)[0].path
    if is_damaged:
        node.disk.flip(newest, len(node.disk.content(newest)) - 10)
    node.snapshots.keeps_one = True
    await node.snapshots.trim()
    # The report is a callback. On Python 3.14, awaiting a thread that has already finished runs no callbacks.
    await asyncio.sleep(0)
    assert (node.indexes, reported) == (([40, 20], [newest]) if is_damaged else ([40], []))
    assert (node.wal.first_index <= 21) == is_damaged
    assert (await node.loaded()).index == node.indexes[-1]


@pytest.mark.parametrize(("call", "errno"), [("pwrite", ENOSPC), ("fsync", EIO), ("rename", EIO), ("create", ENOSPC)])
async def test_snapshot_disk_error_is_reported_and_leaves_no_file(call: str, errno: int) -> None:
    node = FakeNode()
    node.write("SET k v")
    files = set(node.disk.files())
    node.disk.fail(call, 1, errno)
    reply = await node.saved()
    assert isinstance(reply, ErrorReply)
    assert reply.text.startswith(b"ERR snapshot failed: ")
    assert (node.snapshots.last_ok, node.snapshots.in_progress, node.machine.snapshot) == (False, False, None)
    assert set(node.disk.files()) == files
    node.write("SET k w")
    assert await node.saved() == OK
    assert node.snapshots.taken == 1
    assert node.indexes == [2]


async def test_exception_during_snapshot_fails_it_and_next_snapshot_succeeds(monkeypatch) -> None:
    node = FakeNode()
    node.write("SET k v")
    with monkeypatch.context() as patch:
        patch.setattr("kvservice.state_machine.snapshot.SnapshotWalk.next_slice", lambda *_arguments: 1 / 0)
        assert b"ZeroDivisionError" in (await node.saved()).text
    assert await node.saved() == OK


async def test_failure_to_delete_old_snapshot_does_not_fail_new_snapshot() -> None:
    node = FakeNode()
    for number in range(2):
        node.write(f"SET k {number}")
        await node.saved()
    node.write("SET k 3")
    node.disk.fail("unlink", 1, EIO)
    assert await node.saved() == OK
    assert node.indexes == [3, 2, 1]
    node.write("SET k 4")
    assert await node.saved() == OK
    assert node.indexes == [4, 3]


async def test_no_snapshot_is_taken_while_received_snapshot_is_being_loaded() -> None:
    node = FakeNode(snapshot_every_bytes=1)
    node.write("SET a 1")
    node.snapshots.is_suspended = True
    await free_keys(node.machine)
    node.snapshots.start_if_due()
    await node.snapshots.save_before_stop(WAIT_SECONDS)
    with pytest.raises(RequestError, match="is being loaded"):
        node.snapshots.save()
    assert node.indexes == []
    assert content(node.machine) == [{}] * 16
    assert not any(database.retired for database in node.machine.databases), "their memory is free"


async def test_old_keyspace_is_freed_only_after_long_running_reads_finish() -> None:
    node = FakeNode()
    node.write("SET a 1")
    reader = node.machine.begin_digest()
    node.machine.add_reader(reader)
    freeing = asyncio.create_task(free_keys(node.machine))
    await asyncio.sleep(0)
    assert content(node.machine)[0] == {b"a": 1}
    node.machine.remove_reader(reader)
    await asyncio.wait_for(freeing, WAIT_SECONDS)
    assert content(node.machine)[0] == {}


async def test_running_snapshot_gets_longer_time_slices_as_log_grows() -> None:
    node, slices = FakeNode(snapshot_every_bytes=40_000), []
    for _ in range(2):
        pending = node.snapshots.save()
        for _ in range(3):
            slices.append(node.snapshots.slice_seconds() / SLICE_SECONDS)
            node.write(f"SET k {'v' * 10_000}")
        await until(lambda pending=pending: pending.is_resolved)
    assert slices == [1, 2, 4] * 2


@pytest.mark.parametrize("method", ["save_now", "save_before_stop"])
async def test_snapshot_requested_during_long_write_starts_before_the_next_long_write(method: str) -> None:
    node = FakeNode()
    node.write("SET k v")
    node.machine.set_paused(True)
    snapshots = node.snapshots
    saving = asyncio.create_task(
        snapshots.save_now() if method == "save_now" else snapshots.save_before_stop(TIMEOUT_S)
    )
    await asyncio.sleep(0)
    assert not node.is_saving()
    node.machine.set_paused(False)
    node.machine.run_postponed()
    node.machine.set_paused(True)
    assert node.is_saving()
    await saving
    assert node.indexes == [1]


async def test_shutdown_snapshot_that_timed_out_during_long_write_does_not_start_later() -> None:
    node = FakeNode()
    node.machine.set_paused(True)
    await node.snapshots.save_before_stop(0)
    node.machine.set_paused(False)
    node.machine.run_postponed()
    assert not node.is_saving()


async def snapshot_follows_write(node: FakeNode, seconds: int, value_bytes: int = 1) -> bool:
    """Apply a write that seems to have run for so long; return whether that led to a snapshot."""
    node.write(f"SET k {'v' * value_bytes}")
    node.machine.write_ns += seconds * 10**9
    node.snapshots.start_if_due()
    has_started = node.is_saving()
    await until(lambda: not node.is_saving())
    return has_started


async def test_snapshot_starts_whenever_writes_have_run_for_too_long() -> None:
    node = FakeNode()
    assert [await snapshot_follows_write(node, 20) for _ in range(4)] == [False, True, False, True]


async def test_one_snapshot_is_taken_when_a_peer_wants_one() -> None:
    node = FakeNode()
    node.snapshots.is_wanted_by_peer = True
    assert [await snapshot_follows_write(node, 0) for _ in range(2)] == [True, False]


async def test_larger_dataset_allows_writes_to_run_longer_between_snapshots() -> None:
    node = FakeNode()
    node.write(*(f"SETRANGE k{number} {8 << 20} v" for number in range(16)))
    assert [await snapshot_follows_write(node, 36) for _ in range(2)] == [False, True]


async def test_slow_writes_cause_no_snapshot_if_snapshot_every_bytes_is_zero() -> None:
    assert not await snapshot_follows_write(FakeNode(snapshot_every_bytes=0), 1000)


async def test_snapshots_caused_by_slow_writes_replace_no_regular_snapshot_and_purge_no_log() -> None:
    slow, fast = (FakeNode(snapshot_every_bytes=400_000) for _ in range(2))
    for _ in range(20):
        assert await snapshot_follows_write(slow, 60, 70_000)
        await snapshot_follows_write(fast, 0, 70_000)
        await slow.snapshots.trim()
        assert slow.wal.first_index == fast.wal.first_index
    assert slow.wal.first_index > 1
    assert (slow.indexes, fast.indexes) == ([20, 18, 12], [18, 12])

    slow.snapshots = slow.new_snapshots()
    slow.snapshots.loaded(20)
    await slow.snapshots.trim()
    assert await snapshot_follows_write(slow, 60)
    assert (slow.indexes, slow.wal.first_index) == ([21, 18, 12], fast.wal.first_index), "also after a restart"


async def test_no_snapshot_starts_while_one_from_the_leader_waits_to_be_loaded() -> None:
    node = FakeNode(snapshot_every_bytes=1)
    node.driver.has_newer_snapshot = True
    assert not await snapshot_follows_write(node, 60)


async def test_snapshot_caused_by_slow_writes_purges_log_if_disk_is_nearly_full() -> None:
    node = FakeNode()
    node.snapshots.keeps_one = True
    for _ in range(4):
        assert await snapshot_follows_write(node, 60, 70_000)
    assert node.wal.first_index >= 3
    assert node.indexes == [4]

    node.snapshots.keeps_one, node.driver.base_index = False, 3
    for _ in range(2):
        assert await snapshot_follows_write(node, 60)
    assert node.indexes == [6, 4], "with room again, a second snapshot stays in case the newest is damaged"
