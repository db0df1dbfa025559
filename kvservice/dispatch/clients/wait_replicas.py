"""WAIT and WAITAOF: waits until enough other members have a session's writes on disk.

A write is acknowledged once a majority has it, so any node can vouch for a majority at once. Only a larger count needs
waiting. The index to wait for is the applied index when the command arrives, which covers all of the session's writes
except one whose outcome was unknown. After such a write the reply is 0, at once, until another write is applied.

Only the leader knows each member's progress. A follower sends it the command with a timeout of at most ``PIECE_MS``,
again and again, so that nothing stays behind on the leader when the client disconnects, and a new leader is found.
Each of these timeouts is shorter than the remaining time, so the leader's latest count is there when time runs out.

Guarantees: a member counts only if it has the same entry on disk. The reply comes when the count is reached or time
runs out, and never claims more than is certain.
Leaves to the caller: checking the arguments (node/commands/server).
Reference: the Redis command pages of WAIT and WAITAOF.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.dispatch.forwarding.leader_query import HERE, LeaderQuery
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args

POLL_SECONDS_MIN: Final = 0.001
"""The first delay between polls. A third member is usually some 100 us behind the second."""
POLL_SECONDS_MAX: Final = 0.02
PIECE_MS: Final = 1_000

Answer = Callable[[int, bool], Reply]
"""Builds the reply from the number of other members that have the entry, and whether the leader has it on disk."""
IsEnough = Callable[[Reply], bool]


class ReplicaWait:
    """One WAIT or WAITAOF in progress."""

    def __init__(
        self,
        this_node: ThisNode,
        status: ReplicaStatus,
        ids: UniqueIds,
        timers: Timers,
        router: Router,
        session: Session,
        args: Args,
        timeout_ms: int,
        answer: Answer,
        is_enough: IsEnough,
    ) -> None:
        # args: the command. Its last argument is the timeout, which is shortened when the leader is asked.
        self.pending = Pending(is_timed=timeout_ms > 0)
        self.pending.give_up = self._give_up
        self._this_node = this_node
        self._status = status
        self._ids = ids
        self._timers = timers
        self._router = router
        self._session = session
        self._args = args
        self._answer = answer
        self._is_enough = is_enough
        self._index = status.node.applied_index
        self._leader_reply: Reply | None = None
        """The latest count that a leader has reported."""
        self._deadline_s = timers.now() + timeout_ms / 1000 if timeout_ms else None
        self._poll_s = POLL_SECONDS_MIN
        if session.is_in_doubt:
            self.pending.resolve(answer(0, False))
            return
        if session.transaction is not None:
            # Nothing waits within a transaction.
            self.pending.resolve(self._known())
            return
        if self._deadline_s is not None:
            timers.after(timeout_ms / 1000, self._give_up)
        self._poll()

    def _poll(self) -> None:
        """Answer if the count is reached. Otherwise poll again later or, on a follower, ask the leader."""
        if self.pending.is_resolved or self._session.is_closed:
            return
        reply = self._known()
        if self._is_enough(reply):
            self.pending.resolve(reply)
        elif self._status.node.is_leader:
            self._poll_later()
        else:
            self._ask_leader()

    def _known(self) -> Reply:
        """Return the reply that this node can give for certain."""
        group = self._this_node.group
        is_leader = self._status.node.is_leader
        counted = sum(peer.is_active and peer.match_index >= self._index for peer in group.peers())
        voters = sum(member.is_voter for member in group.members())
        return self._answer(max(counted, voters // 2), is_leader and group.durable_index >= self._index)

    def _poll_later(self) -> None:
        self._timers.after(self._poll_s, self._poll)
        self._poll_s = min(2 * self._poll_s, POLL_SECONDS_MAX)

    def _ask_leader(self) -> None:
        piece_ms = PIECE_MS
        if self._deadline_s is not None:
            left_ms = round((self._deadline_s - self._timers.now()) * 1000)
            piece_ms = max(1, min(PIECE_MS, left_ms // 2))
        args = [*self._args[:-1], b"%d" % piece_ms]
        LeaderQuery(self._ids.next_session_id(), self._session.db, self._leader_replied).send(self._router, args)

    def _leader_replied(self, reply: Reply) -> None:
        if reply is HERE or isinstance(reply, ErrorReply):
            self._poll_later()
        elif self._is_enough(reply):
            self.pending.resolve(reply)
        else:
            self._leader_reply = reply
            self._poll_later()

    def _give_up(self) -> None:
        known = self._known()
        if self._leader_reply is not None and not self._status.node.is_leader:
            known = self._leader_reply
        self.pending.resolve(known)
