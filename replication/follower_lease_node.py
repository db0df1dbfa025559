"""Holds a read lease (``read_mode`` follower-lease), on a follower as on the leader.

A voter whose clients have read within WANTED_MS asks for a lease several times within its length. It holds one once the
leader and a majority, in which it counts itself, have granted the same request in its term. The lease runs from when
the node asked, and ends early with the term, the leader or the configuration. replication/lease_grants has what the
grantors promise.

The lease also ends when the wall clock passes its end. That limits the harm of a paused virtual machine, whose clocks
stand still, to the time until its wall clock is corrected.

Guarantees: while ``holds_lease``, this node's log has every entry that any leader has committed. A node that is
recalled, stops or should not hold a lease releases it, so that writers do not wait for it to run out.
Leaves to the caller: asking ``holds_lease`` only after the read has been received, and on a follower, that no unapplied
entry concerns the read (kvservice/dispatch/reads/local_reads).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from replication.core.membership import Configuration
from replication.core.messages import (
    LeaseGrant,
    LeaseMessage,
    LeaseRecall,
    LeaseRelease,
    LeaseRequest,
)
from replication.core.quorum import is_granted
from replication.node import LEADER, Node

RENEWALS: Final = 4
"""Requests within the length of a lease, so that it survives two that are lost or late."""
WANTED_MS: Final = 2000
RELEASED_MS: Final = 250
"""A node that has released its lease of its own accord does not ask for this long, because the cause may return."""
FIRST_NUMBER_MAX: Final = 1 << 60


class Request(Struct):
    """A request for a lease, and its grants so far."""

    asked_ms: int
    asked_wall_ms: int
    configuration: Configuration
    grantors: set[str]
    of_leader: LeaseGrant | None = None


class Lease(Struct, frozen=True):
    """A granted request."""

    term: int
    configuration: Configuration | None
    end_ms: int = 0
    end_wall_ms: int = 0
    floor_index: int = 0
    leader_offset_ms: int = 0
    """The leader's log time minus the lease clock; too high by the time that the request took to arrive."""


NO_LEASE: Final = Lease(0, None)


class FollowerLeaseNode(Node):
    """A node that holds a read lease while its clients read."""

    lease_ms: int
    """The length of a lease; to be set before the start, like the next."""
    should_hold_lease: Callable[[], bool]
    """Returns whether all members know read leases, and this node can keep up with the leader."""
    has_read = False
    """Set by the caller whenever a client reads."""

    _lease = NO_LEASE
    _has_asked = False
    """Whether the leader may be waiting for this node."""
    _wanted_until_ms = _next_request_ms = 0

    def start(self) -> None:
        """Start the node."""
        # A grant for an earlier process of this node must match no request.
        self._number = self.raft.random_below(FIRST_NUMBER_MAX)
        self._requests: dict[int, Request] = {}
        """The last RENEWALS requests, by number, unless they were granted."""
        super().start()

    def stop(self) -> None:
        """Release the lease, and refuse everything from now on."""
        self._release()
        super().stop()

    # -- reading -------------------------------------------------------------------------------------------------------

    def holds_lease(self) -> bool:
        """Return whether this node's log has all committed entries at this moment. Hot path."""
        raft, log, lease = self.raft, self._log, self._lease
        return (
            self.lease_clock_ms() < lease.end_ms
            and self._wall_clock_ms() < lease.end_wall_ms
            # With a last entry of this term, the whole log is a part of the leader's.
            and lease.term == raft.term == log.last_term
            and log.last_index >= lease.floor_index
            and lease.configuration is raft.configuration
            # The leader stops waiting for a member once it has applied its removal.
            and not log.configuration_indexes
            and self._restoring is None
            and not self.is_stopped
        )

    @property
    def has_applied_all(self) -> bool:
        """Whether the state machine has every entry that this node knows to be committed. Hot path."""
        # The core counts entries as applied as soon as the driver has taken them.
        return self._log.applied == self._log.committed and not (self._unfinished or self._is_advancing)

    def leader_time_ms(self) -> int:
        """On a follower with a lease, return a time that is behind neither the leader's clock nor any entry."""
        return max(self.lease_clock_ms() + self._lease.leader_offset_ms, self.log_time.last_ms)

    # -- asking --------------------------------------------------------------------------------------------------------

    def ticks_until_due(self) -> int:
        """Return for how many ticks the caller may sleep."""
        is_wanted = self.has_read or self.lease_clock_ms() < self._wanted_until_ms
        return 1 if is_wanted else super().ticks_until_due()

    def pass_ticks(self, count: int) -> None:
        """Advance by some ticks, and then renew or release the lease."""
        super().pass_ticks(count)
        now_ms = self.lease_clock_ms()
        if self.has_read:
            self.has_read, self._wanted_until_ms = False, now_ms + WANTED_MS
        if now_ms >= self._wanted_until_ms or self.is_stopped:
            return
        if not self.should_hold_lease():
            if self._has_asked:
                self._release()
                self._next_request_ms = now_ms + RELEASED_MS
        elif now_ms >= self._next_request_ms and self._may_ask() and self.grants.note_use():
            self._ask(now_ms)

    def _may_ask(self) -> bool:
        raft = self.raft
        if raft.leader is None or raft.is_quarantined or not raft.configuration.is_voter(raft.name):
            return False
        # Before its first commit, a leader does not know how much of its log is committed.
        return raft.role is not LEADER or self._log.committed >= raft.term_start_index

    def _ask(self, now_ms: int) -> None:
        raft = self.raft
        self._number += 1
        self._has_asked, self._next_request_ms = True, now_ms + self.lease_ms // RENEWALS
        self._requests.pop(self._number - RENEWALS, None)
        self._requests[self._number] = Request(now_ms, self._wall_clock_ms(), raft.configuration, {raft.name})
        if raft.role is LEADER:
            self._ask_followers(self._number)
        else:
            self._send_to_leader(LeaseRequest(raft.term, self._number, self.lease_ms))

    def _ask_followers(self, number: int) -> None:
        raft = self.raft
        for peer in raft.peers:
            if peer != raft.leader and raft.configuration.is_voter(peer):
                self.transport.send(peer, [LeaseRequest(raft.term, number, self.lease_ms)])

    def _send_to_leader(self, message: LeaseMessage) -> None:
        raft = self.raft
        if raft.leader is not None and raft.role is not LEADER:
            self.transport.send(raft.leader, [message])

    def _granted(self, sender: str, grant: LeaseGrant) -> None:
        request = self._requests.get(grant.number)
        if request is None:
            return
        request.grantors.add(sender)
        if grant.floor_index:
            request.of_leader = grant
        configuration, of_leader = request.configuration, request.of_leader
        if not is_granted(configuration.voters, request.grantors, configuration.outgoing):
            # The followers are asked second, so that their promises run out while the leader is silent.
            if grant is of_leader:
                self._ask_followers(grant.number)
        elif of_leader is not None or self.raft.role is LEADER:
            self._requests = {number: each for number, each in self._requests.items() if number > grant.number}
            self._lease = Lease(
                grant.term,
                configuration,
                request.asked_ms + self.lease_ms,
                request.asked_wall_ms + self.lease_ms,
                of_leader.floor_index if of_leader else 0,
                of_leader.now_ms - request.asked_ms if of_leader else 0,
            )

    # -- giving it up --------------------------------------------------------------------------------------------------

    def _drop(self) -> None:
        self._lease, self._requests, self._has_asked = NO_LEASE, {}, False

    def _release(self) -> None:
        if self._has_asked:
            self._drop()
            self._send_to_leader(LeaseRelease(self.raft.term, self._number))

    def _change_leadership(self) -> None:
        self._drop()
        super()._change_leadership()

    # -- messages ------------------------------------------------------------------------------------------------------

    def _step_lease(self, sender: str, message: LeaseMessage) -> None:
        if type(message) is LeaseGrant:
            self._granted(sender, message)
        elif type(message) is LeaseRecall:
            # The release is repeated, in case an earlier one was lost.
            self._drop()
            self._send_to_leader(LeaseRelease(self.raft.term, self._number))
        else:
            super()._step_lease(sender, message)
