"""`redan backup`: copies a snapshot and the committed log from a running cluster into a target.

Order: choose a node → check that the target belongs to this cluster → wait for the node to catch up → copy the log
since the last run (first, because a new snapshot lets the node purge it) → copy a snapshot → copy the log after it →
record the backup in the cluster → remove old backups. With ``follow``, the log is then copied at intervals.

Guarantees: a finished run contains every write acknowledged before it began, unless ``is_stale``. A run continues from
what the target holds, so the next run resumes a killed one. Entries that no node has any more are recorded as a gap,
but only after a later snapshot is stored.
Leaves to the caller: closing the sources.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from time import monotonic, time
from typing import Final, NoReturn

from kvservice.backup.archive import PART_BYTES, Archive
from kvservice.backup.catalog import Gap, Snapshot
from kvservice.backup.errors import NodeError, NotKeptError, StoreError, UsageError
from kvservice.backup.report import Report, size_text
from kvservice.backup.source import Source, Sources
from kvservice.commands.internal.clocks import is_set_back
from replication.core.messages import Entry

RETRY_SECONDS: Final = 0.5
"""About one election."""
FAILURES_MAX: Final = 3
"""Failures per reachable node before a run without --follow gives up. Each attempt may cost the node a snapshot."""
RECORD_SECONDS: Final = 60.0
"""How often a --follow run records itself in the cluster. The entry also advances the time of an idle log."""
ENTRY_BYTES: Final = 200
"""The memory overhead of an entry, in addition to its payload."""


@dataclass(frozen=True, slots=True)
class Options:
    """The command-line options; their help texts describe them."""

    from_follower: bool
    is_stale: bool
    allows_gaps: bool
    keep: int | None
    follow: bool
    interval_seconds: float
    snapshot_every_seconds: float
    timeout_seconds: float


class Backup:
    """The backup of one cluster without shards, or of one shard."""

    def __init__(
        self,
        sources: Sources,
        archive: Archive,
        options: Options,
        report: Report,
        check: Callable[[Source], Awaitable[None]] | None = None,
    ) -> None:
        # check: called before the backup, and after each copy of the log. It ends the run by raising.
        self._check = check
        self._recorded_s, self._started_s = 0.0, time()
        self.is_of_shard = False
        """Whether the target must not span a step back of the log's time, because its shards are cut by time."""
        self._has_backed_up = False
        self._last_warning = ""
        self._sources = sources
        self._archive = archive
        self._options = options
        self._report = report
        self._is_following = False
        """Whether a --follow run has finished its first backup. From then on, it retries through outages."""
        self._snapshot_s: float | None = None
        """When this run last stored a snapshot."""
        self._stopping = asyncio.Event()
        self._gaps: set[Gap] = set()

    @property
    def new_gaps(self) -> list[Gap]:
        """The gaps that this run has recorded, without those that lie before all snapshots that are kept."""
        return [gap for gap in self._archive.catalog.gaps if gap in self._gaps]

    @property
    def is_following(self) -> bool:
        """Whether a --follow run has finished its first backup."""
        return self._is_following

    def stop(self) -> bool:
        """Ask a --follow run to copy the log once more and end. Return False if it is not following or was asked."""
        is_accepted = self._is_following and not self._stopping.is_set()
        self._stopping.set()
        return is_accepted

    async def run(self) -> None:
        """Run the backup, switching to another node if one fails. Raises BackupError."""
        await self._retrying(self._run_on)

    async def advance(self, *, postpones_snapshot: bool = False) -> Source:
        """Archive every write acknowledged so far, with a snapshot if one is due. Return the node that was read."""
        self._sources.forget_failures()
        return await self._retrying(partial(self._advance_on, postpones_snapshot=postpones_snapshot))

    async def record(self, *, is_due: bool = False) -> None:
        """Record in the cluster what ``advance`` has archived, if that has a new snapshot or a record is due."""
        if is_due or monotonic() > self._recorded_s + RECORD_SECONDS:
            await self._retrying(self._record)

    async def _run_on(self, source: Source) -> None:
        await self._checked(source)
        await self._back_up(source)
        if self._options.follow:
            await self._follow(source)

    async def _advance_on(self, source: Source, *, postpones_snapshot: bool) -> None:
        is_due = not postpones_snapshot and self._is_snapshot_due()
        if not self._has_backed_up or is_due or not await self._archive.has_newest_snapshot():
            await self._back_up(source, records=False)
            self._recorded_s = -inf
            return
        await source.begin()
        await self._catch_up(source)

    def _refuse_set_back(self) -> NoReturn:
        raise UsageError(
            f"the time of a shard was set back since {self._archive.store.target} was begun, so its moments no longer "
            "match those of the other shards; name a new target, and keep this one for earlier moments"
        )

    async def _checked(self, source: Source) -> None:
        if self._check is not None:
            await self._check(source)

    async def _retrying(self, work: Callable[[Source], Awaitable[None]]) -> Source:
        deadline_s = monotonic() + self._options.timeout_seconds
        while True:
            source = None
            try:
                source = await self._choose()
                await work(source)
                return source
            except (NodeError, StoreError) as error:
                if source is not None:
                    source.failures += 1
                    deadline_s = monotonic() + self._options.timeout_seconds
                is_spent = monotonic() > deadline_s if source is None else source.failures >= FAILURES_MAX
                # Once following, only a stop request ends the retries. Before that, so do the limits or a store error.
                if self._stopping.is_set() or (not self._is_following and (is_spent or isinstance(error, StoreError))):
                    raise
                if str(error) != self._last_warning:
                    self._last_warning = str(error)
                    self._report.warn(f"{error}; trying again")
                await self._pause(self._options.interval_seconds if is_spent else RETRY_SECONDS)

    async def _choose(self) -> Source:
        options = self._options
        # The members' advertised addresses may be unreachable from here, so try them only if necessary.
        found: list[Source] = []
        with suppress(NodeError):
            found = await self._sources.find(with_members=False)
        if not found or any(min(map(self._rank, found))):
            found = await self._sources.find(with_members=True)
        source = min(found, key=self._rank)
        self._require_ready(source)
        if options.from_follower and source.is_leader:
            self._report.warn("no follower can be used, so the leader is read")
        return source

    def _rank(self, source: Source) -> tuple[bool, int, bool]:
        """Return a sort key that puts the most suitable node first."""
        is_unready = bool(source.status.not_ready) and not self._options.is_stale
        return is_unready, source.failures, self._options.from_follower and source.is_leader

    def _require_ready(self, source: Source) -> None:
        if source.status.cluster_id != self._sources.cluster_id:
            raise NodeError(f"{source.endpoint}: the address now belongs to a node of another cluster")
        if source.status.not_ready and not self._options.is_stale:
            hint = "" if self._options.follow else " (--stale takes what it has)"
            raise NodeError(f"{source.status.node} is not ready: {', '.join(source.status.not_ready)}{hint}")

    async def _back_up(self, source: Source, *, records: bool = True) -> None:
        archive = self._archive
        await self.open_target()
        begin_index = None if self._options.is_stale else await source.begin()
        self._report.say(f"backing up cluster {self._sources.cluster_id} from {source} to {archive.store.target}")
        await archive.promise(0)
        if archive.catalog.snapshots:
            await self._require_same_history(source, begin_index)
            await self._copy_log(source)
        if self._is_snapshot_due():
            await self._copy_snapshot(source)
        await self._catch_up(source)
        await self._checked(source)
        if records:
            await self._record(source)
        self._has_backed_up, self._last_warning = True, ""
        for snapshot in (removed := await archive.prune(self._options.keep)):
            self._report.say(f"removed the snapshot of index {snapshot.index}")
        if records and removed:
            await self._record(source)
        for problem in archive.catalog.problems():
            self._report.warn(f"an earlier backup is damaged: {problem}")
        self._report.say(f"restorable: {archive.catalog.spans()[-1]}")

    async def _follow(self, source: Source) -> None:
        self._is_following = True
        self._sources.forget_failures()
        self._report.say("following the log until SIGTERM or Ctrl-C")
        is_last = False
        while not is_last:
            await self._pause(self._options.interval_seconds)
            is_last = self._stopping.is_set()
            await source.refresh()
            self._require_ready(source)
            if is_last:
                await source.begin()
            # If the target was emptied or unmounted, log written without a snapshot could never be restored.
            elif self._is_snapshot_due() or not await self._archive.has_newest_snapshot():
                source = await self._choose()
                await self._back_up(source)
            await self._catch_up(source)
            await self._checked(source)
            if is_last or monotonic() > self._recorded_s + RECORD_SECONDS:
                await self._record(source)
        self._report.say(f"restorable: {self._archive.catalog.spans()[-1]}")

    async def _pause(self, seconds: float) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._stopping.wait(), seconds)

    async def _record(self, source: Source) -> None:
        if not self._options.is_stale:
            catalog = self._archive.catalog
            await source.record(self._archive.store.target, catalog.snapshots, catalog.archived_index)
            self._recorded_s = monotonic()

    # -- the target ---------------------------------------------------------------------------------------------------

    async def open_target(self) -> None:
        """Load the catalog. Raises UsageError unless the target is empty or belongs to this cluster."""
        catalog, store, cluster_id = await self._archive.load(), self._archive.store, self._sources.cluster_id
        if not catalog.cluster_id and not await store.is_empty():
            raise UsageError(f"{store.target} is not empty and holds no backup; name a new or empty target")
        if catalog.cluster_id not in ("", cluster_id):
            raise UsageError(
                f"{store.target} holds backups of the cluster {catalog.cluster_id}, and this one is {cluster_id}; "
                "each cluster needs its own target, even a restored one"
            )
        catalog.cluster_id = cluster_id

    async def _require_same_history(self, source: Source, begin_index: int | None) -> None:
        """Refuse a cluster restarted from a copy of its old disks, which has the same id but a different log."""
        span = self._archive.catalog.spans()[-1]
        is_same = begin_index is None or begin_index > span.last_index
        with suppress(NotKeptError):
            async with aclosing(source.log(span.last_index)) as entries:
                if entry := await anext(entries, None):
                    # Not ==, because a snapshot's timestamp is the maximum over all its entries.
                    is_same &= entry.stamp_ms <= span.last_stamp_ms
        if not is_same:
            raise UsageError(
                f"the cluster's log differs from that in {self._archive.store.target} at index {span.last_index}; "
                "if the cluster was restored to an earlier state, name a new target"
            )

    # -- the snapshot -------------------------------------------------------------------------------------------------

    def _is_snapshot_due(self) -> bool:
        snapshots = self._archive.catalog.snapshots
        if not snapshots or not self._options.follow:
            return not snapshots or self._snapshot_s is None
        # The log's time may be far ahead, or have been when the snapshot was taken.
        taken_s = self._snapshot_s or min(snapshots[-1].stamp_ms / 1000, self._started_s)
        return time() > taken_s + self._options.snapshot_every_seconds

    async def _copy_snapshot(self, source: Source) -> None:
        """Resume an interrupted snapshot if a node still has it; otherwise copy a new one."""
        catalog = self._archive.catalog
        if catalog.unfinished[-1:] > catalog.snapshots[-1:]:
            await self._archive.drop_damaged_parts(catalog.unfinished[-1])
            async for holder in self._each_node(source):
                with suppress(NotKeptError):
                    return await self._download(holder, catalog.unfinished[-1])
            self._report.warn("no node has the snapshot of the unfinished backup any more; a new one is taken")
        return await self._download(source, None)

    async def _download(self, source: Source, resume: Snapshot | None) -> None:
        offset = 0 if resume is None else self._archive.stored_bytes(resume)
        async with aclosing(source.snapshot(resume, offset)) as stream:
            while isinstance(snapshot := await anext(stream, None), int):
                self._report.progress("taking the snapshot", snapshot, None, "keys")
            if not isinstance(snapshot, Snapshot):
                raise NodeError(f"{source.endpoint}: sent no snapshot")
            if resume is not None:
                self._report.say(f"resuming the snapshot of index {snapshot.index} at {size_text(offset)}")

            async def pieces(done: int, total: int) -> AsyncIterator[bytes]:
                async for piece in stream:
                    if isinstance(piece, bytes):
                        done += len(piece)
                        self._report.progress("copying the snapshot", done, total, "bytes")
                        yield piece

            await self._archive.write_snapshot(snapshot, offset, pieces(offset, snapshot.size_bytes))
        self._snapshot_s = time()
        keys = "1 key" if snapshot.keys == 1 else f"{snapshot.keys:,} keys"
        self._report.say(f"snapshot of index {snapshot.index}: {keys}, {size_text(snapshot.size_bytes)}")

    # -- the log ------------------------------------------------------------------------------------------------------

    async def _catch_up(self, source: Source) -> None:
        """Archive the log to its end. If entries are gone, record a gap and continue after a snapshot."""
        catalog = self._archive.catalog
        # Two attempts: a resumed snapshot may itself be older than the nodes' logs, but a new one is not.
        for _ in range(2):
            if await self._copy_log(source):
                break
            if catalog.snapshots[-1].index <= catalog.archived_index:
                await self._download(source, None)
            gap = Gap(catalog.archived_index + 1, catalog.snapshots[-1].index)
            await self._archive.write_gap(gap)
            self._gaps.add(gap)
            self._report.warn(
                f"gap: no node has all of {gap} any more, so the moments between them cannot be restored; "
                "back up more often, or let the nodes keep more log (docs/guides/backup.md)"
            )
        await self._archive.promise(catalog.archived_index)
        if self.is_of_shard and catalog.is_set_back:
            self._refuse_set_back()

    async def _copy_log(self, source: Source) -> bool:
        """Archive the log to this node's end, using other nodes for purged entries. False if none has them."""
        async for holder in self._each_node(source):
            with suppress(NotKeptError):
                await self._copy_log_of(holder)
                if holder is not source:
                    await self._copy_log_of(source)
                return True
        return False

    async def _copy_log_of(self, source: Source) -> None:
        start = self._archive.catalog.archived_index
        batch: list[Entry] = []
        size_bytes = 0
        async with aclosing(source.log(start + 1)) as entries:
            async for entry in entries:
                if self.is_of_shard and is_set_back(entry.payload):
                    self._refuse_set_back()
                batch.append(entry)
                size_bytes += ENTRY_BYTES + len(entry.payload)
                if size_bytes >= PART_BYTES:
                    await self._archive.write_log(batch)
                    batch, size_bytes = [], 0
                    if not self._is_following:
                        self._report.progress("copying the log", entry.index - start, None, "entries")
        if batch:
            await self._archive.write_log(batch)

    async def _each_node(self, first: Source) -> AsyncIterator[Source]:
        """Yield a node, and then the others that answer."""
        yield first
        for source in await self._sources.find(with_members=True):
            if source is not first:
                yield source
