"""Collects the keys that the scripts of tracking clients read in one batch (CLIENT TRACKING).

A key that a script has read may be changed later in the same batch, by any client. The draft reports these changes, so
that the result is exact at the end of the batch.

Guarantees: memory is bounded; a client whose keys do not fit is told to flush its cache.
Leaves to the caller: passing the result on before any later change is applied (dispatch/scripts/scheduler, runner).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from kvservice.errors import RequestError
from kvservice.keyspace.database import Database
from kvservice.keyspace.listeners import Interest
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.protocol.tracking_mode import ScriptReads
from kvservice.state_machine.draft import Draft

BYTES_MAX: Final = 4 * 1024 * 1024
"""The keys of one batch, about 35,000 short ones. Adding them to the tracking table takes some milliseconds."""
KEY_BYTES: Final = 100
"""What a key counts for beyond its length."""


class BatchReads:
    """The reads of one batch, and a watcher of the draft's changes. It is created by the first tracked script."""

    def __init__(self, draft: Draft, index: int, running_session: Callable[[], Session]) -> None:
        self._draft = draft
        self._journal = draft.journal
        self._index = index
        self._running_session = running_session
        self._reads: dict[Session, ScriptReads] = {}
        self._readers: dict[bytes, list[Session]] = {}
        """For each key, the sessions that have read it since it last changed."""
        self._size_bytes = 0
        self.interest = Interest((self._readers,))
        draft.report_to(self)

    def note(self, session: Session, spec: CommandSpec, args: Args) -> None:
        """Record the keys of a command that a session's script has called, if it is a read."""
        if spec.is_write or not spec.needs_leader:
            return
        reads = self._reads.get(session) or self._reads.setdefault(session, ScriptReads(self._index))
        with suppress(RequestError):
            for key in spec.keys_of(args):
                if key in reads.current:
                    continue
                size_bytes = 0 if key in reads.changed or key in reads.overwritten else len(key) + KEY_BYTES
                if self._size_bytes + size_bytes > BYTES_MAX:
                    reads.is_complete = False
                    return
                self._size_bytes += size_bytes
                reads.current[key] = None
                self._readers.setdefault(key, []).append(session)

    def reports(self) -> list[Callable[[], None]]:
        """Return the calls that hand each session its reads. Call it before the draft is finished."""
        if self._draft.journal is not self._journal:
            # Some writes were undone and others repeated, so a client cannot know which keys it has changed.
            for reads in self._reads.values():
                reads.changed |= reads.overwritten
        return [partial(each.on_script_reads, reads) for each, reads in self._reads.items() if each.on_script_reads]

    def changed(self, _index: int, key: bytes) -> None:
        """Mark a key as outdated for those that have read it, whichever database it changed in."""
        for session in self._readers.pop(key, ()):
            reads = self._reads[session]
            del reads.current[key]
            (reads.overwritten if session is self._running_session() else reads.changed)[key] = None

    def expired_removed(self, _index: int, _key: bytes) -> None:
        """Do nothing: time is frozen."""

    def emptied(self, _db: Database) -> None:
        """Do nothing: every tracking client flushes its cache when the entry is applied."""

    def swapped(self, _left: Database, _right: Database) -> None:
        """Do nothing on SWAPDB, as in Redis."""

    def save_before(self, slot: int, key: bytes) -> None:
        """Do nothing: no copy of a key is needed."""
