"""Runs node commands, which are about this node or the connection (node/commands), and starts blocking commands.

``NodeCommands`` is also what the handlers get as ``call.service``: it implements ``ServicePort`` of node/ports.

In a pipeline, some node commands *join the call* of the data commands around them, so that all share a log entry:

    independent commands    run at once, and the call carries their replies (node/commands/pipelining)
    SELECT                  the same, but it begins a new call if it changes the database
    CLIENT REPLY            runs when the replies before it have been delivered (dispatch/clients/deferred)
    SUBSCRIBE, UNSUBSCRIBE  the call carries their reports to the log (dispatch/clients/pubsub)

Guarantees: while the reply of a command that is served alone is outstanding, its session's later commands are held.
Leaves to the caller: admission, and calling ``serve`` only when nothing of the session is pending.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from time import perf_counter_ns

from kvservice.commands.internal.blocked_clients import COMMAND_AT
from kvservice.dispatch.admission.rules import ANSWERED, answered
from kvservice.dispatch.clients.blocked import BlockedClients
from kvservice.dispatch.clients.deferred import Deferred
from kvservice.dispatch.clients.earlier_writes import EarlierWrites
from kvservice.dispatch.clients.lock_calls import LockCalls
from kvservice.dispatch.clients.monitors import Monitors
from kvservice.dispatch.clients.multi import MixedTransaction, NeedsDraft
from kvservice.dispatch.clients.pauses import Pauses
from kvservice.dispatch.clients.pubsub import SUBSCRIBING, PubSub
from kvservice.dispatch.clients.tracking import Tracking
from kvservice.dispatch.clients.wait_replicas import Answer, IsEnough, ReplicaWait
from kvservice.dispatch.clients.watch import ClientWatches
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.limits.reserved_memory import ReservedMemory
from kvservice.dispatch.limits.room import Room
from kvservice.dispatch.router import Router
from kvservice.dispatch.scripts.host import ScriptHost
from kvservice.dispatch.slicing.dataset_walks import DatasetWalks
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.errors import RedanError, Unblocked
from kvservice.node.commands.pipelining import independent_commands
from kvservice.node.ports import ServerCall, ServicePort
from kvservice.node.this_node import ThisNode
from kvservice.protocol.encoding import decode_commands
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply
from kvservice.protocol.session import LEADER_ONLY, Hold, Routing, Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.machine import Machine


class NodeCall:
    """The context of one node command, or of all those in one transaction; see ``ServerCall``."""

    __slots__ = ("ends_session", "node", "service", "session")

    def __init__(self, service: ServicePort, node: ThisNode, session: Session) -> None:
        self.service = service
        self.node = node
        self.session = session
        self.ends_session = False


class NodeCommands:
    """Runs the node commands of all sessions, and gives their handlers what they need of dispatch."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        ids: UniqueIds,
        timers: Timers,
        client: InternalClient,
        runner: Runner,
        router: Router,
        holds: Holds,
        pauses: Pauses,
        room: Room,
        reserved_memory: ReservedMemory,
        dataset_walks: DatasetWalks,
        earlier_writes: EarlierWrites,
        blocked: BlockedClients,
        lock_calls: LockCalls,
        catch_up: Callable[[], Pending],
        watches: ClientWatches,
        pubsub: PubSub,
        monitors: Monitors,
        tracking: Tracking,
        needs_draft: NeedsDraft,
    ) -> None:
        self._table = this_node.table
        self._machine = machine
        self._stats = this_node.stats
        self._this_node = this_node
        self._status = status
        self._ids = ids
        self._timers = timers
        self._client = client
        self._router = router
        self._holds = holds
        self._pauses = pauses
        self._blocked = blocked
        self._run = runner.run_node_command
        self._watches = watches
        self._pubsub = pubsub
        self._monitors = monitors
        self._tracking = tracking
        self._needs_draft = needs_draft
        self._independent = independent_commands(this_node.table)
        self.scripts = ScriptHost(
            machine,
            this_node,
            status,
            ids,
            timers,
            runner,
            router,
            room,
            reserved_memory,
            monitors,
            partial(NodeCall, self, this_node),
        )
        # The members of ServicePort that another object implements as they are.
        self.ask = client.ask
        self.catch_up = catch_up
        self.earlier_writes = earlier_writes
        self.unpause = pauses.unpause
        self.digest = dataset_walks.digest
        self.wait_for_lock = lock_calls.wait
        self.subscribe = pubsub.subscribe
        self.unsubscribe = pubsub.unsubscribe
        self.track = tracking.track
        self.kill_script = self.scripts.kill
        self.function_stats = self.scripts.function_stats

    def serve(self, session: Session, spec: CommandSpec, args: Args, arrived_ns: int) -> bool:
        """Run a node command or start a blocking command; return False if the session is now held or closed."""
        if session.subscribed_names:
            # Messages from before a HELLO or a RESET belong before its reply, in the protocol that was in use.
            self._pubsub.send_messages()
        call = NodeCall(self, self._this_node, session)
        reply = self._blocked.wait(session, spec, args) if spec.is_data else self._run(call, spec, args, arrived_ns)
        if isinstance(reply, Pending):
            self._hold(call, reply)
            return False
        return self._answer(call, reply)

    def is_independent(self, session: Session, spec: CommandSpec, args: Args) -> bool:
        """Return whether a node command may run while any earlier commands of its session are pending."""
        if session.kind in LEADER_ONLY or session.is_monitor:
            return False
        if spec.name == "client|caching":
            # With shards, it closes a connection to the plain port.
            return session.routing is not Routing.RELAYED or self._this_node.shard_map.plan is None
        return spec in self._independent or (spec.name == "select" and not changes_database(session, spec, args))

    def may_join_call(
        self, session: Session, spec: CommandSpec, args: Args, *, is_first: bool, has_scripts: bool
    ) -> bool:
        """Return whether a node command of a pipeline is to join the call that is being collected.

        ``is_first``: all earlier commands are answered. ``has_scripts``: the call may contain scripts.
        """
        router = self._router
        status = self._status
        if not session.may_subscribe or session.is_monitor:
            return not is_first and self.is_independent(session, spec, args)
        if spec.name in SUBSCRIBING:
            # The report is a write that skips admission. Beside a script it would run on a draft, and not take effect.
            is_limited = status.refusal is not None or status.is_cut_off or self._pauses.is_paused
            may_write = router.may_write(session) and not (has_scripts or is_limited or status.is_log_behind())
            return may_write and self._pubsub.may_join_call(session, spec, args)
        if is_first:
            return False
        if changes_database(session, spec, args):
            return not session.has_command_batches and session.may_enter(router.lanes.reads)
        return spec.name == "client|reply" or self.is_independent(session, spec, args)

    def join_call(self, session: Session, spec: CommandSpec, args: Args, arrived_ns: int) -> tuple[CommandSpec, Args]:
        """Begin or run a node command that does not wait, and return what stands for it in the call."""
        if spec.name in SUBSCRIBING:
            self._stats.ran(spec, 1, 0, 0)
            return self._pubsub.join_call(session, spec, args)
        if spec.name == "client|reply":
            session.deferred += 1
            return ANSWERED, Deferred(answered(OK), partial(self._serve_at_turn, session, spec, args))
        reply = self._run(NodeCall(self, self._this_node, session), spec, args, arrived_ns)
        assert not isinstance(reply, Pending), "an independent command must answer at once"
        return ANSWERED, answered(reply)

    def _serve_at_turn(self, session: Session, spec: CommandSpec, args: Args, _reply: Reply) -> bool:
        self.serve(session, spec, args, perf_counter_ns())
        return True

    def run_for_peer(self, args: Args) -> Pending:
        """Run a CLIENT command that another node has admitted. That node counts it and shows it to monitors."""
        self._blocked.adopt_all()
        pending = Pending()
        session = self._client.new_session(0)
        session.is_for_peer = True
        try:
            call = NodeCall(self, self._this_node, session)
            reply: Reply | Pending = self._machine.delegate(call, self._table.spec_for(args), args)
        except RedanError as error:
            reply = ErrorReply(error)
        if isinstance(reply, Pending):
            return reply
        pending.resolve(reply)
        return pending

    def adopt_pop(self, session: Session, text: bytes, snapshots: int) -> Session:
        """Block a client whose pop the front has batched as the REDAN.WAIT in ``text``; return the wait's session."""
        [wait] = decode_commands(text)
        session.last_command = wait[COMMAND_AT].decode().lower()
        reply, caller = self._blocked.adopt(session, wait, snapshots)
        self.await_reply(session, reply)
        return caller

    def await_reply(self, session: Session, reply: Pending) -> None:
        """Hold a session until a reply comes, and then deliver it."""
        self._hold(NodeCall(self, self._this_node, session), reply)

    def _hold(self, call: ServerCall, reply: Pending) -> None:
        self._holds.hold(call.session, Hold.REPLY)
        call.session.awaited = reply
        reply.then(lambda late: self._resolved(call, late))

    def _answer(self, call: ServerCall, reply: Reply) -> bool:
        call.session.deliver([reply])
        if call.ends_session:
            call.session.close(after_replies=True)
            return False
        return True

    def _resolved(self, call: ServerCall, reply: Reply) -> None:
        session = call.session
        session.awaited = None
        self._holds.release_soon(session, Hold.REPLY)
        if not session.is_closed:
            self._answer(call, reply)

    # -- the rest of ServicePort --------------------------------------------------------------------------------------

    def after(self, seconds: float, act: Callable[[], None]) -> None:
        """Call ``act`` on the event loop after a delay."""
        self._timers.after(seconds, act)

    def pause(self, timeout_ms: int, writes_only: bool) -> None:
        """Pause all commands, or only writes. The timeout counts from when the earlier writes are answered."""
        begin_timeout = self._pauses.pause_until_answered(timeout_ms, writes_only)
        self.earlier_writes.await_all()
        self.earlier_writes.then(lambda _have_ended: begin_timeout())

    def monitor(self, session: Session) -> None:
        """Show a session all commands, for as long as its user may run MONITOR."""
        self._monitors.add(session)
        session.add_recheck(self._recheck_monitor)

    def _recheck_monitor(self, session: Session) -> None:
        spec = self._table.by_name[b"MONITOR"]
        if session.is_monitor and session.forbids is not None and (error := session.forbids(spec, [b"MONITOR"])):
            session.revoke(error)

    def unblock(self, session: Session, *, by_error: bool) -> Reply | Pending:
        """End a client's wait as if it had timed out, or with an error. The reply is 1 if it was waiting, else 0."""
        if self._blocked.waits(session):
            return self._blocked.unblock(session, by_error=by_error)
        awaited = session.awaited
        if awaited is None or awaited.give_up is None:
            return 0
        if by_error:
            awaited.resolve(ErrorReply(Unblocked()))
        else:
            awaited.give_up()
        return 1

    def wait_for_copies(
        self, session: Session, args: Args, timeout_ms: int, answer: Answer, is_enough: IsEnough
    ) -> Pending:
        """Wait until other members have the session's writes, for WAIT and WAITAOF."""
        return ReplicaWait(
            self._this_node,
            self._status,
            self._ids,
            self._timers,
            self._router,
            session,
            args,
            timeout_ms,
            answer,
            is_enough,
        ).pending

    def run_transaction(self, call: ServerCall) -> Pending:
        """Run a queued transaction that contains node commands."""
        self._tracking.remember_transaction(call.session)
        return MixedTransaction(call, self._watches, self._client, self._run, self._needs_draft).begin()

    def end_feeds(self, session: Session) -> None:
        """Stop all pushes to a session: Pub/Sub messages, MONITOR lines and invalidations."""
        self._pubsub.unsubscribe_all(session)
        self._monitors.remove(session)
        if session.tracking is not None:
            self.track(session, None)


def changes_database(session: Session, spec: CommandSpec, args: Args) -> bool:
    """Return whether a command is a SELECT of anything but the session's current database."""
    return spec.name == "select" and args[1] != b"%d" % session.db
