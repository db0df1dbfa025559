"""Grants read leases to other voters, and honours them. Every node does this, whatever its ``read_mode``.

A node in the mode follower-lease holds a lease once the leader and a majority have granted it
(replication/follower_lease_node). Each grant is a *promise* that outlasts the lease:

1. The leader grants only after its first commit, and only to a voter that keeps up. It names a *floor*, at least its
   commit index, which the holder's log must reach.
2. While its promise lasts, the leader commits nothing that the holder has not acknowledged. Only the clock, the
   holder's release or its removal from the cluster ends a promise. A broken connection does not, since the holder may
   still be serving reads.
3. A vote reports how much longer the voter's promises last. For that time, a new leader takes every other voter for a
   holder, until that voter acknowledges an entry of the new term. With an unapplied membership change in its log, it
   does not know all voters, and commits nothing.
4. A node notes on disk that leases are in use before it asks for one or grants one. If it starts with that note, it
   assumes that it has just granted the longest lease. The note is removed when leases have been unused for a while.
5. The leader recalls the lease of a holder that delays commits (replication/lease_recalls).

The voters of a later leader include either the holder, whose lease has ended with its term, or a grantor, whose vote
reports the promise. So every entry that any leader commits is in the holder's log.

Guarantees: that holds unless another node's clock runs a seventh faster than the holder's. Leases only delay commits,
so no clock can endanger a write. Grants and recalls go only to peers that have asked for a lease.
Leaves to the caller: dropping lease messages of other terms, a clock that keeps running while the process is stopped,
and writing the note before a node starts in quarantine, because it has lost any earlier note.
Reference: Raft thesis, section 6.4.1.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from replication.core.messages import LeaseGrant, LeaseRecall, LeaseRelease, LeaseRequest
from replication.core.progress import Progress
from replication.core.raft import LEADER, Raft
from replication.lease_recalls import LeaseRecalls
from replication.log_time import LogTime
from replication.ports import LeaseNote, Transport

LEASE_MS_MAX: Final = 500
"""A node that starts assumes a lease of this length, whichever version has asked for it. No version may raise it."""
NOTE_KEPT_MS: Final = 60_000
"""The note stays for this long after the last request, so that occasional reads do not keep rewriting it."""
UNKNOWN_VOTER: Final = ""
"""Stands for the voters of an unapplied membership change."""
NO_PROGRESS: Final = Progress(1, 1, 1)
"""That of a holder which is no peer, and so acknowledges nothing."""


def promise_ms(lease_ms: int) -> int:
    """Return how long a grant binds its grantor. The constant covers the rounding of up to three clocks."""
    return lease_ms * 8 // 7 + 3


class Promise(NamedTuple):
    """What a leader owes one holder."""

    until_ms: int
    number: int | None
    """The newest request that this leader has granted; None if it has only inherited the promise."""


class LeaseGrants:
    """The promises of one node."""

    def __init__(
        self, raft: Raft, transport: Transport, log_time: LogTime, clock_ms: Callable[[], int], note: LeaseNote
    ) -> None:
        self.holders: dict[str, Promise] = {}
        """On the leader, the peers that may hold a lease."""
        self.recalls = LeaseRecalls(raft, log_time, clock_ms)
        self._raft = raft
        self._transport = transport
        self._log_time = log_time
        self._clock_ms = clock_ms
        self._note = note
        self._promised_until_ms = clock_ms() + promise_ms(LEASE_MS_MAX) if note.is_durable else 0
        """When the last promise ends that this node has made, or has heard of in a vote."""
        self._note_until_ms = self._promised_until_ms
        self._awaited: list[Progress] = []
        self._committed_at_check = 0
        self._majority_index = 0
        """What this leader could commit without the holders."""

    # -- granting ------------------------------------------------------------------------------------------------------

    def note_use(self) -> bool:
        """Have the disk note that leases are in use; return whether it has, so that this node may ask and grant."""
        self._note_until_ms = self._clock_ms() + NOTE_KEPT_MS
        if not self._note.is_durable:
            self._note.write()
        return self._note.is_durable

    def requested(self, sender: str, request: LeaseRequest) -> None:
        """Grant a request of the current term, or ignore it."""
        raft = self._raft
        # Without a leader, promises have to run out: the next leader waits for them.
        if raft.is_quarantined or raft.leader is None or request.length_ms > LEASE_MS_MAX or not self.note_use():
            return
        now_ms, floor_index = self._clock_ms(), 0
        until_ms = now_ms + promise_ms(request.length_ms)
        if raft.role is LEADER:
            if not self._may_hold(sender, now_ms):
                return
            earlier = self.holders.get(sender, Promise(0, None))
            self.holders[sender] = Promise(max(earlier.until_ms, until_ms), max(earlier.number or 0, request.number))
            self._await_holders()
            floor_index = max(raft.log.committed, raft.progress[sender].match)
        self._promised_until_ms = max(self._promised_until_ms, until_ms)
        self._transport.send(sender, [LeaseGrant(raft.term, request.number, floor_index, self._log_time.now_ms())])

    def _may_hold(self, peer: str, now_ms: int) -> bool:
        raft = self._raft
        return (
            # A learner must slow no write. This also keeps a sole voter from granting, which after a restart would take
            # its whole log for committed.
            peer in raft.progress
            and raft.configuration.is_voter(peer)
            and raft.log.committed >= raft.term_start_index
            and raft.progress[peer].match >= self._committed_at_check
            and not self.recalls.is_barred(peer, now_ms)
        )

    def released(self, sender: str, release: LeaseRelease) -> None:
        """Stop waiting for a holder, unless the release is older than a request that was granted since."""
        promise = self.holders.get(sender)
        if promise is not None and promise.number is not None and release.number >= promise.number:
            self._stop_waiting_for([sender])

    # -- honouring -----------------------------------------------------------------------------------------------------

    def _await_holders(self) -> None:
        """Let commits wait for the holders as they are now."""
        self._awaited = [self._raft.progress.get(holder, NO_PROGRESS) for holder in self.holders]
        self._raft.limit_commit = self._limit_commit if self.holders else None
        if not self.holders:
            self.recalls.stop_timing()

    def _limit_commit(self, majority_index: int) -> int:
        """Return how much of what a majority has may be committed. Hot path."""
        index = self._majority_index = majority_index
        for progress in self._awaited:
            if progress.match < index:
                index = progress.match
        if self.recalls.is_timing:
            self.recalls.time_commit(majority_index, self.holders)
        return index

    def check(self) -> bool:
        """End the promises that have run out, and recall late holders; return whether that may have committed."""
        self._committed_at_check = self._raft.log.committed
        if self._note.is_durable and self._clock_ms() >= self._note_until_ms:
            self._note.remove()
        if not self.holders:
            return False
        now_ms = self._clock_ms()
        asked = [holder for holder, promise in self.holders.items() if promise.number is not None]
        for holder in self.recalls.find_late(self._majority_index, asked, now_ms):
            self._transport.send(holder, [LeaseRecall(self._raft.term)])
        ended = [holder for holder in self.holders if self._has_ended(holder, now_ms)]
        if ended:
            self._stop_waiting_for(ended)
        return bool(ended)

    def _has_ended(self, holder: str, now_ms: int) -> bool:
        promise, progress = self.holders[holder], self._raft.progress.get(holder)
        if now_ms >= promise.until_ms:
            return True
        if progress is None:
            # A removed member has that change in its log, or lacks its floor, so it holds no lease.
            return holder != UNKNOWN_VOTER
        # An acknowledgement shows that the voter is in this term, which has ended any lease of an earlier one.
        return promise.number is None and progress.match > 0

    def _stop_waiting_for(self, holders: list[str]) -> None:
        for holder in holders:
            del self.holders[holder]
        self._await_holders()
        self._raft.commit_limit_raised()

    # -- elections -----------------------------------------------------------------------------------------------------

    def promised_ms(self) -> int:
        """Return what a vote has to report."""
        return max(0, self._promised_until_ms - self._clock_ms())

    def inherit(self, promised_ms: int) -> None:
        """Take over the promises that a vote reports."""
        if promised_ms:
            until_ms = self._clock_ms() + min(promised_ms, promise_ms(LEASE_MS_MAX))
            self._promised_until_ms = max(self._promised_until_ms, until_ms)

    def leadership_changed(self) -> None:
        """Forget the holders of a leadership that has ended, and as a new leader wait for those of earlier terms."""
        raft = self._raft
        voters: list[str] = []
        if raft.role is LEADER and self.promised_ms():
            voters = [peer for peer in raft.peers if raft.configuration.is_voter(peer)]
            if raft.log.configuration_indexes:
                voters.append(UNKNOWN_VOTER)
        self.holders = dict.fromkeys(voters, Promise(self._promised_until_ms, None))
        self._await_holders()
        self._majority_index = 0
        self.recalls.stop_timing()
