"""A node whose state differs from the one that counts (cluster/standing) serves nobody, until it agrees again.

A contained node refuses data commands, sends away the clients that wait or listen, is not ready, hands leadership over
and leaves elections to others. It goes on voting, storing the log and applying it: its state may be the right one.

Nodes tell each other a `Status` with each digest. It also carries what a repair needs (cluster/repair).

Guarantees: containment is durable before it begins, and a restart does not end it; only a comparison does. A node is
believed to have answered no write since the digests were last equal only if that is certain: after a kill, everything
in its log counts as answered.
Leaves to the caller: carrying digests, calling ``look`` once a second and ``hand_over`` as time passes. There is no
clock, socket or event loop here, so the simulator runs it as it is.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from time import perf_counter_ns
from typing import Final

from msgspec import DecodeError, Struct, msgpack
from msgspec.structs import replace

from kvservice.cluster.errors import Diverged
from kvservice.cluster.repair_files import Record, RepairFiles
from kvservice.cluster.standing import Standing, last_equal_index, standing_of
from kvservice.commands.internal.blocked_clients import UNWAIT_NODE
from kvservice.dispatch.batch import Call
from kvservice.dispatch.inner_caller import InnerCaller
from kvservice.dispatch.service import Service
from kvservice.errors import Loading, RedanError, ShuttingDown
from kvservice.observability.logs import Event, Log
from kvservice.state_machine.tables.blocked_clients import NEVER_MS, BlockedClientTable
from persistence.errors import StorageError
from replication.errors import ReplicationError
from replication.node import Node
from replication.wire import StateDigest

NO_DIGEST: Final = StateDigest(0, 0)
"""Told by a node that has computed none since its start, or since its state was replaced: nothing to compare with."""
SILENT_LOOKS: Final = 5
"""A peer that has told nothing for so many seconds does not answer."""
LEADER_LOOKS: Final = 4
"""For so many seconds a node that differs from the leader waits to learn whether it is the leader that is alone."""
WAITING_LOOKS: Final = 3
"""After so many seconds, clients whose wait could not be ended through the log are disconnected."""

log = Log("cluster")


class Status(Struct, frozen=True, omit_defaults=True):
    """What a node tells the others. Unknown fields are ignored, so versions may differ."""

    is_contained: bool = False
    is_repairing: bool = False
    wants_state_of: str = ""
    """The member that is to send it a snapshot now."""
    order: tuple[str, str] | None = None
    """What an operator has asked of this node: the member that is to be repaired next, and the trusted one."""


class Containment:
    """That of one node."""

    def __init__(
        self,
        service: Service,
        node: Node,
        files: RepairFiles,
        found: Record,
        *,
        other_refusal: Callable[[], RedanError | None],
        on_failed: Callable[[StorageError], None],
    ) -> None:
        # found: the record of the last run. other_refusal: why clients are not served although the state is sound.
        self.name = node.raft.name
        self.status = Status()
        self.statuses: dict[str, Status] = {}
        """What each peer told last; without those of a version that tells nothing."""
        self.standing = Standing.UNKNOWN
        self._service = service
        self._divergence = service.divergence
        self._node = node
        self._files = files
        self._other_refusal = other_refusal
        self._on_failed = on_failed
        self._looks = 0
        self._heard_at: dict[str, int] = {}
        """The look after which each peer told something last."""
        self._changed_at = 0
        """The look after which ``standing`` became what it is."""
        self._contained_at = 0
        self._index_told = 0
        """Index of the last applied entry at the last look."""
        is_certain = found.answered_no_write and (found.is_contained or found.last_index == node.last_index)
        self._answered_index = 0 if is_certain else node.last_index
        """No write behind this entry was answered here for another leader, or in an earlier run."""
        self._has_answered = False
        """Whether one was since that index was noted."""
        service.runner.on_write_answered = self._write_answered
        if found.is_contained:
            self._begin("it differed before the restart")

    # -- what the nodes tell each other -------------------------------------------------------------------------------

    def look(self) -> None:
        """Let a second pass: compare what was ahead of this node, and act on it."""
        machine = self._service.machine
        self._looks += 1
        if machine.index == self._index_told and not machine.is_paused:
            machine.digests.mark(machine.index)
        self._index_told = machine.index
        self._note_answers()
        self._divergence.compare_again()
        self._judge()
        if self.status.is_contained:
            self._send_away()
            if not self.status.is_repairing:
                self.remember()

    def digest(self) -> StateDigest:
        """Return what the others are to be told."""
        newest = self._service.machine.digests.checkpoint()
        digest = StateDigest(*newest) if newest is not None else NO_DIGEST
        return digest._replace(containment=msgpack.encode(self.status))

    def heard(self, peer: str, digest: StateDigest) -> None:
        """Take what a member tells."""
        self._heard_at[peer] = self._looks
        try:
            self.statuses[peer] = msgpack.decode(digest.containment, type=Status)
        except (DecodeError, UnicodeDecodeError):
            self.statuses.pop(peer, None)
        self._divergence.heard(peer, digest.covered_index, digest.digest)
        self._judge()

    def hears(self, member: str) -> bool:
        """Tell whether a member has told something in the last seconds; this node hears itself."""
        heard_at = self._heard_at.get(member)
        return member == self.name or (heard_at is not None and self._looks - heard_at <= SILENT_LOOKS)

    def status_of(self, member: str) -> Status | None:
        """Return what a member says; None if it does not answer, or runs a version that says nothing."""
        if member == self.name:
            return self.status
        return self.statuses.get(member) if self.hears(member) else None

    def is_contained(self, member: str) -> bool:
        """Tell whether a member has stopped serving, by what it said last."""
        status = self.status if member == self.name else self.statuses.get(member)
        return status is not None and status.is_contained

    # -- which writes were answered -----------------------------------------------------------------------------------

    def _write_answered(self, call: Call | None) -> None:
        # Sending the waiting clients away answers nobody's write.
        if call is None or call.commands[0][0] != UNWAIT_NODE:
            self._has_answered = True

    def _note_answers(self) -> None:
        if self._has_answered:
            self._has_answered = False
            self._answered_index = self._node.last_index

    @property
    def may_have_answered(self) -> bool:
        """Whether this node may have answered a write since its digest was last that of a majority, or still may."""
        service, node = self._service, self._node
        if service.forwarder.calls_pending or service.router.calls_open or node.proposals_pending or self._has_waits:
            return True
        self._note_answers()
        answered_index = max(self._answered_index, node.proposed_index)
        return answered_index > last_equal_index(self.name, node.configuration, self._divergence)

    def state_repaired(self) -> None:
        """Learn that the state is that of another node now. No automatic repair undoes that before it has agreed."""
        self._answered_index = self._node.last_index
        self.standing = Standing.UNKNOWN

    def remember(self) -> None:
        """Make durable that this node is contained, and whether it may be repaired automatically after a restart."""
        self._write(Record(is_contained=True, answered_no_write=not self.may_have_answered))

    def stopped(self) -> None:
        """Learn that the node has stopped cleanly: it answers nothing more, and its next run may know so."""
        if not self.status.is_contained and self._node.raft.peers and not self.may_have_answered:
            self._write(Record(answered_no_write=True, last_index=self._node.last_index))

    def _write(self, record: Record) -> bool:
        """Write the record without leaving this turn, which happens a few times in the life of a node."""
        try:
            self._files.write(record)
        except StorageError as error:
            self._node.stop()
            self._on_failed(error)
            return False
        return True

    # -- beginning and ending -----------------------------------------------------------------------------------------

    def _judge(self) -> None:
        node, is_contained = self._node, self.status.is_contained
        if node.is_stopped or node.is_restoring or self.status.is_repairing:
            return
        standing = Standing.UNKNOWN
        if is_contained or self._divergence.differs_since:
            leader = node.leader_id
            serving_leader = None if leader is None or self.is_contained(leader) else leader
            standing = standing_of(self.name, node.configuration, self._divergence, serving_leader)
        if standing is not self.standing:
            self.standing, self._changed_at = standing, self._looks
        if standing is Standing.DIFFERS_FROM_MAJORITY:
            self.contain("it differs from a majority")
        elif standing is Standing.DIFFERS_FROM_LEADER and self._looks - self._changed_at >= LEADER_LOOKS:
            self.contain("it differs from the leader, and no majority is known to agree")
        elif standing is Standing.AGREES and is_contained and self._write(Record()):
            self._end()

    def contain(self, reason: str) -> None:
        """Stop serving, unless that has happened."""
        if not self.status.is_contained and self._write(Record(is_contained=True)):
            self._begin(reason)
            self._send_away()
            self.hand_over()

    def _begin(self, reason: str) -> None:
        service, refusal = self._service, Diverged()
        log.error(Event.SERVING_STOPPED, reason=reason, index=service.machine.index)
        self.status = replace(self.status, is_contained=True)
        self._contained_at = self._looks
        self._node.raft.is_contained = True
        # They leave their queues by commands, which are refused from the next line on.
        service.lock_calls.send_away(refusal)
        self._divergence.refusal = refusal
        if not isinstance(service.refusal, (Loading, ShuttingDown)):
            service.refusal = refusal
        for listener in self._divergence.on_refusing:
            listener()

    def _end(self) -> None:
        service = self._service
        log.info(Event.SERVING_RESUMED, index=service.machine.index)
        self.status = replace(self.status, is_contained=False)
        self._node.raft.is_contained = False
        if service.refusal is self._divergence.refusal:
            service.refusal = self._other_refusal()
        self._divergence.refusal = None

    @property
    def _has_waits(self) -> bool:
        return self._service.watching.life in self._service.machine.tables.of(BlockedClientTable).lives

    def _send_away(self) -> None:
        """End what would tell clients of this node's state without their asking again."""
        service = self._service
        if self._has_waits:
            # Past admission, which refuses everything. The clients ask again then, and get the refusal.
            command = [UNWAIT_NODE, service.watching.life, b"%d" % NEVER_MS]
            row = service.table.find_any(UNWAIT_NODE)
            assert row is not None
            caller = InnerCaller(service, 0, lambda _replies: None)
            caller.waiting.append((1, lambda _replies: None))
            service.dispatch(caller, [row], [command], perf_counter_ns())
        is_overdue = self._looks - self._contained_at >= WAITING_LOOKS
        for session in [*service.this_node.sessions.values(), *service.this_node.held_calls]:
            if (
                session.subscribed_names
                or session.tracking is not None
                or (is_overdue and service.blocked.waits(session))
            ):
                session.close(after_replies=False)

    def hand_over(self) -> None:
        """Offer leadership to the voter that serves and has most of the log, if this node is contained and leads."""
        node = self._node
        if not self.status.is_contained or not node.is_leader or node.raft.transferee is not None:
            return
        able = [
            (progress.match, peer)
            for peer, progress in node.raft.progress.items()
            if node.configuration.is_voter(peer) and progress.is_heard and not self.is_contained(peer)
        ]
        if able:
            with suppress(ReplicationError):
                node.transfer(max(able)[1])
