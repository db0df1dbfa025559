"""Ranks successors by their ``leader_priority``, and decides when a leader hands over for that reason alone.

Elections ignore priorities, so a failover takes as long as without them. The winner hands over later, to a voter of
higher priority that has been a good successor for a while: able to serve, fit (cluster/fitness), caught up, and in
contact with every member that the leader hears from. That while doubles with each *setback* of the voter, which is a
lost leadership or a failed transfer to it. So a voter that keeps crashing soon stops getting the leadership.

Guarantees: with equal priorities nothing is decided here. A leader hands over for priority only to a higher one, and no
sooner than STEADY_MS after its election or its last attempt. A member whose version reports no priority has priority 0.
Leaves to the caller: carrying each node's `Candidacy`, judging who is fit, and the transfer itself (cluster/fitness).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Struct

from replication.core.leader import successor
from replication.core.quorum import is_granted
from replication.core.raft import Raft

STEADY_MS: Final = 10_000
"""For how long a voter must have been a good successor. It is longer than a node needs to notice that it is unfit."""
STEADY_MS_MAX: Final = 300_000
"""The same after many setbacks. Twice this time without trouble makes up for all of them."""
CHOSEN_MS: Final = 300_000
"""For how long a leader that an operator has chosen ignores priorities. `redan ctl transfer` names this time."""

Successor = Callable[[Raft, Callable[[str], bool]], str]
"""Returns the voter that should lead next, among those that the function does not exclude; "" if there is none."""


class Candidacy(Struct, frozen=True, omit_defaults=True):
    """What a node tells the others. While it knows of no priority above 0, it sends the defaults."""

    priority: Annotated[int, Meta(ge=0, lt=2**32)] = 0
    able_ms: int = 0
    """For how long this process has been able to lead; 0 if it is not. So the others notice even a quick restart."""
    cannot_vote: bool = False
    misses: tuple[str, ...] = ()
    """The members from which it has not heard lately."""
    chosen_term: int = 0
    """The last term whose leader an operator has chosen through this node."""


NO_CANDIDACY: Final = Candidacy()


class _Setbacks(NamedTuple):
    last_ms: int
    steady_ms: int


def is_changing(raft: Raft) -> bool:
    """Return whether the leader has a change of members under way."""
    return raft.configuration.is_joint or raft.log.applied < raft.pending_configuration_index


class Priorities:
    """The members' priorities as one node knows them."""

    def __init__(self, priority: int, raft: Raft, now_ms: Callable[[], int]) -> None:
        self._priority = priority
        self._raft = raft
        self._now_ms = now_ms
        self._peers: dict[str, Candidacy] = {}
        self._able_since_ms: int | None = None
        self._setbacks: dict[str, _Setbacks] = {}
        self._last_leader = self._asked = ""
        self._term = self._chosen_term = self._chosen_until_ms = 0
        self._good_since_ms: dict[str, int] = {}
        """On the leader, the voters that have been good successors at every check since a time in this term."""
        self.on_asked: Callable[[str], None] = lambda _target: None

    def of(self, name: str) -> int:
        """Return a member's last known priority."""
        return self._priority if name == self._raft.name else self._peers.get(name, NO_CANDIDACY).priority

    def received(self, peer: str, candidacy: Candidacy) -> None:
        """Take a member's report."""
        self._peers[peer] = candidacy
        if not candidacy.able_ms:
            self._good_since_ms.pop(peer, None)
        if candidacy.chosen_term == self._raft.term != self._chosen_term and self._raft.leader == self._raft.name:
            self.keep_leader()

    def keep_leader(self) -> None:
        """Note that an operator has chosen the leader of this term."""
        self._chosen_term, self._chosen_until_ms = self._raft.term, self._now_ms() + CHOSEN_MS

    def candidacy(self, heard: Collection[str], *, is_able: bool, can_vote: bool) -> Candidacy:
        """Return this node's report. ``heard``: the members whose reports are recent."""
        now_ms = self._now_ms()
        if not (is_able and can_vote):
            self._able_since_ms = None
        elif self._able_since_ms is None:
            self._able_since_ms = now_ms
        if not self._priority and not any(its.priority for its in self._peers.values()):
            return NO_CANDIDACY
        able_ms = 0 if self._able_since_ms is None else max(1, now_ms - self._able_since_ms)
        misses = tuple(peer for peer in self._raft.peers if peer not in heard)
        return Candidacy(self._priority, able_ms, not can_vote, misses, self._chosen_term)

    def check(self, heard: Collection[str], is_fit: Callable[[str], bool]) -> None:
        """Count setbacks, and on the leader find the good successors. Call this once a second."""
        raft, now_ms = self._raft, self._now_ms()
        self._peers = {peer: its for peer, its in self._peers.items() if peer in raft.peers}
        self._count_setbacks()
        before = self._good_since_ms if self._term == raft.term else {}
        self._term = raft.term
        active = {peer: self._peers[peer] for peer, its in raft.progress.items() if its.is_active and peer in heard}
        self._good_since_ms = {
            peer: before.get(peer, now_ms) for peer in active if self._is_good(peer, active) and is_fit(peer)
        }

    def _is_good(self, peer: str, active: Mapping[str, Candidacy]) -> bool:
        raft, its = self._raft, active[peer]
        if not (its.priority and its.able_ms and raft.configuration.is_voter(peer)):
            return False
        # A member that lost its leader by the transfer would have to send its clients away.
        if any(name in active or name == raft.name for name in its.misses):
            return False
        if any(peer in other.misses for other in active.values()):
            return False
        electors = {raft.name, *(name for name, other in active.items() if not other.cannot_vote)}
        return is_granted(raft.configuration.voters, electors, raft.configuration.outgoing)

    def _count_setbacks(self) -> None:
        # Every node counts, because any of them may be the next leader.
        raft, now_ms = self._raft, self._now_ms()
        if raft.leader is not None and raft.transferee is None:
            for name in {self._last_leader, self._asked} - {raft.leader}:
                earlier = self._setbacks.get(name)
                steady_ms = STEADY_MS if earlier is None else min(2 * earlier.steady_ms, STEADY_MS_MAX)
                self._setbacks[name] = _Setbacks(now_ms, steady_ms)
            self._last_leader, self._asked = raft.leader, ""
        self._setbacks = {
            name: its
            for name, its in self._setbacks.items()
            if name in self._peers and min(now_ms - its.last_ms, self._peers[name].able_ms) < 2 * STEADY_MS_MAX
        }

    def _steady_ms(self, peer: str) -> int:
        return self._setbacks[peer].steady_ms if peer in self._setbacks else STEADY_MS

    def due(self) -> str:
        """Return the voter to which this leader should now hand over for its priority; "" if there is none."""
        raft, now_ms = self._raft, self._now_ms()
        is_chosen = self._chosen_term == raft.term and now_ms < self._chosen_until_ms
        if is_chosen or not self._good_since_ms or is_changing(raft):
            return ""
        steady = [
            peer
            for peer, since_ms in self._good_since_ms.items()
            if self.of(peer) > self._priority
            and min(now_ms - since_ms, self._peers[peer].able_ms) >= self._steady_ms(peer)
        ]
        return self._highest(steady)

    def asked(self, target: str) -> None:
        """Note that a transfer to ``due`` has begun. Writes wait during each, so every voter's time starts again."""
        self._asked = target
        self.on_asked(target)
        self._good_since_ms = dict.fromkeys(self._good_since_ms, self._now_ms())

    def successor(self, raft: Raft, is_excluded: Callable[[str], bool]) -> str:
        """Return the voter that should lead next when this one cannot stay: a `Successor`."""
        usual = successor(raft, is_excluded)
        if not usual or self._term != raft.term:
            return usual

        def is_better(peer: str) -> bool:
            progress = raft.progress.get(peer)
            # It may have died since the last check, and writes would wait until the transfer is given up.
            if progress is None or progress.recent_active < raft.progress[usual].recent_active:
                return False
            # One setback is an ordinary restart, as in a rolling upgrade.
            is_trusted = self._steady_ms(peer) == STEADY_MS or self._peers[peer].able_ms >= self._steady_ms(peer)
            return is_trusted and self.of(peer) > self.of(usual) and not is_excluded(peer)

        return self._highest([peer for peer in self._good_since_ms if is_better(peer)]) or usual

    def _highest(self, peers: Collection[str]) -> str:
        top = max(map(self.of, peers), default=0)
        return successor(self._raft, lambda peer: peer not in peers or self.of(peer) < top)
