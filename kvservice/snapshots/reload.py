"""DEBUG RELOAD on a running node: take a snapshot, load it into a second keyspace, compare the two, and switch over.

Order: the snapshot starts, and applied entries are buffered from then on → the file is loaded into the second keyspace
→ the buffered entries are applied to it, and then each new entry → the keyspaces are compared in parts → in one
event-loop turn in which both are at the same index, the loaded keys replace the old ones.

So the data served afterwards came from disk, no acknowledged write is missing, and no client had to wait.

Guarantees: the keys are replaced only if every live key has the same value, encoding and expiry time, and the history
digests match. Otherwise nothing changes and the reply names the difference.
Leaves to the caller: enough memory for two copies of the keys.
Bounds: the reload fails if more than BUFFERED_BYTES_MAX of entries arrive while the file is written and loaded.
Reference: Redis DEBUG RELOAD, which blocks the server while it runs.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from pathlib import Path
from time import perf_counter
from typing import Final, Protocol

from kvservice.dispatch.execution.runner import Runner
from kvservice.errors import RequestError
from kvservice.keyspace.key_table import PLACES, SLOT_PLACES
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply
from kvservice.snapshots import replay as recovery
from kvservice.state_machine.defects import InternalError
from kvservice.state_machine.machine import Machine
from persistence.disk import Disk
from persistence.errors import StorageError
from persistence.snapshot import snapshot_path
from replication.core.messages import Entry, EntryKind

BUFFERED_BYTES_MAX: Final = 256 * 1024 * 1024
"""Two seconds of a disk that writes 128 MB/s."""
ENTRY_BYTES: Final = 200
"""The memory that an entry takes in addition to its payload."""
SLICE_SECONDS: Final = 0.001
PAUSE_SECONDS: Final = 0.001

log = Log("reload")


class ReloadFailed(Exception):  # noqa: N818 - says what is the case
    """The reload failed and the keys are unchanged. The text gives the reason."""


class Saving(Protocol):
    """Takes snapshots (snapshots/taking)."""

    def save(self) -> Pending:
        """Begin a snapshot of the state as it is now. Raises RequestError while one is being written."""


class ReloadedMachine:
    """A second state machine, and the entries that it has yet to apply."""

    def __init__(self, fresh: Machine) -> None:
        self.machine = fresh
        self._buffered: deque[Entry] = deque()
        self._buffered_bytes = 0
        self.failure = ""
        self._is_loaded = False

    @property
    def is_caught_up(self) -> bool:
        """Whether it is loaded and has applied all buffered entries."""
        return self._is_loaded and not self._buffered

    def note(self, entry: Entry) -> None:
        """Buffer or apply an entry that the main state machine is applying. On the hot path during a reload."""
        if self.failure:
            return
        if self.is_caught_up:
            self._apply(entry)
            return
        self._buffered.append(entry)
        self._buffered_bytes += len(entry.payload) + ENTRY_BYTES
        if self._buffered_bytes > BUFFERED_BYTES_MAX:
            self.failure = "more was written meanwhile than is kept"
            self._buffered.clear()

    def loaded(self) -> None:
        """Record that the snapshot is loaded, so the buffered entries may be applied."""
        self._is_loaded = True

    def catch_up(self, deadline: float) -> None:
        """Apply buffered entries until ``perf_counter`` reaches the deadline."""
        while self._buffered and perf_counter() < deadline:
            self._apply(self._buffered.popleft())

    def _apply(self, entry: Entry) -> None:
        fresh = self.machine
        if entry.index != fresh.index + 1:
            self.failure = "the state was replaced meanwhile by that of another node"
            return
        fresh.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        if entry.kind == EntryKind.COMMANDS:
            fresh.replay(entry.payload)
        fresh.end_entry()


class Reload:
    """Runs DEBUG RELOAD, one at a time."""

    def __init__(
        self,
        directory: Path,
        disk: Disk,
        runner: Runner,
        snapshots: Saving,
        new_machine: Callable[[], Machine],
        spawn: Callable[[Coroutine[None, None, None]], object],
    ) -> None:
        self._directory = directory
        self._disk = disk
        self._runner = runner
        self._snapshots = snapshots
        self._new_machine = new_machine
        self._spawn = spawn
        self._reloaded: ReloadedMachine | None = None

    def start(self) -> Pending:
        """Begin; the reply is OK or what went wrong. Raises RequestError while a snapshot is being written."""
        if self._reloaded is not None:
            raise RequestError("a reload is already in progress")
        machine = self._runner.machine
        if machine.is_paused:
            raise RequestError("a long command is being applied; try again when it has ended")
        saved = self._snapshots.save()
        reloaded = self._reloaded = ReloadedMachine(self._new_machine())
        path = snapshot_path(self._directory, machine.index, machine.term)
        self._runner.before_entry.append(reloaded.note)
        pending = Pending()
        saved.then(lambda reply: self._saved(reloaded, path, reply, pending))
        return pending

    def _saved(self, reloaded: ReloadedMachine, path: Path, reply: Reply, pending: Pending) -> None:
        if isinstance(reply, ErrorReply):
            self._end(reloaded)
            pending.resolve(reply)
        else:
            self._spawn(self._load(reloaded, path, pending))

    async def _load(self, reloaded: ReloadedMachine, path: Path, pending: Pending) -> None:
        started = perf_counter()
        ours = self._runner.machine
        try:
            await recovery.load_file(path, self._disk, reloaded.machine)
            reloaded.loaded()
            await self._compare(ours, reloaded)
            # No await between the comparison and the switch, so no entry is applied in between.
            ours.adopt(reloaded.machine)
        except (ReloadFailed, StorageError) as error:
            log.error(Event.KEYSPACE_NOT_RELOADED, index=ours.index, error=str(error))
            pending.resolve(ErrorReply(RequestError(f"Error trying to load the snapshot: {error}")))
        except Exception as error:
            # A bug. Answer the client, then re-raise so that the event loop's handler reports it.
            pending.resolve(ErrorReply(InternalError(f"internal error in 'debug|reload': {type(error).__name__}")))
            raise
        else:
            log.info(Event.KEYSPACE_RELOADED, index=ours.index, seconds=round(perf_counter() - started, 3))
            pending.resolve(OK)
        finally:
            self._end(reloaded)

    async def _compare(self, ours: Machine, reloaded: ReloadedMachine) -> None:
        """Return in an event-loop turn in which both machines are equal. Raise ReloadFailed if they differ."""
        place = 0
        while True:
            if ours.is_paused:
                await asyncio.sleep(PAUSE_SECONDS)
                continue
            deadline = perf_counter() + SLICE_SECONDS
            reloaded.catch_up(deadline)
            while reloaded.is_caught_up and place < PLACES and perf_counter() < deadline:
                # Both are at the same index, and later entries are applied to both, so a compared part stays equal.
                both = [*ours.databases, *reloaded.machine.databases]
                end = min([db.table.advance(place, PLACES, 1) for db in both if db.key_count], default=PLACES)
                if not reloaded.failure and not ours.has_same_keys(reloaded.machine, place, end):
                    raise ReloadFailed(f"keys of slot {(end - 1) // SLOT_PLACES} differ from those that were saved")
                place = end
            if reloaded.failure:
                raise ReloadFailed(reloaded.failure)
            if place == PLACES and reloaded.is_caught_up:
                if not ours.is_equal(reloaded.machine):
                    raise ReloadFailed("the state digests differ")
                return
            await asyncio.sleep(PAUSE_SECONDS)

    def _end(self, reloaded: ReloadedMachine) -> None:
        self._reloaded = None
        self._runner.before_entry.remove(reloaded.note)
