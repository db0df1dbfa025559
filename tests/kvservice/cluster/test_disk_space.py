"""When a disk is measured, when it is full, and how its space is shared between the log and snapshots."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from kvservice.cluster import disk_space
from kvservice.cluster.disk_space import (
    AMPLE_BYTES,
    AMPLE_SECONDS,
    IDLE_SECONDS,
    MARGIN_BYTES_MAX,
    SETTLE_SECONDS,
    DiskSpace,
    Situation,
    Usage,
    judge,
)
from kvservice.node.disk_state import DiskFigures, DiskState
from kvservice.observability.logs import Event
from persistence.disk import RealDisk
from persistence.reserve import META_BYTES
from persistence.snapshot_files import TEMPORARY_SUFFIX

# The margin is 100 bytes. The next snapshot is estimated at 300, and at 200 by the memory alone.
USAGE = Usage(
    total=1600,
    free=1000,
    reserved=0,
    reserve_missing=0,
    newest_snapshot=200,
    older_snapshots=0,
    largest_snapshot=200,
    unfinished_snapshot=0,
)
SITUATION = Situation(
    memory_bytes=640,
    memory_bytes_at_snapshot=640,
    logged_bytes=100,
    was_full=False,
    is_log_waiting=False,
    has_full_segment=False,
    is_last_snapshot_ok=True,
    is_snapshot_using_space=False,
)


def verdict_of(free, changes):
    usage = USAGE._replace(free=free, **{name: changes[name] for name in changes if name in Usage._fields})
    return judge(usage, SITUATION._replace(**{name: changes[name] for name in changes if name not in Usage._fields}))


@pytest.mark.parametrize(
    ("changes", "free"),
    [
        ({}, 400),
        ({"was_full": True}, 425),
        ({"older_snapshots": 50}, 350),
        ({"unfinished_snapshot": 50}, 350),
        ({"reserve_missing": 50}, 450),
    ],
)
def test_disk_is_full_without_room_for_snapshot_reserve_and_margin(changes, free):
    assert verdict_of(free, changes).is_full
    assert not verdict_of(free + 1, changes).is_full


@pytest.mark.parametrize(
    ("changes", "free"), [({}, 200), ({"is_last_snapshot_ok": False}, 300), ({"reserved": META_BYTES + 50}, 150)]
)
def test_snapshot_fits_by_its_likely_size_unless_the_last_one_failed(changes, free):
    assert verdict_of(free, changes).snapshot_fits
    assert not verdict_of(free - 1, changes).snapshot_fits


@pytest.mark.parametrize(
    ("free", "changes", "keeps_one", "needs_snapshot"),
    [
        (600, {"has_full_segment": True}, False, False),
        (599, {"has_full_segment": True}, True, True),
        (600, {"has_full_segment": True, "is_log_waiting": True}, True, True),
        (199, {"has_full_segment": True}, True, False),
        (599, {"memory_bytes": 620}, True, False),
        (599, {"memory_bytes": 619}, True, True),
    ],
)
def test_node_short_of_space_keeps_one_snapshot_and_renews_it_if_that_helps(free, changes, keeps_one, needs_snapshot):
    verdict = verdict_of(free, changes)
    assert (verdict.keeps_one_snapshot, verdict.needs_snapshot) == (keeps_one, needs_snapshot)


class Setting:
    """A DiskSpace on a node that is in SITUATION."""

    def __init__(self, directory):
        self.now_s = 0.0
        self.state = DiskState()
        self.log, self.fitness, self.spawn, self.broadcast = Mock(), Mock(), Mock(), Mock()
        replica = Mock(config=SimpleNamespace(wal_segment_bytes=10))
        replica.this_node.disk, replica.machine.memory.used_bytes = self.state, 640
        self.config = replica.config
        stats = SimpleNamespace(appended_bytes=0, bytes_on_disk=10, is_waiting_for_space=False)
        self.wal = Mock(stats=stats, active_first_index=1, bytes_from=lambda _index: 100)
        self.snapshots = Mock(
            last_index=5, memory_bytes_at_last=640, last_ok=True, is_finishing=False, in_progress=False,
            interval_bytes_min=30,
        )  # fmt: skip
        disk = RealDisk()
        disk.reserve = self.reserve = Mock(
            size_bytes=0, is_open_to_snapshots=False, measure=lambda: (META_BYTES + 500, 0)
        )
        self.space = DiskSpace(
            replica.config,
            replica.machine,
            replica.this_node,
            replica.status,
            replica.room,
            self.wal,
            self.snapshots,
            self.fitness,
            directory=directory,
            disk=disk,
            spawn=self.spawn,
            broadcast=self.broadcast,
        )
        self.may_log_grow = self.wal.limit_growth.call_args.args[0]

    async def measure(self, **changes):
        self.space._read_usage = lambda: USAGE._replace(**changes)
        await self.space.measure()

    @property
    def events(self):
        return [call.args[0] for call in self.log.method_calls]


@pytest.fixture
def node(tmp_path, monkeypatch):
    setting = Setting(tmp_path)
    monkeypatch.setattr(disk_space, "monotonic", lambda: setting.now_s)
    monkeypatch.setattr(disk_space, "log", setting.log)
    return setting


@pytest.mark.parametrize(
    ("seconds", "appended", "limit", "count"),
    [
        (AMPLE_SECONDS, 0, None, 0),
        (IDLE_SECONDS, 0, None, 1),
        (AMPLE_SECONDS, 1, None, 1),
        (0, 1, None, 0),
        (0, 0, 9, 1),
    ],
)
def test_disk_is_measured_sooner_with_writes_or_little_room_but_once_at_a_time(node, seconds, appended, limit, count):
    node.now_s, node.wal.stats.appended_bytes, node.state.appended_bytes_max = seconds, appended, limit
    node.space.measure = Mock()
    node.space.tick()
    node.space.tick()
    assert node.spawn.call_count == count


@pytest.mark.parametrize("grown_bytes", [0, MARGIN_BYTES_MAX])
async def test_measurement_of_free_disk_space_is_discarded_if_snapshot_grew_during_it(node, tmp_path, grown_bytes):
    def measure_and_grow():
        with (tmp_path / f"next{TEMPORARY_SUFFIX}").open("wb") as file:
            file.truncate(grown_bytes)
        return 0, 0

    node.reserve.measure = measure_and_grow
    await node.space.measure()
    assert node.state.is_full == (not grown_bytes)


async def test_disk_without_a_size_or_at_the_end_of_a_snapshot_is_not_judged(node):
    def measure_and_finish():
        node.snapshots.last_index += 1
        return 0, 0

    node.reserve.measure = measure_and_finish
    await node.space.measure()
    await node.measure(total=0, free=0)
    node.snapshots.is_finishing = True
    await node.measure(free=0)
    assert node.events == []


def test_measurement_tells_newest_older_and_unfinished_snapshots_apart(node, tmp_path, monkeypatch):
    for name, size in {"c": 1, "b": 4, "a": 2, f"d{TEMPORARY_SUFFIX}": 8}.items():
        (tmp_path / name).write_bytes(bytes(size))
    monkeypatch.setattr(disk_space, "list_snapshots", lambda *_: [Mock(path=tmp_path / name) for name in "cba"])
    usage = node.space._read_usage()
    assert (usage.newest_snapshot, usage.older_snapshots) == (1, 6)
    assert (usage.largest_snapshot, usage.unfinished_snapshot) == (4, 8)


@pytest.mark.parametrize(("every_bytes", "needed"), [(30, 400), (5000, 5220)])
async def test_reported_need_for_space_covers_admission_and_the_next_regular_snapshot(node, every_bytes, needed):
    node.snapshots.interval_bytes_min = every_bytes
    await node.measure()
    assert node.state.figures == DiskFigures(1000, 1600, needed)


@pytest.mark.parametrize(("free", "is_spare"), [(1599, False), (1600, True)])
async def test_log_may_grow_with_the_data_only_far_from_the_disk_alarm(node, free, is_spare):
    await node.measure(free=free)
    assert (node.state.figures.needed_bytes, node.snapshots.has_spare_space) == (400, is_spare)


@pytest.mark.parametrize(("free", "limit"), [(1000, 350), (AMPLE_BYTES + 400, None)])
async def test_writes_may_take_half_of_the_room_unless_it_is_ample(node, free, limit):
    await node.measure(free=free)
    assert node.state.appended_bytes_max == limit


async def test_each_change_of_disk_space_is_announced_once(node):
    for free, is_waiting in [(1000, False), (0, False), (0, True), (0, True), (1000, False)]:
        node.wal.stats.is_waiting_for_space = is_waiting
        await node.measure(free=free)
    assert node.events == [Event.DISK_FULL, Event.LOG_WAITS_FOR_SPACE, Event.DISK_HAS_ROOM]
    assert [call.args for call in node.fitness.set_disk_full.mock_calls] == [(True,), (False,)]
    assert node.broadcast.call_count == 2


@pytest.mark.parametrize(("is_running", "had_space"), [(True, True), (True, False), (False, True)])
async def test_only_a_running_snapshot_keeps_the_space_that_it_was_given(node, is_running, had_space):
    node.snapshots.in_progress, node.reserve.is_open_to_snapshots = is_running, had_space
    await node.measure(free=0)
    assert node.reserve.is_open_to_snapshots == (is_running and had_space)


@pytest.mark.parametrize(
    ("is_running", "can_start", "segment_index", "waits"),
    [(True, False, 1, True), (False, True, 6, True), (False, True, 5, False), (False, False, 6, False)],
)
async def test_log_leaves_space_only_for_a_snapshot_that_is_expected(node, is_running, can_start, segment_index, waits):
    node.snapshots.in_progress, node.snapshots.can_start = is_running, can_start
    node.wal.active_first_index = segment_index
    await node.measure()
    assert node.may_log_grow(100)
    assert node.may_log_grow(101) != waits


async def test_log_stops_leaving_space_once_snapshot_has_not_fitted_for_a_while(node):
    node.wal.active_first_index = 6
    await node.measure()
    await node.measure(free=0)
    assert not node.may_log_grow(1000)
    node.now_s += SETTLE_SECONDS
    await node.measure(free=0)
    assert node.may_log_grow(1000)
