"""`redan backup` of any cluster: one backup as backup/taking makes it, or one for each shard up to a common moment.

A round with shards: read the plan at shard 0 → back up every shard that may own slots → copy each log until it is later
than all snapshots → read the plan again, and repeat if it has other shards. With ``follow``, rounds copy only the log
until a snapshot is due.

Guarantees: after a finished round, one moment can be restored on all shards, and it has every write that was
acknowledged before the round began. Only then is it recorded in the shards, and are old backups removed. A shard that
fails does not keep the others from being copied.
Leaves to the caller: closing the sources.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from dataclasses import replace
from time import monotonic
from typing import Final

from kvservice.backup.archive import Archive
from kvservice.backup.errors import BackupError, MixedEndpointsError, NodeError, StoreError, UsageError
from kvservice.backup.report import Report, Unit
from kvservice.backup.shard_archive import RECORD, History, ShardArchives, ShardId
from kvservice.backup.shard_sources import ShardSources, plan_of
from kvservice.backup.source import Source
from kvservice.backup.taking import Backup, Options
from kvservice.backup.times import format_time
from kvservice.state_machine.shard_plan import HOME

CLOCK_SECONDS: Final = 0.1
"""The pause before a shard whose clock is behind is asked again."""
PLANS_MAX: Final = 10
"""How often the shards may change during one round."""


class _HasShards(Exception):  # noqa: N818 - not an error
    """Ends the backup of a single cluster."""


class ClusterBackup:
    """One run of `redan backup`."""

    def __init__(self, sources: ShardSources, archive: Archive, options: Options, report: Report) -> None:
        self._sources = sources
        self._archives = ShardArchives(archive)
        self._options = options
        self._report = report
        self._single: Backup | None = Backup(sources.given, archive, options, report, self._require_no_shards)
        self._unsharded_ms: int | None = None
        """The end of the archived log when the cluster was last seen without a plan."""
        self._backups: dict[ShardId, Backup] = {}
        self._left_unread: list[int] = []
        """The shards that left the cluster before the end of their log was copied."""
        self._is_following = False
        self._stopping = asyncio.Event()

    def stop(self) -> bool:
        """Ask a --follow run to copy the logs once more and end. Return False if it is not following or was asked."""
        is_accepted = self._single.stop() if self._single else self._is_following and not self._stopping.is_set()
        self._stopping.set()
        return is_accepted

    async def run(self) -> None:
        """Run the backup. Raises BackupError."""
        single = self._single
        assert single is not None
        await self._run()
        if self._options.allows_gaps:
            return
        backups = [("", single), *((f"shard {shard[0]}: ", backup) for shard, backup in self._backups.items())]
        for prefix, backup in backups:
            for gap in backup.new_gaps:
                self._report.omit(f"{prefix}the backup is finished, but lacks {gap}; --allow-gaps accepts that")
        for number in self._left_unread:
            self._report.omit(
                f"the backup is finished, but lacks the last entries of shard {number}; --allow-gaps accepts that"
            )

    async def _run(self) -> None:
        assert self._single is not None
        mixed = None
        try:
            return await self._single.run()
        except _HasShards:
            self._is_following, self._single = self._single.is_following, None
        except MixedEndpointsError as error:
            mixed, self._single = UsageError(error), None
        try:
            await self._sources.discover()
        except UsageError as error:
            raise mixed or error from None
        if self._options.is_stale:
            return await self._back_up_stale()
        return await self._rounds()

    async def _require_no_shards(self, source: Source) -> None:
        root = self._archives.root
        is_first = self._unsharded_ms is None
        if (await source.shards()).plan or (is_first and await root.store.get(RECORD) is not None):
            raise _HasShards
        if is_first:
            await root.load()
        self._unsharded_ms = root.catalog.last_stamp_ms

    async def _back_up_stale(self) -> None:
        """Back up the shards at the endpoints, whose moments need not fit together."""
        await self._open_target()
        history = await self._history()
        shards = sorted((number, cluster_id) for cluster_id, number in self._sources.asked.items())
        if unknown := [shard for shard in shards if shard[0] != HOME and shard not in history.current]:
            raise UsageError(f"the target has no backup of shard {unknown[0][0]}; take the first one without --stale")
        await self._archives.save_history(history)
        await _all(self._backup_of(shard).advance() for shard in shards)
        self._report.warn("--stale backs up only the shards at the endpoints; restore each with --shard and --alone")

    async def _rounds(self) -> None:
        is_last, last_warning = self._stopping.is_set(), ""
        while True:
            try:
                latest = f"restorable on all shards: up to {format_time(await self._round())}"
                last_warning = ""
            except (NodeError, StoreError) as error:
                if is_last or not self._is_following:
                    raise
                if str(error) != last_warning:
                    last_warning = str(error)
                    self._report.warn(f"{error}; trying again")
            else:
                if is_last or not self._is_following:
                    self._report.say(latest)
                if is_last or not self._options.follow:
                    return
                if not self._is_following:
                    self._is_following = True
                    self._report.say("following the log until SIGTERM or Ctrl-C")
            with suppress(TimeoutError):
                await asyncio.wait_for(self._stopping.wait(), self._options.interval_seconds)
            is_last = self._stopping.is_set()

    async def _round(self) -> int:
        """Copy all shards up to a common moment, and return it."""
        archives, home = self._archives, (HOME, self._sources.home_id)
        if archives.history is None:
            await self._open_target()
        snapshots = self._snapshots()
        try:
            history = await self._read_plan()
        except NodeError:
            # The others would purge the log that the next backup needs.
            with suppress(NodeError):
                await _all(self._backup_of(shard).advance() for shard in (await self._history()).current)
            raise
        for _ in range(PLANS_MAX):
            shards, periods = [home, *history.current], history.periods
            await _all(self._backup_of(shard).advance() for shard in shards[1:])
            floor_ms = max(archives.of(shard).catalog.last_stamp_ms for shard in shards)
            await _all(self._advance_beyond(shard, floor_ms) for shard in shards)
            # A snapshot from now on would lie after the common moment, and make the round look unfinished.
            history = await self._read_plan(postpones_snapshot=True)
            if history.periods == periods:
                break
        else:
            raise NodeError("the shards of the cluster keep changing")
        if (latest_ms := archives.latest_ms()) is None or latest_ms < floor_ms:
            raise NodeError("the logs of the shards cover no common point in time since this backup began")
        # Only now, or the console and the alarms of one shard would show a backup that cannot be restored.
        await _all(self._backup_of(shard).record() for shard in shards)
        if self._snapshots() != snapshots:
            for snapshot in (removed := await archives.prune(self._options.keep)):
                self._report.say(f"removed the snapshot of index {snapshot.index}")
            if removed:
                await _all(self._backup_of(shard).record(is_due=True) for shard in shards)
        return latest_ms

    def _snapshots(self) -> list[object]:
        return [self._archives.of(shard).catalog.snapshots[-1:] for shard in self._backups]

    async def _open_target(self) -> None:
        """Refuse the target of another cluster before anything is written, and note how far it reaches."""
        await self._backup_of((HOME, self._sources.home_id)).open_target()
        await self._archives.root.promise(0)
        if self._unsharded_ms is None:
            self._unsharded_ms = self._archives.root.catalog.last_stamp_ms

    async def _history(self) -> History:
        return await self._archives.load_history() or History(self._unsharded_ms or 0)

    async def _read_plan(self, *, postpones_snapshot: bool = False) -> History:
        """Record the plan with two times of shard 0, one before and one after it was read."""
        root, home = self._archives.root, self._backup_of((HOME, self._sources.home_id))
        if await self._archives.load_history() is None:
            # From now on no restore may take the root for the whole cluster.
            await self._archives.save_history(History(self._unsharded_ms or 0))
        source = await home.advance(postpones_snapshot=postpones_snapshot)
        earliest_ms = root.catalog.last_stamp_ms
        shards = await source.shards()
        self._sources.learn(shards)
        plan, history = plan_of(shards), await self._history()
        active = {(it.number, it.cluster_id) for it in (plan.shards if plan else ()) if it.may_own}
        left = [shard for shard in history.current if shard not in active]
        if left or (plan is not None and plan.goal_version != history.goal_version):
            await home.advance(postpones_snapshot=True)
        history.note(plan, earliest_ms, latest_ms := root.catalog.last_stamp_ms)
        await self._archives.save_history(history)
        for shard in left:
            try:
                await self._advance_beyond(shard, latest_ms)
            except NodeError as error:
                self._left_unread.append(shard[0])
                self._report.warn(f"shard {shard[0]} has left, and its last moments cannot be restored: {error}")
        return history

    async def _advance_beyond(self, shard: ShardId, floor_ms: int) -> None:
        deadline_s = monotonic() + self._options.timeout_seconds
        while True:
            await self._backup_of(shard).advance(postpones_snapshot=True)
            if self._archives.of(shard).catalog.last_stamp_ms > floor_ms + 1:
                return
            if monotonic() > deadline_s:
                raise NodeError(f"the clock of shard {shard[0]} is behind that of another shard")
            await asyncio.sleep(CLOCK_SECONDS)

    def _backup_of(self, shard: ShardId) -> Backup:
        if shard not in self._backups:
            options, report = replace(self._options, keep=None), _OfShard(self._report, shard[0])
            self._backups[shard] = Backup(self._sources.of(shard[1]), self._archives.of(shard), options, report)
            self._backups[shard].is_of_shard = True
        return self._backups[shard]


async def _all(steps: Iterable[Awaitable[object]]) -> None:
    """Run steps one after the other, which bounds memory. Raise the first error once all have been tried."""
    errors: list[BackupError] = []
    for step in steps:
        try:
            await step
        except NodeError as error:
            errors.append(error)
    if errors:
        raise errors[0]


class _OfShard:
    """A Report that names a shard."""

    def __init__(self, report: Report, number: int) -> None:
        self._report = report
        self._prefix = f"shard {number}: "

    def say(self, text: str) -> None:
        self._report.say(self._prefix + text)

    def warn(self, text: str) -> None:
        self._report.warn(self._prefix + text)

    def omit(self, text: str) -> None:
        self._report.omit(self._prefix + text)

    def progress(self, step: str, done: int, total: int | None, unit: Unit) -> None:
        self._report.progress(self._prefix + step, done, total, unit)
