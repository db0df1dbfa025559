"""DEBUG RELOAD replaces the data by a copy from disk and loses nothing. If the copy differs, nothing changes."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Coroutine
from errno import EIO
from typing import Any

import pytest

from kvservice.errors import RequestError
from kvservice.keyspace.key_table import PLACES
from kvservice.keyspace.lazy_free import free_slice
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.snapshots import reload
from kvservice.snapshots.reload import Reload
from kvservice.state_machine.machine import Machine
from persistence.snapshot import list_snapshots
from replication.core.messages import Entry, EntryKind
from tests.harness.async_waiting import until
from tests.kvservice.snapshots.test_taking import SNAPSHOTS, FakeNode, content


class ReloadNode(FakeNode):
    """A machine with snapshots that can be reloaded."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.mirrors: list[Machine] = []
        self.tasks: list[asyncio.Task[None]] = []
        self.before_load: Callable[[], object] = lambda: None
        """Called when the file is written and before it is loaded."""
        self.reload = Reload(SNAPSHOTS, self.disk, self.runner, self.snapshots, self._new_machine, self._spawn)

    def _new_machine(self) -> Machine:
        self.mirrors.append(Machine(TABLE, 16, random.Random))
        return self.mirrors[-1]

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        self.before_load()
        self.tasks.append(self.loop.create_task(work))

    def begin(self) -> list[Reply]:
        """Begin a reload; return where its reply will be."""
        replies: list[Reply] = []
        self.reload.start().then(replies.append)
        return replies


@pytest.mark.slow
async def test_debug_reload_loads_keys_from_disk_and_keeps_concurrent_writes() -> None:
    node = ReloadNode()
    for number in range(1500):
        node.write(f"SET k{number} {number}", f"SETBIT b{number % 50} {number} 1", f"SET d{number} x PX 9000000")
    old = node.machine.databases[0].table
    replies = node.begin()
    written = 0
    while not replies:
        node.write(f"SET k{written} changed", f"APPEND b{written % 50} x", f"DEL d{written}", "INCR n")
        if written == 7:
            node.write("SWAPDB 0 3", "FLUSHDB", "SET fresh 1")
        node.move_time()
        written += 1
        await asyncio.sleep(0)
    assert replies == [OK]
    assert written > 8
    node.write("SET after 1")
    assert node.machine.databases[0].get(b"n") is not None
    assert node.machine.databases[3].key_count
    assert node.machine.databases[3].table is not old
    # A machine that only ever replayed the log has the same.
    other = Machine(TABLE, 16, random.Random)
    for entry in node.storage.entries(1, node.machine.index):
        other.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        other.replay(entry.payload)
        other.end_entry()
    assert content(node.machine) == content(other)
    assert node.machine.is_equal(other)
    assert node.machine.has_same_keys(other, 0, PLACES)
    while free_slice(node.machine.databases, 1000):
        pass


async def test_debug_reload_ignores_expired_keys_when_comparing() -> None:
    node = ReloadNode()
    node.write("SET gone 1 PX 1", "SET stays 1")
    for _ in range(5):
        node.move_time()
    replies = node.begin()
    node.machine.databases[0].remove(b"gone")
    await until(lambda: bool(replies))
    assert replies == [OK]
    assert dict(node.machine.databases[0].items()) == {b"stays": 1}


@pytest.mark.parametrize(
    "damage",
    [
        lambda table: table.put(b"{t}k", b"other"),
        lambda table: table.put(b"{t}k", bytearray(b"text")),
        lambda table: table.put(b"{t}new", b"1"),
        lambda table: table.put(b"new", b"1"),
        lambda table: table.remove(b"{t}k"),
        lambda table: table.set_time(b"{t}k", table.time_of(b"{t}k") + 1),
    ],
    ids=["value", "form", "more", "more in another slot", "fewer", "expiry time"],
)
@pytest.mark.parametrize("neighbours", [0, 500])
async def test_debug_reload_fails_and_keeps_old_data_if_reloaded_keys_differ(damage: Any, neighbours: int) -> None:
    node = ReloadNode()
    node.write("SET {t}k text PX 900000", *[f"SET {{t}}{number} 1" for number in range(neighbours)])
    table = node.machine.databases[0].table
    node.before_load = lambda: damage(table)
    replies = node.begin()
    await until(lambda: bool(replies))
    assert isinstance(replies[0], ErrorReply)
    assert "differ from those that were saved" in str(replies[0].cause)
    assert node.machine.databases[0].table is table, "the old keys stay"
    assert not node.runner.before_entry


async def test_debug_reload_fails_if_data_checksum_differs_after_reload() -> None:
    node = ReloadNode()
    node.write("SET k text")

    def fail_on_one_side() -> None:
        node.machine.digests.failures = 7
        node.write("SET k text")

    node.before_load = fail_on_one_side
    replies = node.begin()
    await until(lambda: bool(replies))
    assert isinstance(replies[0], ErrorReply)
    assert "digests" in str(replies[0].cause)


async def test_debug_reload_fails_if_snapshot_from_leader_replaces_data_meanwhile() -> None:
    node = ReloadNode()
    node.write("SET k text")

    def replace() -> None:
        node.machine.stand_at(900, 1, 5000, None)
        node.runner.apply(Entry(1, 901, EntryKind.NOOP, 5001, b""), None)

    node.before_load = replace
    replies = node.begin()
    await until(lambda: bool(replies))
    assert isinstance(replies[0], ErrorReply)
    assert "replaced meanwhile" in str(replies[0].cause)


async def test_debug_reload_fails_if_concurrent_writes_exceed_its_buffer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reload, "BUFFERED_BYTES_MAX", 1000)
    node = ReloadNode()
    node.write("SET k text")
    replies = node.begin()
    for _ in range(20):
        node.write(f"SET k {'v' * 200}")
    await until(lambda: bool(replies))
    assert isinstance(replies[0], ErrorReply)
    assert "more was written meanwhile" in str(replies[0].cause)
    assert node.machine.databases[0].get(b"k") == b"v" * 200


async def test_debug_reload_is_rejected_during_another_reload_or_snapshot() -> None:
    node = ReloadNode()
    node.write("SET k text")
    replies = node.begin()
    with pytest.raises(RequestError, match="already in progress"):
        node.reload.start()
    await until(lambda: bool(replies))
    saved: list[Reply] = []
    node.snapshots.save().then(saved.append)
    with pytest.raises(RequestError, match="already in progress"):
        node.reload.start()
    assert not node.runner.before_entry
    await until(lambda: bool(saved))
    replies = node.begin()
    await until(lambda: bool(replies))
    assert replies == [OK]


async def test_debug_reload_of_corrupted_snapshot_fails_and_keeps_data() -> None:
    node = ReloadNode()
    node.write("SET k text")
    node.before_load = lambda: node.disk.flip(list_snapshots(SNAPSHOTS, node.disk)[0].path, 60)
    replies = node.begin()
    await until(lambda: bool(replies))
    assert isinstance(replies[0], ErrorReply)
    assert node.machine.databases[0].get(b"k") == b"text"


async def test_internal_error_in_debug_reload_is_reported_and_next_reload_succeeds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = ReloadNode()
    node.write("SET k text")
    with monkeypatch.context() as broken:
        broken.setattr(node.machine, "is_equal", lambda _other: 1 // 0)
        replies = node.begin()
        await until(lambda: bool(replies))
    assert isinstance(replies[0], ErrorReply)
    assert str(replies[0].cause) == "internal error in 'debug|reload': ZeroDivisionError"
    with pytest.raises(ZeroDivisionError):
        await node.tasks[0]
    replies = node.begin()
    await until(lambda: bool(replies))
    assert replies == [OK]


async def test_debug_reload_returns_error_if_snapshot_fails() -> None:
    node = ReloadNode()
    node.write("SET k text")
    node.disk.fail("fsync", 1, EIO)
    replies = node.begin()
    await until(lambda: bool(replies))
    assert isinstance(replies[0], ErrorReply)
    assert not node.runner.before_entry
