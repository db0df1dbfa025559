"""Waits until a follower has applied what the cluster has acknowledged."""

from __future__ import annotations

from typing import Final

from kvservice.dispatch.forwarding.leader_query import HERE, LeaderQuery
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.protocol.reply import Pending, Reply

RETRY_SECONDS: Final = 0.05
TRIES_MAX: Final = 6


class CatchUp:
    """The waits of one node for its own state."""

    def __init__(self, router: Router, status: ReplicaStatus, ids: UniqueIds, timers: Timers) -> None:
        self._router = router
        self._status = status
        self._ids = ids
        self._timers = timers

    def begin(self) -> Pending:
        """Return a wait that ends once this node has applied every write acknowledged so far, or cannot find out.

        A follower applies a write some milliseconds after its reply, so it calls this before it refuses a password.
        """
        wait = Pending()
        self._read_own_state(wait, TRIES_MAX)
        return wait

    def _read_own_state(self, wait: Pending, tries: int) -> None:
        if not (tries and self._router.is_forwarding and self._status.refusal is None):
            wait.resolve(None)
        if wait.is_resolved:
            return

        def answered(reply: Reply) -> None:
            # Any other reply is the leader's, which says nothing about the state of this node.
            if reply is HERE:
                self._timers.soon(lambda: wait.resolve(None))

        LeaderQuery(self._ids.next_session_id(), 0, answered).read(self._router)
        self._timers.after(RETRY_SECONDS, lambda: self._read_own_state(wait, tries - 1))
