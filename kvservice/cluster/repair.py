"""Repairs a diverged node: it loads the state of another member, and keeps its own term, vote and log.

Order: the node is contained → it takes a last snapshot of its own → it requests the state of a source member → the
source takes a snapshot and sends it → the node stops applying → the files are swapped (cluster/repair_files) → the node
loads the snapshot and reapplies the later entries from its own log → it resumes applying. It serves again once its
digest matches (cluster/containment).

A majority can be wrong, and the outlier may then be the only node that has what clients were told. So a node repairs
itself only if all other voters agree, and it has acknowledged no write since the digests last matched.
Otherwise an operator names the member to trust (``trust``).

Guarantees: one node is repaired at a time. An abandoned repair has changed nothing. A repair needs no leader, so it
also works when every node is contained.
Leaves to the caller: taking and sending snapshots (`RepairTransport`), and calling ``check`` once a second. This code
waits only through a `Scheduler`, so the simulator runs it unchanged.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Final, NamedTuple, Protocol

from msgspec.structs import replace

from kvservice.cluster.containment import SILENT_CHECKS, Containment, Status
from kvservice.cluster.errors import ChangeInProgress, RepairRefused, UnknownMember
from kvservice.cluster.standing import Standing, agree_since_difference
from kvservice.cluster.state_loader import StateLoader
from kvservice.dispatch.execution.divergence import Agreement, Divergence
from kvservice.observability.logs import Event, Log
from kvservice.snapshots.scheduler import Scheduler
from persistence.errors import StorageError
from replication.core.messages import InstallSnapshot
from replication.node import Node

POLL_SECONDS: Final = 0.05
RESEND_SECONDS: Final = 2.0
"""Pause before a snapshot is sent again. By then the receiver has reported whether it still needs one."""
RESEND_SECONDS_MAX: Final = 60.0
"""The pause doubles: a receiver with a full disk must not keep the source taking snapshots."""
SETTLE_SECONDS: Final = 2.0 * SILENT_CHECKS
"""For digests to be exchanged and compared."""

log = Log("repair")


class RepairTransport(Protocol):
    """The snapshot and network operations that a repair needs."""

    def broadcast(self) -> None:
        """Broadcast this node's digest and status now."""

    async def take_snapshot(self) -> bool:
        """Snapshot the current state; return whether the snapshot was written."""

    async def send_snapshot(self, peer: str) -> None:
        """Send the newest snapshot for a repair; return when it has arrived or the attempt has failed."""


class Outcome(NamedTuple):
    """The result of a repair that an operator requested."""

    repaired: list[str]
    left: dict[str, str]
    """The members that are not known to have the trusted state, and why."""


class RepairAbandoned(Exception):  # noqa: N818 - it says what happened
    """A repair was abandoned before it changed anything. The text gives the reason."""


class Repair:
    """A node's three roles in repairs: target, source, and coordinator of an operator's request."""

    def __init__(
        self,
        divergence: Divergence,
        node: Node,
        loader: StateLoader,
        containment: Containment,
        transport: RepairTransport,
        scheduler: Scheduler,
        *,
        spawn: Callable[[Coroutine[None, None, None]], None],
        on_failed: Callable[[StorageError], None],
    ) -> None:
        self._divergence = divergence
        self._node = node
        self._name = containment.name
        self._loader = loader
        self._containment = containment
        self._transport = transport
        self._scheduler = scheduler
        self._spawn = spawn
        self._on_failed = on_failed
        self._received: list[InstallSnapshot] = []
        """The requested snapshot, from its arrival until the repair takes it."""
        self._is_sending = False
        self._is_asked = False
        """Whether an operator's call is under way here."""

    def _statuses(self) -> dict[str, Status]:
        """Return the status of each responsive member, including this node."""
        statuses = {member: self._containment.status_of(member) for member in self._node.configuration.members}
        return {member: status for member, status in statuses.items() if status is not None}

    def _set_status(self, **fields: object) -> None:
        self._containment.status = replace(self._containment.status, **fields)
        self._transport.broadcast()

    def check(self) -> None:
        """Start any work that is due: sending this node's state to a member, or repairing this node."""
        node, containment = self._node, self._containment
        if node.is_stopped or node.is_restoring or not node.is_replayed or containment.status.is_repairing:
            return
        statuses = self._statuses()
        for member, status in statuses.items():
            if status.wants_state_of == self._name and not self._is_sending:
                self._is_sending = True
                self._spawn(self._send(member))
        # Repair one node at a time.
        if any(status.is_repairing for status in statuses.values()):
            return
        orders = [status.order for status in statuses.values() if status.order is not None]
        # An operator's request takes precedence, and none of the conditions of an automatic repair apply to it.
        for target, source in orders:
            if target == self._name and source in self._divergence.differs_since:
                self._begin(source, is_automatic=False)
                return
        if containment.status.is_contained and not orders and not self.obstacle():
            voters = self._other_voters()
            self._begin(node.leader_id if node.leader_id in voters else voters[0], is_automatic=True)

    def _other_voters(self) -> list[str]:
        configuration = self._node.configuration
        return [peer for peer in self._node.raft.peers if configuration.is_voter(peer)]

    def obstacle(self) -> str:
        """Return why this contained node may not repair itself; "" if it may."""
        containment, divergence, voters = self._containment, self._divergence, self._other_voters()
        if silent := [voter for voter in voters if not containment.is_responsive(voter)]:
            return f"{silent[0]} does not answer"
        if (
            containment.standing is not Standing.DIFFERS_FROM_MAJORITY
            or any(voter not in divergence.differs_since for voter in voters)
            or not all(agree_since_difference(divergence, voters[0], voter) for voter in voters[1:])
        ):
            return "the other voters are no majority that agrees without exception"
        if containment.may_have_answered:
            return "it may have answered writes since the digests were last equal"
        return ""

    # -- as the source -------------------------------------------------------------------------------------------------

    async def _send(self, peer: str) -> None:
        def is_wanted() -> bool:
            status = self._containment.status_of(peer)
            return status is not None and status.wants_state_of == self._name

        pause_seconds = RESEND_SECONDS
        try:
            while is_wanted() and not self._containment.status.is_repairing:
                if await self._transport.take_snapshot():
                    await self._transport.send_snapshot(peer)
                await self._settle(lambda: not is_wanted(), pause_seconds)
                pause_seconds = min(2 * pause_seconds, RESEND_SECONDS_MAX)
        finally:
            self._is_sending = False

    # -- as the target -------------------------------------------------------------------------------------------------

    def wants(self, sender: str) -> bool:
        """Return whether this node is waiting for a snapshot from ``sender``."""
        return sender == self._containment.status.wants_state_of

    def received(self, sender: str, snapshot: InstallSnapshot) -> None:
        """Record that a received snapshot is complete and durable in the repair directory."""
        if self.wants(sender):
            self._received = [snapshot]
            self._set_status(wants_state_of="")

    def _begin(self, source: str, *, is_automatic: bool) -> None:
        self._containment.contain(f"an operator trusts {source}")
        self._containment.remember()
        if not self._node.is_stopped:
            log.warning(Event.REPAIR_STARTED, source=source, automatic=is_automatic)
            self._set_status(is_repairing=True)
            self._spawn(self._repair(source, is_automatic=is_automatic))

    async def _repair(self, source: str, *, is_automatic: bool) -> None:
        node, loader = self._node, self._loader

        async def until(condition: Callable[[], bool]) -> None:
            while True:
                if reason := self._reason_to_give_up(source, is_automatic=is_automatic):
                    raise RepairAbandoned(reason)
                if condition():
                    return
                await self._scheduler.sleep(POLL_SECONDS)

        try:
            # Save the old state first: it is evidence, and may be the only record of what clients were told.
            if not await self._transport.take_snapshot():
                raise RepairAbandoned("this node's own state could not be saved")
            await self._scheduler.in_thread(loader.repair_files.clear_received)
            # Keep the log from being purged: the entries after the source's snapshot have to be applied again.
            node.keeps_log, self._received = True, []
            self._set_status(wants_state_of=source)
            await until(lambda: bool(self._received))
            snapshot = self._received.pop()
            # Catch up with the snapshot before pausing, so that the repair does not move the applied index.
            await until(lambda: node.applied_index >= snapshot.last_index and loader.hold())
            try:
                await until(lambda: loader.is_settled or node.has_newer_snapshot)
                # Reapplying needs this node's log to continue exactly where the received snapshot ends.
                if node.has_newer_snapshot or node.raft.log.term_of(snapshot.last_index) != snapshot.last_term:
                    raise RepairAbandoned(
                        f"this node's log no longer has the entries that follow the state of {source}"
                    )
            except RepairAbandoned:
                loader.go_on()
                raise
            # The point of no return: from here on the repair finishes, or a disk error stops the node.
            kept = await loader.replace_by_repair(snapshot)
            self._containment.state_repaired()
            log.warning(Event.REPAIR_FINISHED, source=source, index=snapshot.last_index, kept=str(kept))
            loader.go_on()
        except RepairAbandoned as reason:
            log.error(Event.REPAIR_FAILED, source=source, error=str(reason))
            await self._scheduler.sleep(RESEND_SECONDS)
        except StorageError as error:
            node.stop()
            self._on_failed(error)
            return
        node.keeps_log = False
        self._set_status(is_repairing=False, wants_state_of="")

    def _reason_to_give_up(self, source: str, *, is_automatic: bool) -> str:
        statuses = self._statuses()
        if self._node.is_stopped:
            return "this node stops"
        if problem := self._unable(source):
            return f"{source} {problem}"
        for member, status in statuses.items():
            # If two nodes began in the same second, the one with the smaller name continues.
            if status.is_repairing and (member < self._name or member == source):
                return f"{member} is being repaired"
            if is_automatic and status.order is not None and status.order[1] == self._name:
                return "an operator trusts this node"
        return self.obstacle() if is_automatic else ""

    # -- as the coordinator --------------------------------------------------------------------------------------------

    async def trust(self, trusted: str) -> Outcome:
        """Repair, one after the other, every member whose state differs from that of ``trusted``.

        If this call is cancelled, the running repair continues and no further one starts.
        Raises UnknownMember, RepairRefused, ChangeInProgress.
        """
        members = self._node.configuration.members
        if trusted not in members:
            raise UnknownMember(f"'{trusted}' is not a member; members are {', '.join(members)}")
        if self._is_asked or any(status.order is not None for status in self._statuses().values()):
            raise ChangeInProgress("another repair is in progress; try again when it has ended")
        self._is_asked = True
        try:
            return await self._bring_all_to(trusted)
        finally:
            self._is_asked = False
            self._set_status(order=None)

    async def _bring_all_to(self, trusted: str) -> Outcome:
        containment, node = self._containment, self._node
        others = [member for member in node.configuration.members if member != trusted]
        await self._settle(lambda: all(self._compare(member, trusted) is not Agreement.UNKNOWN for member in others))
        if problem := self._unable(trusted):
            raise RepairRefused(f"{trusted} {problem}; nothing was changed")
        repaired: list[str] = []
        # The leader last, so that clients are served for as long as possible.
        for member in sorted(others, key=lambda member: member == node.leader_id):
            if self._compare(member, trusted) is not Agreement.DIVERGED or self._unable(member):
                continue
            self._set_status(order=(member, trusted))
            while self._compare(member, trusted) is not Agreement.EQUAL and not self._unable(member):
                if problem := self._unable(trusted):
                    raise RepairRefused(f"{trusted} {problem}; repaired so far: {', '.join(repaired) or 'none'}")
                await self._scheduler.sleep(POLL_SECONDS)
            if self._compare(member, trusted) is Agreement.EQUAL:
                repaired.append(member)
        left = {
            member: self._unable(member) or "could not be compared"
            for member in others
            if self._compare(member, trusted) is not Agreement.EQUAL or not containment.is_responsive(member)
        }
        await self._settle(lambda: not any(map(containment.is_contained, [trusted, *repaired])))
        return Outcome(repaired, left)

    async def _settle(self, condition: Callable[[], bool], seconds: float = SETTLE_SECONDS) -> None:
        until = self._scheduler.now() + seconds
        while not condition() and self._scheduler.now() < until:
            await self._scheduler.sleep(POLL_SECONDS)

    def _compare(self, one: str, other: str) -> Agreement:
        if self._name in (one, other):
            return self._divergence.with_peer(other if one == self._name else one).agreement
        return self._divergence.between(one, other).agreement

    def _unable(self, member: str) -> str:
        """Return why a member cannot take part in a repair; "" if it can."""
        if not self._containment.is_responsive(member):
            return "does not answer"
        if (status := self._containment.status_of(member)) is None:
            return "has not reported its status yet"
        # A contained leader sends no snapshot, so waiting for this member could block all repairs for ever.
        return "has no data, and waits for the leader's" if status.is_empty else ""
