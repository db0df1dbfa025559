"""One node assembled: readiness, draining, and clocks that step, with a real log under it."""

from __future__ import annotations

import asyncio
import shutil
import signal
from pathlib import Path

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.node.memory_budget import MemoryBudget
from kvservice.process.server import Server, _crash_point, run
from kvservice.settings.config import Config
from kvservice.snapshots import replay as recovery
from kvservice.snapshots.scheduler import Scheduler
from kvservice.state_machine.machine import Machine
from persistence.disk import Disk
from persistence.snapshot import SnapshotMeta, list_snapshots
from replication.core.membership import Configuration
from replication.core.messages import InstallSnapshot
from replication.log_time import DOUBT_MS
from replication.node import Node, no_crash
from tests.harness.async_waiting import until
from tests.harness.local_server import LocalServer

HOUR_MS = 3_600_000
DUMP = TABLE.by_name[b"DUMP"]


class Clocks:
    """The clocks of everything that reads one: the wall clock, which somebody may set, and the steady one."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.wall_ms = 1_700_000_000_000
        self._steady_ms = 500_000
        for module in ("process.server", "dispatch.execution.runner", "dispatch.clients.pauses"):
            monkeypatch.setattr(f"kvservice.{module}.time_ns", lambda: self.wall_ms * 1_000_000)
        monkeypatch.setattr("kvservice.cluster.group.boot_clock_ms", lambda: self._steady_ms)

    def go_on(self, milliseconds: int) -> None:
        """Let time pass."""
        self.wall_ms += milliseconds
        self._steady_ms += milliseconds


@pytest.fixture
def clocks(monkeypatch: pytest.MonkeyPatch) -> Clocks:
    return Clocks(monkeypatch)


async def said(node: LocalServer, *lines: str) -> list[bytes]:
    """Send commands over a connection of their own; return their replies, bulk strings without their length."""
    reader, writer = await node.connect()
    replies: list[bytes] = []
    for line in lines:
        writer.write(line.encode() + b"\r\n")
        reply = await asyncio.wait_for(reader.readline(), 10)
        if reply.startswith(b"$") and reply != b"$-1\r\n":
            reply = await reader.readline()
        replies.append(reply.removesuffix(b"\r\n"))
    writer.close()
    await writer.wait_closed()
    return replies


@pytest.mark.parametrize("how", ["stop", "kill"])
async def test_clock_set_back_across_restart_neither_revives_keys_nor_stalls_expiry(
    tmp_path: Path, clocks: Clocks, how: str
) -> None:
    node = LocalServer(tmp_path / "data")
    assert await said(node, "SET k v PX 500", "SET long v PX 7200000") == [b"+OK", b"+OK"]
    clocks.go_on(1000)
    assert await said(node, "GET k") == [b"$-1"]
    # A copy of the directory of a living node is what kill -9 leaves.
    shutil.copytree(tmp_path / "data", tmp_path / "killed")
    assert await node.stopped() == 0
    clocks.wall_ms -= HOUR_MS
    again = LocalServer(tmp_path / ("data" if how == "stop" else "killed"))
    assert await said(again, "GET k", "EXISTS k", "GET long") == [b"$-1", b":0", b"v"]
    assert again.server.machine.clock.stamp_ms == 1_700_000_001_000
    assert await said(again, "SET n v PX 500", "PTTL n") == [b"+OK", b":500"]
    clocks.go_on(400)
    assert await said(again, "PTTL n") == [b":104"], "the log's time goes on, a hundredth slower"
    clocks.go_on(106)
    assert await said(again, "GET n") == [b"$-1"]
    assert await again.stopped() == 0


async def test_keys_expire_only_after_a_delay_when_clock_jumps_forward(tmp_path: Path, clocks: Clocks) -> None:
    node = LocalServer(tmp_path / "data")
    await said(node, "SET soon v EX 1000", "SET late v EX 10000")
    clocks.wall_ms += HOUR_MS
    assert await said(node, "GET soon", "PTTL late") == [b"v", b":10000000"]
    clocks.go_on(DOUBT_MS)
    assert await said(node, "GET soon", "GET late") == [b"$-1", b"v"]
    await until(lambda: node.server.machine.databases[0].key_count == 1)
    assert node.server.parts.stats.expired_keys == 1
    assert await node.stopped() == 0


async def test_readiness_reports_loading_and_draining_as_reasons(tmp_path: Path) -> None:
    node = LocalServer(tmp_path / "data")
    await until(lambda: hasattr(node.server, "planes") or node.server.is_started)
    seen = {tuple(node.server.reasons_not_ready())}
    _reader, writer = await node.connect()
    seen.add(tuple(node.server.reasons_not_ready()))
    node.server.replica.this_node.shutdown()
    await until(lambda: "draining" in node.server.reasons_not_ready())
    assert await node.ended() == 0
    writer.close()
    assert ("loading",) in seen
    assert () in seen


async def test_cache_that_outgrows_its_room_is_dropped_before_the_log_replay_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = LocalServer(tmp_path / "data")
    await said(node, "SET a 1")
    dump = "".join(f"\\x{byte:02x}" for byte in node.server.machine.execute(0, DUMP, [[b"DUMP", b"a"]])[0])
    assert await said(node, f'RESTORE b 0 "{dump}" IDLETIME 9', "SET c 1") == [b"+OK", b"+OK"]
    shutil.copytree(tmp_path / "data", tmp_path / "killed")
    assert await node.stopped() == 0

    rooms, tables, replay = iter([1 << 20]), [], recovery.replay
    monkeypatch.setattr(MemoryBudget, "cache_room", lambda *_sizes: next(rooms, 0))

    async def replay_and_look(*arguments: object) -> None:
        await replay(*arguments)
        tables.append(again.server.machine.databases[0].access)

    monkeypatch.setattr(recovery, "replay", replay_and_look)
    again = LocalServer(tmp_path / "killed")
    assert await said(again, "GET c") == [b"1"]
    assert (tables, next(rooms, None)) == ([None], None)
    assert await again.stopped() == 0


async def test_snapshot_received_during_log_replay_gives_loading_errors_until_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = LocalServer(tmp_path / "other")
    await said(other, *["INCR n"] * 20)
    assert await other.stopped() == 0
    [snapshot] = list_snapshots(tmp_path / "other" / "snapshots", other.disk)
    node = LocalServer(tmp_path / "data", read_mode="stale")
    # With the feature level from a snapshot of its own, the node ends its start although it has applied no entry.
    await said(node, "SAVE", "SET old v")
    shutil.copytree(tmp_path / "data", tmp_path / "killed")
    assert await node.stopped() == 0

    loaded = asyncio.Event()
    replay, load_file = recovery.replay, recovery.load_file

    async def replay_and_receive(driver: Node, scheduler: Scheduler, after_slice) -> None:
        shutil.copy(snapshot.path, tmp_path / "killed" / "snapshots")
        members = Configuration((again.config.name, "leader"))
        received = InstallSnapshot(driver.term + 1, snapshot.last_index, snapshot.last_term, members)
        driver.snapshot_received("leader", received)
        await replay(driver, scheduler, after_slice)

    async def load_late(path: Path, disk: Disk, machine: Machine, scheduler: Scheduler) -> SnapshotMeta:
        if path.name == snapshot.path.name:
            await loaded.wait()
        return await load_file(path, disk, machine, scheduler)

    monkeypatch.setattr(recovery, "replay", replay_and_receive)
    monkeypatch.setattr(recovery, "load_file", load_late)
    again = LocalServer(tmp_path / "killed", read_mode="stale")
    loading = b"-LOADING Redis is loading the dataset in memory"
    assert await said(again, "DBSIZE", "GET n", "GET old") == [loading] * 3
    assert "loading a snapshot" in again.server.reasons_not_ready()
    loaded.set()
    await until(lambda: not again.server.replica.status.node.is_restoring)
    assert await said(again, "DBSIZE", "GET n", "GET old") == [b":1", b"20", b"$-1"]
    assert await again.stopped() == 0


async def test_graceful_stop_answers_every_applied_write_before_closing_connection(tmp_path: Path) -> None:
    node = LocalServer(tmp_path / "data")
    reader, writer = await node.connect()
    writer.write(b"INCR n\r\n" * 100)
    await asyncio.wait_for(reader.readline(), 10)
    assert await node.stopped() == 0
    answered = [b":1\r\n", *(await reader.read()).splitlines(keepends=True)]
    counted = [line for line in answered if line.startswith(b":")]
    assert counted == [b":%d\r\n" % number for number in range(1, len(counted) + 1)]
    assert all(line.startswith(b"-") for line in answered[len(counted) :])
    writer.close()
    again = LocalServer(tmp_path / "data")
    assert await said(again, "GET n") == [b"%d" % len(counted)]
    assert await again.stopped() == 0


async def test_sigterm_stops_node_with_exit_code_0(tmp_path: Path) -> None:
    node = LocalServer(tmp_path / "data")
    _reader, writer = await node.connect()
    signal.raise_signal(signal.SIGTERM)
    assert await node.ended() == 0
    writer.close()


def test_node_exits_with_code_3_if_data_directory_cannot_be_created(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "file").write_bytes(b"")
    assert run(Config(data_dir=tmp_path / "file" / "data", log_format="json")) == 3
    captured = capsys.readouterr()
    assert "data_directory_refused" in captured.out + captured.err


def test_injected_crash_happens_only_when_chosen_code_is_reached_for_the_nth_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    killed: list[tuple[int, int]] = []
    monkeypatch.setattr("kvservice.process.server.os.kill", lambda pid, number: killed.append((pid, number)))
    monkeypatch.delenv("REDAN_CRASH_POINT", raising=False)
    assert _crash_point() is no_crash
    monkeypatch.setenv("REDAN_CRASH_POINT", "durable:2")
    reached = _crash_point()
    for point in ("durable", "applying", "proposed"):
        reached(point)
    assert killed == []
    reached("durable")
    assert [number for _pid, number in killed] == [signal.SIGKILL]


def test_server_reports_loading_before_it_is_started() -> None:
    server = Server(Config())
    assert server.reasons_not_ready() == ["loading"]


@pytest.mark.parametrize(("option", "snapshots"), [(b"", 0), (b"SAVE", 1)])
async def test_only_shutdown_save_waits_for_final_snapshot_without_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, option: bytes, snapshots: int
) -> None:
    monkeypatch.setattr("kvservice.process.server.STOP_SNAPSHOT_SECONDS", 0)
    # The scan then needs several turns on any machine.
    monkeypatch.setattr("kvservice.snapshots.taking.SLICE_KEYS", 1)
    node = LocalServer(tmp_path / "data")
    _reader, writer = await node.connect()
    writer.write(b"SET k v\r\nSHUTDOWN %b\r\n" % option)
    assert await node.ended() == 0
    assert node.server.group.snapshots.taken == snapshots
    writer.close()
