"""The target of a cluster with shards: an archive for each shard, and the record of which shards a moment needs.

Shard 0 is at the root of the target, where it was before the cluster had shards. The others, and the record:

    shards/<number>-<cluster id>/…    a target of its own (backup/archive)
    shards.json                       the periods in which each of them may have owned slots

A moment can be restored if every shard that it needs has a snapshot from before it, and log from after it. A parcel is
taken no earlier than it is given, and forgotten no earlier than it is taken, so each slot is then there exactly once.

Guarantees: a period is never too short. A backup sees the plan only now and then, so it may be too long.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import msgspec

from kvservice.backup.archive import Archive, decode_checked, encode_checked
from kvservice.backup.catalog import Snapshot
from kvservice.backup.errors import DamageError, UsageError
from kvservice.backup.store import Store
from kvservice.backup.times import format_time
from kvservice.state_machine.shard_plan import HOME, Plan, ShardState

RECORD: Final = "shards.json"
FOLDER: Final = "shards"
ENDS_APART_MS_MAX: Final = 60_000
"""The logs of a finished backup end at different times too, because they are copied one after the other."""
FOREVER_MS: Final = 1 << 62

ShardId = tuple[int, str]
"""A number, which a later shard can reuse, and a cluster id."""


class Period(msgspec.Struct):
    """A time during which a shard other than shard 0 may have owned slots."""

    number: int
    cluster_id: str
    after_ms: int
    before_ms: int = FOREVER_MS

    @property
    def shard(self) -> ShardId:
        """The shard."""
        return self.number, self.cluster_id


class History(msgspec.Struct):
    """The content of shards.json."""

    known_ms: int
    """The periods are complete up to this time."""
    goal_version: int = 0
    """Of the plan that was seen last."""
    periods: list[Period] = []

    @property
    def current(self) -> list[ShardId]:
        """The shards whose period has not ended."""
        return [period.shard for period in self.periods if period.before_ms == FOREVER_MS]

    def needed_at(self, time_ms: int) -> list[ShardId]:
        """Return the shards besides shard 0 that a moment needs."""
        return sorted({period.shard for period in self.periods if period.after_ms < time_ms < period.before_ms})

    def note(self, plan: Plan | None, earliest_ms: int, latest_ms: int) -> None:
        """Record a plan that shard 0 had at some time between two of its timestamps."""
        shards = {} if plan is None else {(it.number, it.cluster_id): it for it in plan.shards if it.number != HOME}
        goal_version = 0 if plan is None else plan.goal_version
        for name, shard in shards.items():
            # Under another goal, a retired shard may have been added and removed again since the last time.
            may_have_owned = shard.state is ShardState.RETIRED and goal_version != self.goal_version
            if (shard.may_own or may_have_owned) and name not in self.current:
                self.periods.append(Period(*name, self.known_ms))
        for period in self.periods:
            if period.before_ms == FOREVER_MS and not (period.shard in shards and shards[period.shard].may_own):
                period.before_ms = latest_ms
        self.known_ms, self.goal_version = max(self.known_ms, earliest_ms), goal_version


class ShardArchives:
    """The archives of all shards in one target. Methods raise StoreError and DamageError."""

    def __init__(self, root: Archive) -> None:
        self.root = root
        self.history: History | None = None
        """None if the target has no backup of a cluster with shards."""
        self._others: dict[ShardId, Archive] = {}

    async def load_history(self) -> History | None:
        """Read shards.json."""
        store = self.root.store
        if (content := await store.get(RECORD)) is None:
            if await store.sizes(FOLDER):
                raise DamageError(f"{RECORD} is missing, so the shards that existed at that time are unknown")
            return None
        try:
            self.history = msgspec.convert(decode_checked(content), History)
        except (ValueError, msgspec.MsgspecError) as error:
            raise DamageError(f"{RECORD} is damaged: {error}") from None
        return self.history

    async def save_history(self, history: History) -> None:
        """Replace shards.json. If runs overwrite each other's, the older record stays, which covers less."""
        await self.root.store.put(RECORD, encode_checked(msgspec.to_builtins(history)))
        self.history = history

    def of(self, shard: ShardId) -> Archive:
        """Return the archive of a shard."""
        if shard[0] == HOME:
            return self.root
        if shard not in self._others:
            self._others[shard] = Archive(_Folder(self.root.store, f"{FOLDER}/{shard[0]}-{shard[1]}"))
        return self._others[shard]

    async def load_others(self) -> dict[ShardId, Archive]:
        """Load the history, and return the loaded archive of each shard in it."""
        history = await self.load_history()
        archives = {period.shard: self.of(period.shard) for period in (history.periods if history else ())}
        for archive in archives.values():
            await archive.load()
        return archives

    def latest_ms(self) -> int | None:
        """Return the latest moment that the loaded archives cover on all shards; None if there is none."""
        assert self.history is not None
        spans = [span for archive in (self.root, *self._others.values()) for span in archive.catalog.spans()]
        # More entries may have the time of the last one. A shard is needed only from its period on.
        ends = {span.last_stamp_ms - 1 for span in spans} | {period.after_ms for period in self.history.periods}
        for time_ms in sorted({self.history.known_ms, *ends}, reverse=True):
            with suppress(UsageError):
                self.check(time_ms)
                return time_ms
        return None

    @property
    def is_only_root(self) -> bool:
        """Whether shard 0 is known to have had all slots throughout its backups."""
        history = self.history
        return history is None or (not history.periods and self.root.catalog.last_stamp_ms <= history.known_ms)

    @property
    def is_unfinished(self) -> bool:
        """Whether some shard has a snapshot from after the latest moment of all, or a log that goes far beyond it."""
        latest_ms = self.latest_ms() or 0
        catalogs = [archive.catalog for archive in (self.root, *self._others.values())]
        return any(
            catalog.last_stamp_ms > latest_ms + ENDS_APART_MS_MAX
            or any(snapshot.stamp_ms > latest_ms for snapshot in (*catalog.snapshots, *catalog.unfinished))
            for catalog in catalogs
        )

    def check(self, time_ms: int) -> list[ShardId]:
        """Return all shards that a moment needs. Raise UsageError unless the loaded archives have them all."""
        assert self.history is not None
        shards = [(HOME, self.root.catalog.cluster_id), *self.history.needed_at(time_ms)]
        if time_ms > self.history.known_ms:
            raise UsageError(f"{format_time(time_ms)} is after the end of the last finished backup")
        for shard in shards:
            spans = self.of(shard).catalog.spans()
            if not any(span.snapshot.stamp_ms <= time_ms < span.last_stamp_ms for span in spans):
                raise UsageError(
                    f"{format_time(time_ms)} needs shard {shard[0]}, whose backup does not cover it; restorable there: "
                    + (", ".join(map(str, spans)) or "nothing")
                )
        if len({number for number, _cluster_id in shards}) < len(shards):
            raise UsageError(f"a shard was replaced around {format_time(time_ms)}; choose an earlier or a later time")
        return shards

    def kept(self, archive: Archive, keep: int) -> list[Snapshot]:
        """Return the newest ``keep`` snapshots of a loaded archive, or more if the latest moment of all needs them."""
        snapshots = archive.catalog.snapshots
        if self.is_only_root:
            return snapshots[-keep:]
        latest_ms = self.latest_ms() or 0
        return snapshots[-max(keep, 1 + sum(snapshot.stamp_ms > latest_ms for snapshot in snapshots)) :]

    async def prune(self, keep: int | None) -> list[Snapshot]:
        """Remove all but the ``kept`` snapshots of the loaded archives."""
        removed: list[Snapshot] = []
        for archive in [self.root, *self._others.values()]:
            await archive.load()
            removed += await archive.prune(keep and max(keep, len(self.kept(archive, keep))))
        return removed


class _Folder:
    """A Store that is a folder of another."""

    def __init__(self, store: Store, folder: str) -> None:
        self._store = store
        self._prefix = f"{folder}/"
        self.target = f"{store.target}/{folder}"

    async def is_empty(self) -> bool:
        return not await self._store.sizes(self._prefix[:-1])

    async def sizes(self, folder: str) -> dict[str, int]:
        found = await self._store.sizes(self._prefix + folder)
        return {name.removeprefix(self._prefix): size_bytes for name, size_bytes in found.items()}

    async def get(self, name: str) -> bytes | None:
        return await self._store.get(self._prefix + name)

    async def put(self, name: str, content: bytes) -> None:
        await self._store.put(self._prefix + name, content)

    async def delete(self, names: Sequence[str]) -> None:
        await self._store.delete([self._prefix + name for name in names])
