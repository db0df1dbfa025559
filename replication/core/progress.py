"""What the leader knows of one peer's log, and how much it may send it.

States::

    PROBE      where the logs agree is not known: one append at a time, then wait for its answer
    REPLICATE  they agree up to ``match``: appends follow each other, up to the window
    SNAPSHOT   a snapshot replaces the entries that the peer needs: nothing is sent until it has arrived or failed

    PROBE ─ acknowledged ─► REPLICATE ─ refused, or unreachable ─► PROBE
    either ─ snapshot due ─► SNAPSHOT ─ sent, failed, or caught up past it ─► PROBE (or REPLICATE, when acknowledged)

Guarantees: ``match < next``; ``match`` never decreases, unless the peer reports that it has lost acknowledged
entries (``lost``). The window counts messages and bytes; an append is let through while neither is used up, so the
bytes in flight stay under ``inflight_bytes_max`` plus one append.
Leaves to the caller: choosing the state transitions, and resuming a paused peer on each heartbeat reply.
Reference: Raft thesis, sections 3.5 and 10.2.2 (pipelining); etcd-io/raft, package tracker.
"""

from __future__ import annotations

from collections import deque
from enum import Enum


class ProgressState(Enum):
    """How the leader replicates to a peer."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


PROBE = ProgressState.PROBE
REPLICATE = ProgressState.REPLICATE
SNAPSHOT = ProgressState.SNAPSHOT
REPEATED_BYTES_MAX = 4096
"""A probe is repeated after each heartbeat. A longer one fills the window, so that it is repeated without entries."""


class Progress:
    """The leader's view of one peer."""

    __slots__ = (
        "_inflight_bytes",
        "_inflight_bytes_max",
        "_inflight_messages_max",
        "append_commit",
        "busy_ticks",
        "commit_bound",
        "commit_holds",
        "commit_sent",
        "has_snapshot",
        "inflight",
        "is_awaited",
        "is_empty_append_due",
        "is_fetching",
        "is_heard",
        "is_learner",
        "is_window_full",
        "lost_round",
        "lost_seen",
        "lost_until",
        "match",
        "next",
        "pending_snapshot",
        "read_round",
        "recent_active",
        "state",
        "was_active",
    )

    def __init__(
        self,
        next_index: int,
        inflight_messages_max: int,
        inflight_bytes_max: int,
        is_learner: bool = False,
        recent_active: bool = False,
    ) -> None:
        assert next_index > 0
        assert inflight_messages_max > 0
        assert inflight_bytes_max > 0
        self.match = 0
        """The last index that is durable on the peer and matches the leader's log."""
        self.next = next_index
        """The first index to send next."""
        self.state = PROBE
        self.is_learner = is_learner
        self.recent_active = recent_active
        """The peer has responded since the flag was last cleared (CheckQuorum)."""
        self.was_active = False
        """The value of ``recent_active`` when it was last cleared."""
        self.busy_ticks = 0
        """Ticks since the peer's last message during which it counted as active because it was known to be busy."""
        self.pending_snapshot = 0
        """In SNAPSHOT: the last index of the snapshot that is on its way; otherwise 0."""
        self.has_snapshot = False
        """In PROBE: a snapshot has just arrived, so the peer gets another one only if the entries after it are gone."""
        self.lost_seen = False
        """The peer reported a loss of entries in this term. Appends carry this flag to confirm that the leader knows.
        """
        self.lost_round = 0
        """The first ReadIndex round after the leader resumed replication to a peer that lost entries."""
        self.is_awaited = False
        """Send nothing until an answer comes: a probe is under way, or the window is full."""
        self.is_fetching = False
        """The entries to send next are being read from disk."""
        self.is_empty_append_due = False
        """Nothing was acknowledged since the last heartbeat, so its reply triggers an empty append to detect losses."""
        self.commit_sent = 0
        """The commit index last sent to the peer."""
        self.commit_bound = 0
        """The highest index that this leader has enabled the peer to commit, whether or not the message arrived."""
        self.commit_holds = 0
        """While this is above zero, the peer is told of no further commits."""
        self.is_heard = True
        """The peer has responded since ``append_commit`` was last set."""
        self.append_commit = 0
        """The commit index that appends to the peer carry."""
        self.read_round = 0
        """The newest ReadIndex round that the peer has answered."""
        self.lost_until = 0
        """With ``lost_seen``, the index at which the peer has regained what it lost; 0 until the first append."""
        self.inflight: deque[tuple[int, int]] = deque()
        """Last index and bytes of each append sent and not acknowledged, in order; empty unless REPLICATE."""
        self.is_window_full = False
        """Whether no append with entries may be sent, resumed or not."""
        self._inflight_bytes = 0
        self._inflight_messages_max = inflight_messages_max
        self._inflight_bytes_max = inflight_bytes_max

    def __repr__(self) -> str:
        flags = "".join(
            f" {word}"
            for word, is_set in (
                (f"pending-snapshot={self.pending_snapshot}", self.state is SNAPSHOT),
                ("paused", self.is_paused),
                ("inactive", not self.recent_active),
                ("learner", self.is_learner),
                ("lost-seen", self.lost_seen),
            )
            if is_set
        )
        inflight = f" inflight={len(self.inflight)}" if self.inflight else ""
        return f"{self.state.value} match={self.match} next={self.next}{inflight}{flags}"

    @property
    def is_active(self) -> bool:
        """Whether the peer has responded in this or the previous election timeout."""
        return self.recent_active or self.was_active

    @property
    def is_paused(self) -> bool:
        """Whether nothing may be sent now, not even an append without entries."""
        return self.is_awaited or self.state is SNAPSHOT

    def lacks_commit(self, committed: int) -> bool:
        """Return whether a heartbeat would raise the commit index that the peer was sent."""
        return self.commit_sent < committed and self.match > self.commit_sent and not self.commit_holds

    def responded(self) -> None:
        """Record a reply of any kind."""
        self.recent_active = self.is_heard = True
        self.busy_ticks = 0

    def may_commit(self, index: int) -> None:
        """Record that a message enables the peer to commit up to ``index``."""
        if index > self.commit_bound:
            self.commit_bound = index

    def become_probe(self) -> None:
        """Go back to probing for the match index, starting after the snapshot if one was sent."""
        has_snapshot = self.state is SNAPSHOT
        self._become(PROBE, max(self.match, self.pending_snapshot) + 1)
        self.has_snapshot = has_snapshot

    def become_replicate(self) -> None:
        """Stream from ``match`` on."""
        self._become(REPLICATE, self.match + 1)

    def become_snapshot(self, last_index: int) -> None:
        """Wait for the snapshot up to ``last_index`` that was just asked for."""
        self._become(SNAPSHOT, last_index + 1)
        self.pending_snapshot = last_index

    def snapshot_failed(self) -> None:
        """Forget the snapshot that did not arrive, and probe from what the peer is known to hold."""
        assert self.state is SNAPSHOT
        self._become(PROBE, self.match + 1)

    def sent(self, last_index: int, entries_bytes: int) -> None:
        """Record an append that ends at ``last_index``.

        An empty append ends just before ``next``. It takes no room in the window, but can still pause the peer: a probe
        waits for its reply, and a peer with a full window gets one empty append per heartbeat.
        """
        assert self.state is not SNAPSHOT
        if self.state is PROBE:
            self.is_awaited = True
            if entries_bytes > REPEATED_BYTES_MAX:
                self.is_window_full = True
            return
        if last_index >= self.next:
            self.next = last_index + 1
            self.inflight.append((last_index, entries_bytes))
            self._inflight_bytes += entries_bytes
            self._measure_window()
        if self.is_window_full:
            self.is_awaited = True

    def resume(self) -> None:
        """Let one more append through, because the peer has answered a heartbeat."""
        self.is_awaited = False

    def acknowledged(self, index: int) -> bool:
        """Record that the peer holds everything up to ``index``; return whether ``match`` increased.

        In PROBE, a reply that only confirms ``match`` also ends the probing. The caller checks for that.
        """
        inflight = self.inflight
        while inflight and inflight[0][0] <= index:
            self._inflight_bytes -= inflight.popleft()[1]
            if self.is_window_full:
                self._measure_window()
        if index <= self.match:
            return False
        self.match = index
        if self.next <= index:
            self.next = index + 1
        self.is_awaited = self.is_window_full
        return True

    def refused(self, previous_index: int, hint_index: int) -> bool:
        """Record that the peer lacks the entry at ``previous_index``, and can match at most up to ``hint_index``.

        Return False for a stale reply. Otherwise ``next`` was moved back, and the caller changes to PROBE.
        """
        if self.state is REPLICATE:
            if previous_index <= self.match:
                return False
            self.next = self.match + 1
            return True
        # While probing, only the reply to the latest probe counts.
        if self.state is SNAPSHOT or previous_index != self.next - 1:
            return False
        self.next = max(min(previous_index, hint_index + 1), self.match + 1)
        self.is_awaited = False
        return True

    def lost(self, hint_index: int) -> None:
        """Record that the peer lost acknowledged entries: reset ``match``, and probe from its last entry."""
        next_index = min(self.next, hint_index + 1)
        self.match = 0
        self.lost_seen = True
        self.lost_until = 0
        self._become(PROBE, next_index)

    def _become(self, state: ProgressState, next_index: int) -> None:
        self.state = state
        self.next = next_index
        self.pending_snapshot = 0
        self.has_snapshot = False
        self.is_awaited = False
        self.is_fetching = False
        self.is_window_full = False
        self.inflight.clear()
        self._inflight_bytes = 0

    def _measure_window(self) -> None:
        has_too_many = len(self.inflight) >= self._inflight_messages_max
        self.is_window_full = has_too_many or self._inflight_bytes >= self._inflight_bytes_max
