"""A replica and its connections on a node whose event-loop turns, commits and timers the test triggers.

Guarantees: the real dispatch and state machine; only consensus, the event loop and the wire are stand-ins.
``commit`` applies what was proposed in order, with a stamp that never decreases.
Time stands still at ``driver.now_ms``, and eviction samples from a fixed seed.
Leaves to the caller: the clock of CLIENT PAUSE and of the commands about the node.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable
from time import monotonic, time_ns
from typing import Any, cast

from kvservice.assembly.node import OwnDuties, Parts, Platform
from kvservice.node.components import NO_OTHER_MEMBERS, no_other_shards
from kvservice.node.duties import raise_again
from kvservice.node.starting import StartingGroup
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import Encoded, ErrorReply, Reply, Status
from kvservice.protocol.session import Session
from kvservice.settings.config import Config
from replication.core.messages import Entry, EntryKind, HardState
from replication.errors import NotLeading, ReplicationError, Stopped
from replication.feature_level import NEWEST_LEVEL
from replication.node import Node

START_MS = 1_700_000_000_000


class QueueNode:
    """Consensus that commits when a test says so."""

    def __init__(self) -> None:
        self.is_leader = True
        self.is_restoring = False
        self.is_quarantined = False
        self.leader_id: str | None = "n1"
        self.term = 1
        self.hard_state = HardState(0, "")
        self.refuses: ReplicationError | None = None
        """What a proposal or a read of the leader is told instead of being taken."""
        self.reads: deque[object] = deque()
        """Batches of reads whose round has not ended."""
        self.queued: deque[tuple[Entry, object]] = deque()
        self.log: list[Entry] = []
        self.is_stopped = self.is_entry_waiting = False
        self.is_sole_voter = True
        self.now_ms = START_MS
        self.bytes_pending = self.unsynced_bytes = self.unsynced_entries = 0
        self.is_stalled = self.is_disk_hung = False
        self.reads_at_once = True
        self.applied_index = self.commit_index = self.piece_offset = 0
        self.is_replayed, self.has_inherited_entries = True, False
        self.has_commit_of_term, self.has_unapplied_configuration = True, False
        self.held_peers: list[str] = []
        self.lag_entries = self.commit_age_ms = 0
        self.missed: dict[str, int] = {}
        """What each peer was told that is not heard of."""

    def applied_bound_if_silent(self, peer: str) -> int | None:
        """Return up to which entry a peer that is not heard of can have applied."""
        return self.missed.get(peer)

    def hold_commits(self, peer: str):
        """Note that a peer is told of no commits, and return what ends that."""
        self.held_peers.append(peer)
        return lambda: self.held_peers.remove(peer)

    def announce_commit_to(self, peer: str) -> int:
        """Return the commit index, unless it is held."""
        return 0 if peer in self.held_peers else self.commit_index

    def is_own_entry(self, _index: int) -> bool:
        """Return whether this node leads, and has applied the entries of earlier terms."""
        return self.is_leader and not self.has_inherited_entries

    @property
    def last_index(self) -> int:
        """Index of the last entry."""
        return len(self.log)

    lease_recalls = 0
    has_leader_lease = False

    def holds_lease(self) -> bool:
        return False

    @property
    def proposals_pending(self) -> int:
        """Entries that wait for ``commit``."""
        return len(self.queued)

    def propose(self, kind: int, payload: bytes, batch: object, stamp_ms: int = 0, *, waits: bool = False) -> int:
        """Queue an entry."""
        self._check()
        entry = Entry(self.term, len(self.log) + 1, kind, stamp_ms or self.now_ms, payload)
        self.log.append(entry)
        self.queued.append((entry, batch))
        self.is_entry_waiting = waits
        return entry.index

    def flush(self) -> None:
        """Learn that no proposal follows the one that waits."""
        self.is_entry_waiting = False

    def applied(self) -> None:
        """Learn that a long entry has ended."""

    def read(self, batch: object) -> None:
        """Queue reads."""
        self._check()
        self.reads.append(batch)

    def _check(self) -> None:
        if self.is_stopped:
            raise Stopped
        if not self.is_leader:
            raise NotLeading(self.leader_id)
        if self.refuses is not None:
            raise self.refuses


class Peer(Session):
    """A caller that keeps what it is told."""

    def __init__(self, session_id: int) -> None:
        super().__init__(session_id, "127.0.0.1:50000", "127.0.0.1:6379", 0.0)
        self.replies: list[Reply] = []

    def deliver(self, replies: list[Reply]) -> None:
        """Keep."""
        assert replies, "nothing is delivered as nothing"
        self.replies += replies

    may_subscribe = True

    def push(self, encoded: bytes) -> None:
        """Keep."""
        self.replies.append(Encoded(encoded))

    def close(self, after_replies: bool = True) -> None:
        """Be closed."""
        self.is_closed = True

    def taken(self) -> list[Reply]:
        """Return the replies since the last call."""
        replies, self.replies = self.replies, []
        return replies


NO_OWN_DUTIES = OwnDuties(**dict.fromkeys(OwnDuties._fields))


class LoneParts(Parts):
    """The parts of a node that has no process of its own, and no transport to other nodes."""

    def __init__(
        self, config, soon, after, now=monotonic, wall_clock_ms=lambda: time_ns() // 1_000_000, resident_bytes=lambda: 0
    ):
        self.config = config
        platform = Platform(
            soon=soon,
            after=after,
            monotonic=now,
            wall_clock_ms=wall_clock_ms,
            random=random.Random(0).random,
            incarnation=0,
            resident_bytes=resident_bytes,
            shutdown=lambda: None,
            on_failed_command=lambda _spec, _error: None,
            on_failed_duty=raise_again,
        )
        super().__init__(config, platform)
        self.join(
            group=StartingGroup(config), members=NO_OTHER_MEMBERS, shards=no_other_shards(self.replica.client.ask)
        )


class FakeNode(LoneParts):
    """The node, with methods that advance it step by step."""

    def __init__(self, **settings: Any) -> None:
        self.soon: deque[Callable[[], object]] = deque()
        self.timers: list[tuple[float, Callable[[], object]]] = []
        super().__init__(Config(**settings), self.soon.append, self._call_later, lambda: self.now_s, self.wall_clock_ms)
        self.machine.reported_level = NEWEST_LEVEL
        self.driver = QueueNode()
        self.replica.attach_node(cast(Node, self.driver))
        self.replica.runner.wall_clock_ms = self.wall_clock_ms
        # As a follower it forwards every call. Batches need a log that is shared with a leader (FakeCluster).
        self.replica.forwarder.batches.linked = lambda _link, _term: None  # type: ignore[method-assign]
        self.replica.router.scripts.is_slice_over = lambda: False
        # On a busy machine any entry could outlast a real slice, and tests apply the next entry without waiting for it.
        self.replica.runner.long_entries.first_slice_ns = self.replica.runner.turn.budget_ns = 1 << 60
        self.replica.pipeline_parts.measured_ns = lambda _session, _work_ns: self.part_work_ns
        self.part_work_ns = 1
        """How long the commands of each part of a pipeline seem to run."""
        self.now_s = 0.0
        self.ends_long_entries = True
        """Whether ``commit`` runs all slices of an entry; else the test lets the timers come."""
        self.start_serving(None, NO_OWN_DUTIES)
        self.limit = self.eviction

    def wall_clock_ms(self) -> int:
        """Return the time of reads and of eviction, which is also the stamp of the next entry."""
        return self.driver.now_ms

    def _call_later(self, seconds: float, act: Callable[[], None]) -> None:
        self.timers.append((seconds, act))

    def peer(self) -> Peer:
        """Return a new caller."""
        peer = Peer(self.replica.ids.next_session_id())
        peer.authenticated = not self.config.requirepass
        self.replica.this_node.sessions[peer.id] = peer
        return peer

    def send(self, peer: Peer, *lines: str) -> None:
        """Submit commands, written as blank-separated words, as one chunk."""
        self.connections.submit(peer, [line.encode().split() for line in lines], None)

    def turn(self) -> None:
        """End this turn of the event loop, and those that it asks for."""
        for _ in range(100):
            if not self.soon:
                return
            self.soon.popleft()()
        raise AssertionError("the event loop does not come to rest")

    def commit(self, count: int | None = None) -> None:
        """Apply the next ``count`` proposed entries, or all."""
        queued = self.driver.queued
        for _ in range(len(queued) if count is None else count):
            entry, batch = queued.popleft()
            self.driver.applied_index = entry.index
            self.replica.runner.apply(entry, batch)
            while self.machine.is_paused and self.ends_long_entries:
                self.timers.pop()[1]()

    def lead(self, leader: str | None, term: int, *, is_leader: bool = False) -> None:
        """Let the node learn who leads."""
        self.driver.leader_id, self.driver.is_leader, self.driver.term = leader, is_leader, term
        self.replica.runner.on_leadership(leader, is_leader, term)

    def end_round(self, count: int | None = None) -> None:
        """End the rounds of the next ``count`` batches of reads, or of all."""
        reads = self.driver.reads
        for _ in range(len(reads) if count is None else count):
            self.replica.runner.read(reads.popleft())

    def refuse(self, error: ReplicationError, count: int | None = None) -> None:
        """Let the next ``count`` proposed entries, or all, end with an error."""
        queued = self.driver.queued
        for _ in range(len(queued) if count is None else count):
            _entry, batch = queued.popleft()
            self.replica.runner.refused(batch, error)

    def refuse_reads(self) -> None:
        """Let all rounds of reads end because leadership was lost."""
        while self.driver.reads:
            self.replica.runner.refused(self.driver.reads.popleft(), NotLeading(self.driver.leader_id))

    def run(self, peer: Peer, *lines: str) -> list[Reply]:
        """Submit commands, let everything happen, and return the replies."""
        self.send(peer, *lines)
        for _ in range(100):
            self.turn()
            if not self.driver.queued:
                return peer.taken()
            self.commit()
        raise AssertionError("the node proposes for ever")

    def fire_timers(self) -> None:
        """Let every timer that is set now come due."""
        timers, self.timers = self.timers, []
        for _seconds, act in timers:
            act()

    def payloads(self) -> list[bytes]:
        """Return the payloads of all entries that carry commands."""
        return [entry.payload for entry in self.driver.log if entry.kind == EntryKind.COMMANDS]


def texts(replies: list[Reply]) -> list[object]:
    """Return replies with errors and simple strings as text."""
    return [reply.text.decode() if isinstance(reply, (ErrorReply, Status)) else reply for reply in replies]


def resp(*lines: str) -> bytes:
    """Return commands as the log stores them."""
    return encode_commands([line.encode().split() for line in lines])
