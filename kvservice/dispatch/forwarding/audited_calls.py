"""Keeps the forwarded calls that have audited commands until this node has applied them (node/audit).

The leader's reply often comes first, but only the entry gives the index, and shows which commands had an effect.

Guarantees: a call that this node will not find in its log leaves an event with an unknown outcome, unless the leader
has refused it.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from functools import partial
from typing import Final, cast

from msgspec.structs import replace

from kvservice.dispatch.batch import Call
from kvservice.dispatch.forwarding.pending_call import PendingCall
from kvservice.dispatch.status import ReplicaStatus
from kvservice.node.audit import AuditTrail
from kvservice.protocol.session import Session

KEPT_SECONDS: Final = 10.0
"""How often a kept call is checked. It is dropped once it is answered and this node has caught up."""
BEHIND_ENTRIES: Final = 100
"""Under load, a follower that has caught up always has a few entries to apply."""
KEPT_MAX: Final = 10_000
"""Beyond this, the oldest call counts as lost. Only a follower that applies nothing collects so many."""


class _Sender(Session):
    """A client as it was when it sent a call. Once it has the reply, it may log in as another user."""

    sends_audited = True

    def __init__(self, session: Session) -> None:
        author = session.author_of(None)
        super().__init__(author.id, author.address, author.local_address, author.created_s)
        self.user, self.name, self.relayed_over = author.user, author.name, author.relayed_over
        self.session = session


class AuditedCalls:
    """The kept calls of one node."""

    def __init__(
        self,
        status: ReplicaStatus,
        is_waiting: Callable[[int], bool],
        call_later: Callable[[float, Callable[[], None]], object],
    ) -> None:
        self.trail: AuditTrail
        self.by_id: dict[int, PendingCall] = {}
        """Copies of the forwarder's records, which keep their commands if these are replaced by errors there."""
        self._after_index: dict[int, int] = {}
        """For the calls that were not found in the log yet, the applied index when they were taken."""
        self._status = status
        self._is_waiting = is_waiting
        self._call_later = call_later

    def keep(self, call_id: int, waiting: PendingCall) -> None:
        """Keep a call if it has an audited command."""
        call = waiting.call
        if not any(any(self.trail.audited_in(*each)) for each in zip(call.specs, call.commands, strict=True)):
            return
        if len(self.by_id) >= KEPT_MAX:
            self._lose(next(iter(self.by_id)))
        kept = self.by_id[call_id] = copy(waiting)
        kept.call = replace(call, session=_Sender(call.session))
        self._after_index[call_id] = self._status.node.applied_index
        self._call_later(KEPT_SECONDS, partial(self._check, call_id))

    def found(self, call_id: int) -> None:
        """Note that an entry has a call. The call stays, because the leader may have divided it."""
        self._after_index.pop(call_id, None)

    def answered_as_unknown(self, call: Call) -> None:
        """Write the events of a call that has got an error with an unknown outcome."""
        for call_id, kept in [*self.by_id.items()] if call.session.sends_audited else ():
            if cast("_Sender", kept.call.session).session is call.session and kept.since_ns == call.arrived_ns:
                self._lose(call_id)

    def lose_all(self) -> None:
        """Write the events of all calls that were not found, because a snapshot has replaced their entries."""
        for call_id in [*self.by_id]:
            self._lose(call_id)

    def _lose(self, call_id: int) -> None:
        call = self.by_id.pop(call_id).call
        if (index := self._after_index.pop(call_id, None)) is not None:
            self.trail.lost(call.session, call.db, zip(call.specs, call.commands, strict=True), after_index=index)

    def _check(self, call_id: int) -> None:
        node = self._status.node
        is_behind = node.applied_index < node.last_index - BEHIND_ENTRIES
        is_behind |= node.leader_id is None or self._status.is_cut_off
        if call_id in self._after_index and (is_behind or self._is_waiting(call_id)):
            self._call_later(KEPT_SECONDS, partial(self._check, call_id))
        else:
            self.by_id.pop(call_id, None)
            self._after_index.pop(call_id, None)
