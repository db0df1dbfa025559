"""ReadIndex: confirms that a leader may serve reads without writing them to the log.

A read may be served once the leader knows that no later leader had been elected when the read arrived. It learns this
when a majority answers messages sent after the read. Every append and heartbeat carries the newest round number, and
the reply echoes it. A round is confirmed when a majority has answered it or a later one. A reply that was already in
flight when the read arrived has a lower number, and does not count.

States of a read: waiting → joined (a round began after it came) → confirmed → served by the driver once applied.

Guarantees: at most one round of heartbeats sent only for reads is outstanding; appends carry rounds at no cost. A round
that is still unanswered at the second tick is repeated, to all voters.
Leaves to the caller: starting no round before the first commit of the leader's term, and bounding the waiting reads.
Reference: Raft thesis, section 6.4.
"""

from __future__ import annotations

from collections import deque

from replication.core.messages import ReadReady

TIMED_ROUNDS_MAX = 16
"""Heartbeat rounds whose start time is kept for the lease: more than fit into the minimum election timeout."""


class ReadRounds:
    """The reads of one leader in one term."""

    __slots__ = (
        "_last_ticked",
        "_timed",
        "asked",
        "confirmed",
        "dedicated",
        "is_repeated",
        "joined",
        "lease_tick",
        "peers",
        "round",
        "waiting",
    )

    def __init__(self) -> None:
        self.round = 0
        """The number that messages carry now."""
        self.waiting: list[int] = []
        """Reads that have not joined a round."""
        self.joined: deque[tuple[int, int, list[int]]] = deque()
        """(round, commit index at its start, reads), of rounds that are not confirmed."""
        self.confirmed = 0
        """The last round that a majority has answered."""
        self.asked = 0
        """The last round that a majority was asked for."""
        self.dedicated = 0
        """The last round for which heartbeats were sent."""
        self.is_repeated = False
        """Whether a round timed out, which suggests that one of the peers asked is down."""
        self.peers: list[str] | None = None
        """The peers that are asked for a round without appends. They are chosen anew after each tick."""
        self.lease_tick = -1
        """The tick at which the newest confirmed lease round began; -1 if there is none."""
        self._timed: deque[tuple[int, int]] = deque(maxlen=TIMED_ROUNDS_MAX)
        self._last_ticked = 0

    @property
    def is_asking(self) -> bool:
        """Whether any round is waiting for replies."""
        return bool(self.joined or self._timed)

    @property
    def is_heartbeat_due(self) -> bool:
        """Whether reads wait for a round that no majority was asked for, and heartbeats may be sent for it."""
        return bool(self.joined) and self.joined[-1][0] > self.asked and self.dedicated <= self.confirmed

    def start(self, commit_index: int) -> None:
        """Begin a round that all waiting reads join; messages must carry it from now on."""
        self.round += 1
        self.joined.append((self.round, commit_index, self.waiting))
        self.waiting = []

    def start_timed(self, tick: int) -> None:
        """Begin a round for the lease at ``tick``."""
        self.round += 1
        self._timed.append((self.round, tick))

    def confirm(self, answered: int) -> list[ReadReady]:
        """Record that a majority has answered round ``answered``; return the reads that this confirms."""
        if answered <= self.confirmed:
            return []
        assert answered <= self.round
        self.confirmed = answered
        self.is_repeated = False
        while self._timed and self._timed[0][0] <= answered:
            self.lease_tick = self._timed.popleft()[1]
        ready: list[ReadReady] = []
        while self.joined and self.joined[0][0] <= answered:
            _, index, contexts = self.joined.popleft()
            for context in contexts:
                ready += (ReadReady(context, index),)
        return ready

    def tick(self) -> None:
        """Repeat a round that began before the previous tick: messages were lost, or a disk is slow."""
        if self.joined and self.joined[0][0] <= self._last_ticked:
            self.asked = self.dedicated = self.confirmed
            self.is_repeated = True
        self._last_ticked = self.round
        self.peers = None

    def drop(self) -> list[int]:
        """Remove and return the unconfirmed reads, when the leader steps down."""
        lost = [context for _, _, contexts in self.joined for context in contexts] + self.waiting
        self.joined.clear()
        self.waiting = []
        return lost
