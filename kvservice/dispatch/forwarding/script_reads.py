"""CLIENT TRACKING for forwarded scripts: the leader reports which keys they have read, ahead of their replies.

By then the follower may have applied later entries. So while such a script is forwarded, the follower records the index
at which each key changes. A key that changed after the state on which the script began is invalidated at once.

Guarantees: no change is missed. If the keys or their changes are not known, as after a failover, the client is
told to flush its cache. A key that the script wrote before it read it may be invalidated needlessly. Memory is bounded.
Leaves to the caller: calling ``begin`` before a call is sent, and ``end`` once for each ``begin``.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from kvservice.keyspace.database import Database
from kvservice.keyspace.listeners import Interest
from kvservice.protocol.name_indexes import PrefixIndex
from kvservice.protocol.session import Session
from kvservice.protocol.tracking_mode import ScriptReads
from kvservice.state_machine.machine import Machine
from redan.raft.v1 import raft_pb2

CHANGES_MAX: Final = 20_000
"""At least so many of the last changed keys are known, and at most twice as many."""


def message_of(session_id: int, reads: ScriptReads) -> raft_pb2.ScriptReads:
    """Return the leader's report for a follower's session."""
    return raft_pb2.ScriptReads(
        session_id=session_id,
        index=reads.index,
        current=reads.current,
        changed=reads.changed,
        overwritten=reads.overwritten,
        is_complete=reads.is_complete,
    )


class ForwardedReads:
    """A follower's sessions that wait for a report, and a watcher of all keys while there are any."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._sessions: dict[int, Session] = {}
        self._call_counts: Counter[int] = Counter()
        self._newer: dict[bytes, int] = {}
        self._older: dict[bytes, int] = {}
        """For each key, the index of its last change."""
        self._newer_after = self._known_after = 0
        """All changes by entries after these indexes are in ``_newer``, and in one of the two."""
        all_keys: PrefixIndex[None] = PrefixIndex()
        all_keys[b""] = None
        self.interest = Interest((), (all_keys,))

    def begin(self, session: Session) -> None:
        """Expect reports for a call."""
        if not self._sessions:
            self._newer_after = self._known_after = self._machine.index
            self._machine.follow(self, is_on=True)
        self._sessions[session.id] = session
        self._call_counts[session.id] += 1

    def end(self, session: Session, *, lacks_report: bool) -> None:
        """Expect no more reports for a call, which is about to be answered or to run on this node."""
        if lacks_report and session.on_script_reads is not None:
            session.on_script_reads(ScriptReads(0, is_complete=False))
        self._call_counts[session.id] -= 1
        if not self._call_counts[session.id]:
            del self._call_counts[session.id], self._sessions[session.id]
        if not self._sessions:
            self._newer, self._older = {}, {}
            self._machine.follow(self, is_on=False)

    def received(self, report: raft_pb2.ScriptReads) -> None:
        """Hand a report to its session, corrected by the changes that this node has applied since."""
        session = self._sessions.get(report.session_id)
        if session is None or session.on_script_reads is None:
            return
        reads = ScriptReads(report.index, is_complete=report.is_complete and report.index >= self._known_after)
        reads.changed = dict.fromkeys(report.changed)
        reads.overwritten = dict.fromkeys(report.overwritten)
        for key in report.current:
            changed_at = self._newer.get(key) or self._older.get(key, 0)
            (reads.changed if changed_at > report.index else reads.current)[key] = None
        session.on_script_reads(reads)

    def changed(self, _index: int, key: bytes) -> None:
        """Record the change of a key, whichever database it is in."""
        self._newer[key] = self._machine.index
        if len(self._newer) >= CHANGES_MAX:
            self._older = self._newer
            self._known_after = self._newer_after
            self._newer = {}
            self._newer_after = self._machine.index

    def expired_removed(self, index: int, key: bytes) -> None:
        """Record that a key has expired."""
        self.changed(index, key)

    def emptied(self, _db: Database) -> None:
        """Do nothing: every tracking client flushes its cache, after the replies that it waits for."""

    def swapped(self, _left: Database, _right: Database) -> None:
        """Do nothing on SWAPDB, as in Redis."""

    def save_before(self, slot: int, key: bytes) -> None:
        """Do nothing: no copy of a key is needed."""
