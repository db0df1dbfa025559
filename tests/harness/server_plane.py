"""Runs server commands, such as INFO and CLIENT, against a fake node whose state a test sets.

Guarantees: commands are dispatched as in a real node: table lookup, arity check, then the handler. Errors become error
replies. Timers set with ``after`` fire only when a test calls ``run_timers``.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from types import SimpleNamespace

from kvservice.errors import RedanError, RequestError
from kvservice.keyspace.database import Clock, Database
from kvservice.node.commands.registry import TABLE
from kvservice.node.components import NO_OTHER_MEMBERS, MemberView, PeerView, Sighting, no_other_shards
from kvservice.node.this_node import ThisNode
from kvservice.observability.stats import Stats
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply, Status, Verbatim
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, leaf
from kvservice.protocol.tracking_mode import TrackingMode
from kvservice.settings.config import Config
from kvservice.state_machine.context import Context
from kvservice.state_machine.debug_digest import DatasetDigest, shown
from kvservice.state_machine.snapshot import SnapshotWalk
from replication.feature_level import NEWEST_LEVEL


class FakeMemory:
    """Memory accounting that returns the values a test sets."""

    def __init__(self) -> None:
        self.used_bytes = 0


class FakeMachine:
    """The databases without the rest of the state machine."""

    def __init__(self, databases: int) -> None:
        clock = Clock()
        self.databases = [Database(index, clock) for index in range(databases)]
        self.context = Context(clock, self.databases, lambda _index: random.Random(1))
        self.memory = FakeMemory()
        self.level = NEWEST_LEVEL
        self.finished_index = 0
        self.leader_watches = self.context.leader_watches


class FakeConsensus:
    """Consensus in a cluster of one."""

    def __init__(self) -> None:
        self.is_leader = True
        self.leader_id: str | None = "n1"
        self.term = 3
        self.last_index = 12
        self.last_term = 1
        self.commit_index = 11
        self.applied_index = 10
        self.bytes_pending = 0
        self.proposals_pending = 2
        self.lease_recalls = 0
        self.holds_lease = lambda: False
        self.is_replayed = True
        self.replay_remaining = 0

    @property
    def now_ms(self) -> int:
        return int(time.time() * 1000)


class FakeGroup:
    """A cluster whose members a test sets."""

    def __init__(self) -> None:
        self.cluster_id = ""
        self.role = "leader"
        self.is_quarantined = False
        self.is_removed = self.is_cut_off = False
        self.durable_index = 10
        self.agreement = "unknown"
        self.checkpoint: tuple[int, int] | None = None
        self.requests_remembered = 0
        self.all_members = [MemberView("n1", True, "127.0.0.1:6379", "127.0.0.1:7401")]
        self.all_peers: list[PeerView] = []
        self.sightings: dict[str, Sighting] = {}
        """What this node knows about members that are not in ``all_peers``, by name; used to fake a follower's view."""

    @property
    def is_master(self) -> bool:
        return not self.is_removed and not self.is_cut_off

    def agreement_with(self, name: str) -> str:
        return next((peer.agreement for peer in self.all_peers if peer.name == name), "unknown")

    def members(self) -> list[MemberView]:
        return self.all_members

    def sighting(self, name: str) -> Sighting:
        known = {peer.name: Sighting(peer.is_active, peer.match_index) for peer in self.all_peers}
        return known.get(name) or self.sightings.get(name, Sighting(False, 0))

    def peers(self) -> list[PeerView]:
        return self.all_peers


class FakeSnapshots:
    """Snapshots that are taken when a test says so."""

    def __init__(self) -> None:
        self.in_progress = False
        self.current_seconds = -1.0
        self.keys_saved = 0
        self.taken_index = 0
        self.last_saved_s = 1_700_000_000
        self.last_ok = True
        self.last_seconds = -1.0
        self.slice_seconds_max = 0.002
        self.taken = 0
        self.last_index = 0
        self.last_bytes = 0
        self.changes_since_last = 7
        self.key_changes_since_last = 9


class FakeSession(Session):
    """A client that records how it was closed."""

    def __init__(self, session_id: int, address: str = "127.0.0.1:50000", created_s: float = 0.0) -> None:
        super().__init__(session_id, address, "127.0.0.1:6379", created_s)
        self.closed_after_replies: bool | None = None
        self.query_bytes = 0
        self.output_bytes = 0

    @property
    def query_buffer_bytes(self) -> int:
        """Return the value that the test set."""
        return self.query_bytes

    @property
    def output_buffer_bytes(self) -> int:
        """Return the value that the test set."""
        return self.output_bytes

    def close(self, after_replies: bool = True) -> None:
        """Record the call."""
        self.closed_after_replies = after_replies
        self.is_closed = True


class FakeForwarder:
    """Fixed metrics of the commands forwarded to the leader."""

    is_linked = True
    calls_sent = 5
    calls_returned = 2
    calls_lost = 1
    calls_pending = 3
    bytes_pending = 4000


class FakeThisNode(ThisNode):
    """A fake node, with parts that a test sets."""

    blocked_clients = timed_clients = 0
    machine: FakeMachine
    consensus: FakeConsensus
    group: FakeGroup
    snapshots: FakeSnapshots

    def __init__(self, config: Config | None = None) -> None:
        config = config if config is not None else Config()
        super().__init__(config, TABLE, FakeMachine(config.databases), Stats(config), FakeForwarder(), lambda: 0)
        self.consensus = FakeConsensus()
        self.group = FakeGroup()
        self.members = NO_OTHER_MEMBERS
        self.wal_stats.bytes_on_disk, self.wal_stats.base_bytes = 4096, 1024
        self.snapshots = FakeSnapshots()
        self.started_s = 1_700_000_000.0
        self.run_id = "ab" * 20
        self.is_stopping = False
        self.saves: list[Pending] = []
        self.reloads: list[Pending] = []
        self.changed: list[frozenset[str]] = []
        self.save, self.reload, self.shutdown = self._save, self._reload, self._shutdown
        self.on_config_changed.append(self.changed.append)

    def _save(self) -> Pending:
        self.snapshots.in_progress = True
        self.saves.append(Pending())
        return self.saves[-1]

    def finish_save(self) -> None:
        """Finish the snapshot that was begun last."""
        self.snapshots.in_progress = False
        self.saves[-1].resolve(OK)

    def _reload(self) -> Pending:
        self.reloads.append(Pending())
        return self.reloads[-1]

    def _shutdown(self) -> None:
        self.is_stopping = True


class FakeService:
    """A fake dispatcher, which runs data commands immediately on the node's own keyspace."""

    def __init__(self, node: FakeThisNode) -> None:
        self.machine = node.machine
        self.waits: list[tuple[int, Callable[[int, bool], Reply], Callable[[Reply], bool]]] = []
        self.paused: tuple[int, bool] | None = None
        self.earlier_writes = SimpleNamespace(await_sessions=lambda _sessions: False, then=lambda then: then(True))
        self.asked: list[list[Args]] = []
        node.shards = no_other_shards(lambda *call: self.ask(*call))
        self.timers: list[tuple[float, Callable[[], None]]] = []

    def pause(self, timeout_ms: int, writes_only: bool) -> None:
        """Record the call."""
        self.paused = (timeout_ms, writes_only)

    def unpause(self) -> None:
        """Clear the recorded pause."""
        self.paused = None

    def wait_for_copies(
        self,
        _session: Session,
        _args: Args,
        timeout_ms: int,
        answer: Callable[[int, bool], Reply],
        is_enough: Callable[[Reply], bool],
    ) -> Pending:
        """Record the call."""
        self.waits.append((timeout_ms, answer, is_enough))
        return Pending()

    def ask(self, db: int, commands: list[Args], answered: Callable[[list[Reply]], None]) -> None:
        """Run data commands immediately, on this node's keyspace."""
        self.asked.append(commands)
        context = self.machine.context
        context.db = self.machine.databases[db]
        replies: list[Reply] = []
        for args in commands:
            spec = TABLE.find_any(args[0])
            assert spec is not None
            try:
                replies.append(leaf(spec, args).run(context, args))
            except RedanError as error:
                replies.append(ErrorReply(error))
        answered(replies)

    def track(self, session: Session, mode: TrackingMode | None) -> None:
        """Record the call."""
        session.tracking = mode

    def end_feeds(self, session: Session) -> None:
        """Ignore the call, because this fake has no subscribers or monitors."""

    def digest(self, pending: Pending) -> None:
        """Compute the DEBUG DIGEST of all keys immediately, and resolve ``pending`` with it."""
        walk, digest = SnapshotWalk(self.machine.databases), DatasetDigest(self.machine.context.clock.stamp_ms)
        while (chunk := walk.next_slice(1000)) is not None:
            digest.add(chunk)
        pending.resolve(Status(shown(digest.total())))

    def catch_up(self) -> Pending:
        """Return a ``Pending`` that is already resolved, because the fake node never lags behind the leader."""
        pending = Pending()
        pending.resolve(None)
        return pending

    def after(self, seconds: float, act: Callable[[], None]) -> None:
        """Record the timer; ``run_timers`` fires it."""
        self.timers.append((seconds, act))

    def run_timers(self) -> None:
        """Fire all timers."""
        timers, self.timers = self.timers, []
        for _seconds, act in timers:
            act()


def words_of(line: str) -> Args:
    """Split a line at spaces into a command's arguments; the word ``""`` stands for an empty argument."""
    return [b"" if word == '""' else word.encode() for word in line.split()]


class Caller:
    """One client session and the fake node that it is connected to."""

    def __init__(self, node: FakeThisNode | None = None, address: str = "127.0.0.1:50000") -> None:
        self.node = node if node is not None else FakeThisNode()
        self.service = FakeService(self.node)
        self.session: Session = FakeSession(len(self.node.sessions) + 1, address)
        self.node.sessions[self.session.id] = self.session
        self.ends_session = False

    def run(self, args: Args) -> Reply | Pending:
        """Run one command and return its reply."""
        spec = self.node.table.find(args[0])
        try:
            if spec is None:
                raise RequestError("unknown command")
            spec = leaf(spec, args)
            return spec.run(self.node.machine.context if spec.is_data else self, args)
        except RedanError as error:
            return ErrorReply(error)

    def answer(self, args: Args) -> Reply | Pending:
        """Run one command and return its reply, unwrapping a ``Pending`` that is already resolved."""
        reply = self.run(args)
        if isinstance(reply, Pending) and reply.is_resolved:
            replies: list[Reply] = []
            reply.then(replies.append)
            return replies[0]
        return reply

    def say(self, line: str) -> Reply | Pending:
        """Run one command written as space-separated words; the word ``""`` stands for an empty argument."""
        return self.run(words_of(line))

    def text(self, line: str) -> str:
        """Run one command and return its reply, which must be text of some kind, as text."""
        reply = self.answer(words_of(line))
        if isinstance(reply, (Status, Verbatim)):
            return reply.text.decode()
        if isinstance(reply, ErrorReply):
            return f"-{reply.text.decode()}"
        assert isinstance(reply, bytes), reply
        return reply.decode()

    def array(self, line: str) -> list[Reply]:
        """Run one command and return its reply, which must be an array."""
        reply = self.say(line)
        assert isinstance(reply, list), reply
        return reply

    def map(self, line: str) -> dict[Reply, Reply]:
        """Run one command and return its reply, which must be a map."""
        reply = self.say(line)
        assert isinstance(reply, dict), reply
        return reply
