"""Containment: a node whose state has diverged (cluster/standing) stops serving until it agrees with the others again.

A contained node refuses data commands, drops blocked and subscribed clients, reports that it is not ready, transfers
leadership and leaves elections to others. It keeps voting, storing the log and applying it, because its state may turn
out to be the correct one.

Nodes send each other a `Status` with each digest. It also coordinates repairs (cluster/repair) and promotions
(cluster/promotion).

Guarantees: containment is durable before it takes effect. A restart does not end it; only matching digests do. A node
claims to have acknowledged no write since the digests last matched only if that is certain: after a kill, every entry
in its log counts as acknowledged.
Leaves to the caller: transporting digests, calling ``check`` once a second and ``hand_over`` on ticks. There is no
clock, socket or event loop here, so the simulator runs this code unchanged.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from time import perf_counter_ns
from typing import Final

from msgspec import DecodeError, Struct, msgpack
from msgspec.structs import replace

from kvservice.cluster.errors import Diverged
from kvservice.cluster.priority import Successor
from kvservice.cluster.repair_files import Record, RepairFiles
from kvservice.cluster.standing import Standing, last_equal_index, standing_of
from kvservice.commands.internal.blocked_clients import UNWAIT_NODE
from kvservice.dispatch.batch import Call
from kvservice.dispatch.clients.blocked import BlockedClients
from kvservice.dispatch.clients.lock_calls import LockCalls
from kvservice.dispatch.dispatcher import Dispatcher
from kvservice.dispatch.execution.divergence import Divergence
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.forwarding.forwarder import Forwarder
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import ReplicaStatus, UniqueIds
from kvservice.errors import Loading, RedanError, ShuttingDown
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import NEVER_MS, BlockedClientTable
from persistence.errors import StorageError
from replication.core.leader import successor
from replication.errors import ReplicationError
from replication.node import Node
from replication.wire import StateDigest

NO_DIGEST: Final = StateDigest(0, 0)
"""Sent by a node that has computed no digest since it started or since its state was replaced."""
SILENT_CHECKS: Final = 5
"""A peer that has sent no digest for this many seconds counts as unresponsive."""
LEADER_CHECKS: Final = 4
"""Seconds that a node which differs from the leader waits, in case the leader turns out to be the outlier."""
WAITING_CHECKS: Final = 3
"""Blocked clients that could not be released through the log are disconnected after this many seconds."""

log = Log("cluster")


class Status(Struct, frozen=True, omit_defaults=True):
    """The status that a node broadcasts with its digest. Unknown fields are ignored, so versions may differ."""

    is_contained: bool = False
    is_repairing: bool = False
    wants_state_of: str = ""
    """The member from which this node is requesting a snapshot."""
    order: tuple[str, str] | None = None
    """An operator's request that this node coordinates: the member to repair next, and the trusted member."""
    wants_vote: bool = False
    """Whether this node is a learner that is ready and asks to be promoted."""
    expects_vote: bool = False
    """Whether it will ask, if it is a learner."""
    applied_index: int = 0
    """Sent by a learner, because its digest may be of an index that it applied two seconds ago."""
    is_empty: bool = False
    """Whether this node has no data. If it has lost its data, its peers still remember the digests of that."""


class Containment:
    """Decides when this node stops and resumes serving, and tracks the status of its peers."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        ids: UniqueIds,
        client: InternalClient,
        runner: Runner,
        router: Router,
        forwarder: Forwarder,
        dispatcher: Dispatcher,
        divergence: Divergence,
        blocked: BlockedClients,
        lock_calls: LockCalls,
        node: Node,
        files: RepairFiles,
        found: Record,
        *,
        other_refusal: Callable[[], RedanError | None],
        on_failed: Callable[[StorageError], None],
    ) -> None:
        # found: the record of the previous run. other_refusal: any other reason to refuse clients.
        self.name = node.raft.name
        self.status = Status()
        self.statuses: dict[str, Status] = {}
        """The last status of each peer, except for peers whose version sends none."""
        self.applied_indexes: dict[str, int] = {}
        """An index that each peer has applied, according to its last digest and status."""
        self.standing = Standing.UNKNOWN
        self._table = this_node.table
        self._machine = machine
        self._this_node = this_node
        self._status = status
        self._ids = ids
        self._client = client
        self._router = router
        self._forwarder = forwarder
        self._dispatcher = dispatcher
        self._blocked = blocked
        self._lock_calls = lock_calls
        self._divergence = divergence
        self._node = node
        self.successor: Successor = successor
        """cluster/group replaces it with the one that knows the priorities."""
        self._files = files
        self._other_refusal = other_refusal
        self._on_failed = on_failed
        self._checks = 0
        self._last_contact: dict[str, int] = {}
        """The value of ``_checks`` when each peer last sent a digest."""
        self._changed_at = 0
        """The value of ``_checks`` when ``standing`` last changed."""
        self._contained_at = 0
        self._index_at_check = 0
        """The applied index at the previous check."""
        is_certain = found.answered_no_write and (found.is_contained or found.last_index == node.last_index)
        self._answered_index = 0 if is_certain else node.last_index
        """No write after this index was acknowledged here, whether as a follower or in an earlier run."""
        self._has_answered = False
        """Whether a write was acknowledged since ``_answered_index`` was last updated."""
        runner.on_write_answered.append(self._write_answered)
        if found.is_contained:
            self._begin("it differed before the restart")

    # -- exchanging digests and status ---------------------------------------------------------------------------------

    def check(self) -> None:
        """Compare the peer digests that were ahead of this node, and act on the result. Call once a second."""
        machine = self._machine
        self._checks += 1
        # An idle cluster may never reach the next regular checkpoint, so make one at the current index.
        if machine.index == self._index_at_check and not machine.is_paused:
            machine.digests.mark(machine.index)
        self._index_at_check = machine.index
        self.status = replace(self.status, is_empty=not self._node.last_index)
        self._note_answers()
        self._divergence.compare_again()
        self._update_standing()
        if self.status.is_contained:
            self._send_away()
            if not self.status.is_repairing:
                self.remember()

    def digest(self) -> StateDigest:
        """Return the digest and status to broadcast."""
        newest = self._machine.digests.checkpoint()
        digest = StateDigest(*newest) if newest is not None else NO_DIGEST
        applied_index = self._machine.index if self._node.configuration.is_learner(self.name) else 0
        return digest._replace(containment=msgpack.encode(replace(self.status, applied_index=applied_index)))

    def digest_received(self, peer: str, digest: StateDigest) -> None:
        """Process the digest and status that a member has sent."""
        self._last_contact[peer] = self._checks
        try:
            self.statuses[peer] = msgpack.decode(digest.containment, type=Status)
        except DecodeError, UnicodeDecodeError:
            self.statuses.pop(peer, None)
        self.applied_indexes[peer] = max(digest.covered_index, self.statuses.get(peer, Status()).applied_index)
        self._divergence.receive(peer, digest.covered_index, digest.digest)
        self._update_standing()

    def is_responsive(self, member: str) -> bool:
        """Return whether a member has sent a digest in the last few seconds. Always true of this node."""
        last_contact = self._last_contact.get(member)
        return member == self.name or (last_contact is not None and self._checks - last_contact <= SILENT_CHECKS)

    def status_of(self, member: str) -> Status | None:
        """Return a member's status; None if it is unresponsive or its version sends none."""
        if member == self.name:
            return self.status
        return self.statuses.get(member) if self.is_responsive(member) else None

    def applied_by(self, peer: str) -> int:
        """Return an index that a peer has applied; 0 if it has reported none."""
        return self.applied_indexes.get(peer, 0)

    def is_contained(self, member: str) -> bool:
        """Return whether a member is contained, according to its last status."""
        status = self.status if member == self.name else self.statuses.get(member)
        return status is not None and status.is_contained

    # -- which writes were answered ------------------------------------------------------------------------------------

    def _write_answered(self, call: Call | None) -> None:
        # Releasing the blocked clients (``_send_away``) acknowledges no client's write.
        if call is None or call.commands[0][0] != UNWAIT_NODE:
            self._has_answered = True

    def _note_answers(self) -> None:
        if self._has_answered:
            self._has_answered = False
            self._answered_index = self._node.last_index

    @property
    def may_have_answered(self) -> bool:
        """Whether this node may have acknowledged a write since its digest last matched a majority, or still may."""
        node = self._node
        # A call in flight may still be acknowledged from this node's state.
        if self._forwarder.calls_pending or self._router.calls_open or node.proposals_pending or self._has_waits:
            return True
        self._note_answers()
        answered_index = max(self._answered_index, node.proposed_index)
        return answered_index > last_equal_index(self.name, node.configuration, self._divergence)

    def state_repaired(self) -> None:
        """Record that the state was replaced by another node's. No automatic repair follows until it has matched."""
        self._answered_index = self._node.last_index
        self.standing = Standing.UNKNOWN

    def remember(self) -> None:
        """Persist that this node is contained, and whether it may be repaired automatically after a restart."""
        self._write(Record(is_contained=True, answered_no_write=not self.may_have_answered))

    def stopped(self) -> None:
        """On a clean stop, record for the next run that no write was acknowledged since the digests last matched."""
        if not self.status.is_contained and self._node.raft.peers and not self.may_have_answered:
            self._write(Record(answered_no_write=True, last_index=self._node.last_index))

    def _write(self, record: Record) -> bool:
        """Write the record, blocking the event loop. This happens only a few times in the life of a node."""
        try:
            self._files.write(record)
        except StorageError as error:
            self._node.stop()
            self._on_failed(error)
            return False
        return True

    # -- beginning and ending ------------------------------------------------------------------------------------------

    def _update_standing(self) -> None:
        node, is_contained = self._node, self.status.is_contained
        # While the state is being replaced, its digests say nothing about the state that will serve.
        if node.is_stopped or node.is_restoring or self.status.is_repairing:
            return
        standing = Standing.UNKNOWN
        if is_contained or self._divergence.differs_since:
            # A contained leader's state is itself in doubt, so it cannot break a tie.
            leader = node.leader_id
            serving_leader = None if leader is None or self.is_contained(leader) else leader
            standing = standing_of(self.name, node.configuration, self._divergence, serving_leader)
        if standing is not self.standing:
            self.standing, self._changed_at = standing, self._checks
        if standing is Standing.DIFFERS_FROM_MAJORITY:
            self.contain("it differs from a majority")
        # The digests that would put the leader in the minority may still be on their way, hence the delay.
        elif standing is Standing.DIFFERS_FROM_LEADER and self._checks - self._changed_at >= LEADER_CHECKS:
            self.contain("it differs from the leader, and no majority is known to agree")
        # Clear the record first: if the disk fails, the node must not resume serving.
        elif standing is Standing.AGREES and is_contained and self._write(Record()):
            self._end()

    def contain(self, reason: str) -> None:
        """Stop serving, unless this node is contained already."""
        if not self.status.is_contained and self._write(Record(is_contained=True)):
            self._begin(reason)
            self._send_away()
            self.hand_over()

    def _begin(self, reason: str) -> None:
        refusal = Diverged()
        log.error(Event.SERVING_STOPPED, reason=reason, index=self._machine.index)
        self.status = replace(self.status, is_contained=True)
        self._contained_at = self._checks
        self._node.set_contained(True)
        # Lock waiters leave their queues by sending commands, so do this before commands are refused.
        self._lock_calls.end_all(refusal)
        self._divergence.refusal = refusal
        if not isinstance(self._status.refusal, (Loading, ShuttingDown)):
            self._status.refusal = refusal
        for listener in self._divergence.on_refusing:
            listener()

    def _end(self) -> None:
        log.info(Event.SERVING_RESUMED, index=self._machine.index)
        self.status = replace(self.status, is_contained=False)
        self._node.set_contained(False)
        if self._status.refusal is self._divergence.refusal:
            self._status.refusal = self._other_refusal()
        self._divergence.refusal = None

    @property
    def _has_waits(self) -> bool:
        return self._ids.incarnation in self._machine.tables.of(BlockedClientTable).lives

    def _send_away(self) -> None:
        """Drop blocked, subscribed and tracking clients, which would get data from this node without a new request."""
        if self._has_waits:
            # Bypass admission, which refuses everything now. The released clients retry, and are refused.
            command = [UNWAIT_NODE, self._ids.incarnation, b"%d" % NEVER_MS]
            row = self._table.find_any(UNWAIT_NODE)
            assert row is not None
            caller = self._client.new_session(0)
            caller.waiting.append((1, lambda _replies: None))
            self._dispatcher.dispatch(caller, [row], [command], perf_counter_ns())
        is_overdue = self._checks - self._contained_at >= WAITING_CHECKS
        self._blocked.adopt_all()
        for session in self._this_node.clients():
            if (
                session.subscribed_names
                or session.tracking is not None
                or (is_overdue and self._blocked.waits(session))
            ):
                session.close(after_replies=False)

    def hand_over(self) -> None:
        """If this node is a contained leader, transfer leadership to the best voter that still serves."""
        node = self._node
        if not self.status.is_contained or not node.is_leader or node.raft.transferee is not None:
            return
        if target := self.successor(node.raft, self.is_contained):
            with suppress(ReplicationError):
                node.transfer(target)


NewContainment = Callable[
    [Node, RepairFiles, Record, Callable[[], RedanError | None], Callable[[StorageError], None]], Containment
]
"""Builds a Containment from the arguments that are not parts of the node (kvservice/assembly)."""
