"""The safety invariants, which are checked continuously during a simulated run.

They have the Raft paper's names where it has one:

    election safety        at most one leader per term
    one vote               a voter votes for one candidate per term, also across restarts, unless its disk is lost
    elected                a leader has the votes of a majority (of both voter sets in a joint configuration)
    durable vote           a vote is on the voter's disk before it is sent, and is still there at the next start
    leader completeness    no node has a rival: a leader whose log contradicts an entry that the node has committed
    state machine safety   all nodes apply the same entry at an index
    order of applying      each node applies every index once, in order
    durable acknowledgment a follower acknowledges only entries that are on its disk
    quorum                 an entry that a leader applies is durable on a majority (of both voter sets if joint)
    match                  the newest leader's match index for a peer is on that peer's disk
    own term               a leader commits by counting replicas only for entries of its own term
    equal states           at the same index, all state machines are equal
    consistent keys        a database's table is intact, and its counters agree with it
    read leases            a node that holds a read lease is a voter, and has every entry that any node has committed

Guarantees: a violation raises `RuleBroken` in the event that causes it.
Leaves to the caller: reporting the events, and checking client histories (simulation/ledger).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

from kvservice.keyspace.database import Database
from kvservice.keyspace.key_table import PLACES
from kvservice.keyspace.value_types import type_of
from kvservice.keyspace.values import EXPIRY_BYTES, cost_of, key_cost

if TYPE_CHECKING:
    from replication.core.membership import Configuration
    from replication.core.messages import Entry, HardState
    from replication.node import Node

REMEMBERED: Final = 20_000
"""How many recent entries and digests are kept. A node that is further behind gets a snapshot."""
NEVER: Final = 1 << 62
PLAIN: Final = frozenset({bytes, int})


class RuleBroken(Exception):  # noqa: N818 - names the condition
    """An invariant was violated."""

    def __init__(self, rule: str, text: str) -> None:
        self.rule = rule
        super().__init__(f"{rule}: {text}")


class DurableLog:
    """The checker's record of what one disk durably holds: the term at each log index. It outlives processes.

    ``base``: entries up to here are in a snapshot. ``is_doubtful``: the disk was damaged, so the record proves nothing.
    ``unreported_from``: the lowest index affected by a write that may or may not have completed.
    """

    __slots__ = ("base", "hard_state", "is_doubtful", "last", "terms", "unreported_from")

    def __init__(self) -> None:
        self.terms: dict[int, int] = {}
        self.base = 0
        self.last = 0
        self.is_doubtful = False
        self.hard_state: HardState | None = None
        """The newest hard state that is known to be durable."""
        self.unreported_from = NEVER

    def begins(self, queued: Sequence[list[Entry] | int]) -> None:
        """Record the start of a write of entries, or of a restart of the log at a snapshot index."""
        for written in queued:
            first = written if isinstance(written, int) else written[0].index
            self.unreported_from = min(self.unreported_from, first)

    def ends(self, queued: Sequence[list[Entry] | int]) -> None:
        """Note that the write that began last is durable."""
        self.unreported_from = NEVER
        for written in queued:
            if isinstance(written, int):
                self.restart(written)
            else:
                self.append(written)

    def recovered(self, base: int, terms: dict[int, int], last: int) -> None:
        """Reset the record to the log that a starting process has recovered."""
        self.base, self.terms, self.last = base, terms, last
        self.unreported_from = NEVER

    def append(self, entries: Iterable[Entry]) -> None:
        """Note entries that became durable; one that is not after the last replaces the tail."""
        terms = self.terms
        for entry in entries:
            index = entry.index
            if index <= self.last:
                for gone in range(index, self.last + 1):
                    terms.pop(gone, None)
            terms[index] = entry.term
            self.last = index

    def restart(self, index: int) -> None:
        """Record that the log restarts after a snapshot."""
        self.terms.clear()
        self.base = self.last = index

    def forget(self, before_index: int) -> None:
        """Drop what no rule will ask for any more."""
        if before_index > self.base + REMEMBERED:
            for index in range(self.base, before_index):
                self.terms.pop(index, None)
            self.base = before_index - 1

    def holds(self, index: int, term: int) -> bool:
        """Return whether the entry is known to be durable on this disk."""
        return index <= self.base or self.terms.get(index) == term


class Rules:
    """Checks the invariants of one run. Each method records an event and raises RuleBroken on a violation."""

    def __init__(self) -> None:
        self.disks: dict[str, DurableLog] = {}
        self.leaders: dict[int, str] = {}
        self.applied_max = 0
        self.entries_applied = 0
        self.states_compared = 0
        self.compares_states = True
        """False in a run in which states are made to differ (tests/simulation/diverging_world.py)."""
        self._votes: dict[str, dict[int, str]] = {}
        self._voters: dict[tuple[int, str], set[str]] = {}
        """The nodes that have sent a vote, by term and candidate."""
        self._entries: dict[int, Entry] = {}
        self._digests: dict[int, tuple[str, int]] = {}
        self._applied: dict[str, int] = {}
        self._committed = (0, 0)
        """The index and term of the newest committed entry. Kept only in runs with read leases."""

    def started(self, name: str, applied: int) -> None:
        """Note that a process begins with a state at an index, or has restored one."""
        self._applied[name] = applied

    def leads(self, name: str, term: int, configuration: Configuration) -> None:
        """Check a node that has become the leader of a term under a configuration."""
        leader = self.leaders.setdefault(term, name)
        if leader != name:
            raise RuleBroken("election safety", f"{name} leads term {term}, and so does {leader}")
        voted = self._voters.get((term, name), set()) | {name}
        for voters in (configuration.voters, configuration.outgoing):
            if voters and sum(voter in voted for voter in voters) * 2 <= len(voters):
                raise RuleBroken("elected", f"{name} leads term {term} by votes of {sorted(voted)} out of {voters}")

    def votes(self, voter: str, candidate: str, term: int) -> None:
        """Check a vote that a node sends."""
        disk = self.disks[voter]
        if disk.hard_state is not None and (disk.hard_state.term, disk.hard_state.vote) != (term, candidate):
            raise RuleBroken(
                "durable vote", f"{voter} votes for {candidate} in term {term}, disk has {disk.hard_state}"
            )
        self._voters.setdefault((term, candidate), set()).add(voter)
        earlier = self._votes.setdefault(voter, {}).setdefault(term, candidate)
        if earlier != candidate:
            raise RuleBroken("one vote", f"{voter} votes for {candidate} in term {term}, and has voted for {earlier}")

    def loses_disk(self, voter: str) -> None:
        """Forget the votes of a node that restarts in quarantine after losing its disk.

        It can safely vote again once a leader has committed an entry without it. Any candidate that got its earlier
        vote lacks that entry, so a majority for that candidate would have refused the leader's append, or refuses the
        candidate now.
        """
        self._votes.pop(voter, None)

    def acknowledges(self, name: str, index: int) -> None:
        """Check a follower's acknowledgment that its log is durable up to an index."""
        disk = self.disks[name]
        if index > max(disk.last, disk.base) and not disk.is_doubtful:
            raise RuleBroken("durable acknowledgment", f"{name} reports {index}, its disk has {disk.last}")

    def applies(self, name: str, entry: Entry) -> None:
        """Check an entry that a node is about to apply. Hot path."""
        index = entry.index
        known = self._entries.get(index)
        if known is None:
            if index > self.applied_max:
                self._remember(entry)
        elif known != entry:
            raise RuleBroken("state machine safety", f"{name} applies {_named(entry)}, others {_named(known)}")
        expected = self._applied[name] + 1
        if index != expected:
            raise RuleBroken("order of applying", f"{name} applies {index}, {expected} is next")
        self._applied[name] = index
        self.entries_applied += 1

    def _remember(self, entry: Entry) -> None:
        self._entries[entry.index] = entry
        self.applied_max = entry.index
        if len(self._entries) > 2 * REMEMBERED:
            first = entry.index - REMEMBERED
            self._entries = {index: kept for index, kept in self._entries.items() if index >= first}
            self._digests = {index: kept for index, kept in self._digests.items() if index >= first}

    def found(self, name: str, hard_state: HardState) -> None:
        """Check the hard state that a node has recovered at startup."""
        known = self.disks[name].hard_state
        if known is not None and (
            hard_state.term < known.term or (hard_state.term == known.term and known.vote not in ("", hard_state.vote))
        ):
            raise RuleBroken("durable vote", f"{name} had {known} on disk, and starts with {hard_state}")
        self.disks[name].hard_state = hard_state

    def counts(self, leader: str, committed: int, committed_at_election: int, term_start_index: int) -> None:
        """Check that a leader has not advanced its commit index to an entry of an earlier term."""
        if committed_at_election < committed < term_start_index:
            raise RuleBroken("own term", f"{leader} commits {committed}, its term begins at {term_start_index}")

    def matches(self, leader: str, leader_term: int, peer: str, index: int, term: int | None) -> None:
        """Check a leader's match index for a peer. Deposed leaders are exempt, because their view may be stale."""
        disk = self.disks.get(peer)
        if disk is None or disk.is_doubtful or term is None or leader_term < max(self.leaders):
            return
        if index < disk.unreported_from and not disk.holds(index, term):
            text = f"{leader} counts entry {index} of term {term} on {peer}, whose disk has {disk.last}"
            raise RuleBroken("match", text)

    def commits(self, leader: str, entry: Entry, configurations: Sequence[Configuration]) -> None:
        """Check that an entry of the leader's own term is durable on a quorum when the leader applies it.

        Any of the given configurations will do, because entries before a membership change may have been committed
        under the previous one.
        """
        if not any(self._is_on_quorum(entry, configuration) for configuration in configurations):
            voters = [configuration.voters for configuration in configurations]
            holders = [name for name in self.disks if self._has(name, entry)]
            raise RuleBroken("quorum", f"{leader} applies {_named(entry)}, durable on {holders}, voters {voters}")

    def _is_on_quorum(self, entry: Entry, configuration: Configuration) -> bool:
        for voters in (configuration.voters, configuration.outgoing):
            if voters and sum(self._has(name, entry) for name in voters) * 2 <= len(voters):
                return False
        return True

    def _has(self, name: str, entry: Entry) -> bool:
        disk = self.disks.get(name)
        return disk is not None and (disk.is_doubtful or disk.holds(entry.index, entry.term))

    def has_no_rival(self, node: Node) -> None:
        """Check that a node can follow its leader. A real node that cannot would set its log aside."""
        if (rival := node.raft.rival) is not None:
            raise RuleBroken("leader completeness", f"{rival.name} lacks an entry that {node.raft.name} has committed")

    def has_committed_more(self, node: Node) -> bool:
        """Note a node's commit index, and return whether no node had reached it before."""
        log = node.raft.log
        if log.committed <= self._committed[0]:
            return False
        self._committed = log.committed, log.term_of(log.committed) or 0
        return True

    def read_lease(self, node: Node) -> None:
        """Check a node that may hold a read lease. A history shows a violation only if a client reads just then."""
        raft, (index, term) = node.raft, self._committed
        if index > raft.log.committed and raft.log.term_of(index) != term and node.holds_lease():
            raise RuleBroken("read leases", f"{raft.name} holds one without the committed entry {index} of term {term}")
        if not raft.configuration.is_voter(raft.name) and node.holds_lease():
            raise RuleBroken("read leases", f"{raft.name} holds one, and is no voter")

    def state(self, name: str, index: int, digest: int) -> None:
        """Check a node's state digest against that of the first node to reach the index."""
        known = self._digests.setdefault(index, (name, digest))
        self.states_compared += known[0] != name
        if known[1] != digest and self.compares_states:
            raise RuleBroken("equal states", f"at index {index} the states of {name} and {known[0]} differ")


def _named(entry: Entry) -> str:
    return f"entry {entry.index} of term {entry.term} kind {int(entry.kind)} stamp {entry.stamp_ms} {entry.payload!r}"


def check_keys(name: str, databases: Sequence[Database]) -> None:
    """Raise RuleBroken unless the counters of a node's databases agree with their tables. It reads every key."""
    for database in databases:
        table = database.table
        table.check_invariants()
        size = sum([key_cost(key) + cost_of(value) for key, value in table.entries_in(0, PLACES)[0].items()])
        stored = len(table), table.expiry_count, size + EXPIRY_BYTES * table.expiry_count
        counted = database.key_count, database.expiry_count, database.bytes_used
        if counted != stored:
            raise RuleBroken("consistent keys", f"{name} counts {counted} keys, times and bytes, but stores {stored}")


def digest_of(databases: Sequence[Database], stamp_ms: int) -> int:
    """Return a digest of all unexpired keys, independent of their order. It is comparable only within one process.

    The order of keys in a slot depends on when a node removed expired ones, which no command can observe.
    """
    parts: list[object] = []
    for database in databases:
        values, deadlines = database.table.entries_in(0, PLACES)
        for key, deadline in sorted(zip(values, deadlines or [None] * len(values), strict=True)):
            if deadline is None or deadline > stamp_ms:
                value = values[key]
                plain = value if type(value) in PLAIN else repr(type_of(value).frozen(value))
                parts.append((database.index, key, deadline, plain))
    return hash(tuple(parts))
