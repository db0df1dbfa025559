"""The path of a command: takes those of any caller, refuses, runs or proposes them, and keeps each caller's order.

Path of a command: ``submit`` → admission → a read of a caller with nothing pending runs at once where the node may do
that (one voter, a valid lease, or read_mode = stale); everything else of the data plane goes the way that the router
finds: into an entry of the log, into a round of reads, or to the leader. A server command runs on the node that is
asked, once nothing of its caller is pending. Replies leave through ``Session.deliver``, in order.

Guarantees: one write path; no task, future or lock for a command.
Leaves to the caller: parsing and encoding (gateway, api), assembling (process/server). What others see of the node is
    node/this_node.
Reference: Raft thesis, section 6.4 (linearizable reads; one voter needs no round).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain
from time import monotonic, perf_counter_ns

from kvservice.dispatch.admission import ANSWERED, CARRIED_BYTES_MAX, QUEUED_BYTES_MAX
from kvservice.dispatch.admitter import Admitter
from kvservice.dispatch.batch import COMMAND_BYTES, Call, CommandBatch
from kvservice.dispatch.clients.blocked import BlockedClients
from kvservice.dispatch.clients.lock_calls import LockCalls
from kvservice.dispatch.clients.monitors import Monitors
from kvservice.dispatch.clients.multi import MixedTransaction, Transactions
from kvservice.dispatch.clients.pubsub import PubSub
from kvservice.dispatch.clients.tracking import Tracking
from kvservice.dispatch.clients.wait_replicas import Answer, IsEnough, ReplicaWait
from kvservice.dispatch.clients.watch import ClientWatches
from kvservice.dispatch.divergence import Divergence
from kvservice.dispatch.forwarding.forwarder import Forwarder
from kvservice.dispatch.forwarding.outcomes import SentCalls
from kvservice.dispatch.inner_caller import InnerCaller
from kvservice.dispatch.leader.admitted_writes import LARGE_BYTES, NO_GROWTH, AdmittedWrites, Growth
from kvservice.dispatch.leader.dead_nodes import EarlierStart
from kvservice.dispatch.leader.expired_leases import LeaseExpiry
from kvservice.dispatch.pauses import Pauses
from kvservice.dispatch.router import Router
from kvservice.dispatch.runner import Runner
from kvservice.dispatch.scripts.host import ScriptHost
from kvservice.dispatch.server_call import ServerCall
from kvservice.dispatch.server_plane import ServerPlane
from kvservice.dispatch.slicing.dataset_walks import DatasetWalks
from kvservice.dispatch.slicing.speculator import Speculator
from kvservice.errors import Loading, RedanError, ShuttingDown, Unblocked
from kvservice.node.starting import StartingNode
from kvservice.node.this_node import ThisNode
from kvservice.observability.stats import Stats
from kvservice.protocol.encoding import decode_commands, encode_commands
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable, are_alike
from kvservice.settings.config import Config
from kvservice.state_machine.machine import Machine
from replication.feature_level import OLDEST_LEVEL
from replication.node import Node


class Service:
    """What a node does for its callers."""

    def __init__(
        self,
        config: Config,
        table: CommandTable,
        machine: Machine,
        stats: Stats,
        call_soon: Callable[[Callable[[], None]], object],
        call_later: Callable[[float, Callable[[], None]], object],
    ) -> None:
        self.config = config
        self.table = table
        self.machine = machine
        self.stats = stats
        self.divergence = Divergence(machine.digests)
        self.runner = Runner(machine, stats, self.release, call_later)
        self.runner.is_stale = self._is_stale = config.read_mode == "stale"
        self.forwarder = Forwarder(self.runner.answer_forwarded, monotonic, call_soon, call_later)
        self.router = Router(self.runner, self.forwarder, call_soon, call_later)
        sent_calls = SentCalls(self.runner, self.forwarder)
        self.router.on_switched = self._switched
        self.on_switched: set[Callable[[], None]] = {sent_calls.look_at_level}
        """Called when this node begins or ceases to lead, or may not propose for a while."""
        self.coming = AdmittedWrites(self)
        self.router.on_ended = self.coming.ended
        self._admitter = admitter = Admitter(self)
        self._admit, self.refusal_of, self.router.admit_locally = (
            admitter.admit,
            admitter.refusal_of,
            admitter.admit_locally,
        )
        self.kill_script: Callable[[Session, Args], Reply | Pending]
        """Ends the script that runs."""
        self.function_stats: Callable[[Session, Args], Reply | Pending]
        """Tells what runs, and how many functions there are."""
        self.end_scripts: Callable[[], None]
        self._scripts = ScriptHost(self)
        self.refusal: RedanError | None = Loading()
        """Why data commands are refused now: loading or draining; None when serving."""
        self.holds = Pauses(self.release, self._runs_here, call_later)
        self.pause, self.unpause = self.holds.pause, self.holds.unpause
        self.runner.long_entries.on_paused, self.runner.long_entries.on_ended = self._entry_paused, self._entry_ended
        self._speculator = Speculator(self)
        self.this_node = ThisNode(config, table, machine, stats, self.forwarder, lambda: self.holds.count)
        self.this_node.on_config_changed.append(self._config_changed)
        self.node = self.router.node
        self.watching = ClientWatches(self)
        self.blocked = BlockedClients(self)
        LeaseExpiry(self)
        self.lock_calls = LockCalls(self)
        self.wait_for_lock = self.lock_calls.wait
        self.transactions = Transactions(self)
        self.publications = PubSub(self, call_soon)
        self.subscribe, self.unsubscribe = self.publications.subscribe, self.publications.unsubscribe
        self.monitors = Monitors(table, call_soon)
        self.monitor = self.monitors.add
        self.tracking = Tracking(self, call_soon)
        self.track = self.tracking.track
        self.this_node.count_tracked = self.tracking.counts
        self.server_plane = ServerPlane(self, call_soon)
        self.digest = DatasetWalks(machine, call_later).digest
        self.make_room: Callable[[Sequence[Args], int], bool] = lambda _commands, _bytes: True
        """Evicts what maxmemory demands before some writes; False if a write that needs memory must be refused.

        The writes come as commands, or as the memory that they will need.
        """
        self.on_submit: Callable[[], None] | None = None
        """Called before the next commands, by which the node's own work goes on (process/housekeeping)."""
        self._call_later = call_later
        self._by_name = table.by_name
        self._enqueue = self.router.enqueue
        self._last_session_id = 0
        self._config_changed(frozenset())

    # -- sessions and settings ----------------------------------------------------------------------------------------

    @property
    def node(self) -> Node | StartingNode:
        """The consensus node."""
        return self._node

    @node.setter
    def node(self, node: Node | StartingNode) -> None:
        self._node = self.router.node = self.this_node.consensus = node
        self.earlier_start = EarlierStart(node.last_index, node.hard_state)

    @property
    def is_forwarding(self) -> bool:
        """Whether data commands go to another node, or wait for one that leads."""
        return self.router.is_forwarding

    def next_session_id(self) -> int:
        """Return a new session's id; ids only grow."""
        self._last_session_id += 1
        return self._last_session_id

    def _config_changed(self, _fields: frozenset[str]) -> None:
        """Take over settings that have another value now."""
        config = self.config
        self._key_bytes_max = config.key_bytes_max
        self.short_bytes = min(config.key_bytes_max, CARRIED_BYTES_MAX)
        """Commands of so many bytes together need no look at their lengths."""
        self._leader_changed()
        self.forwarder.leader_wait_s = config.leader_wait_ms / 1000
        self.forwarder.outcome_timeout_s = config.outcome_timeout_ms / 1000
        self.router.scripts.busy_ms, self.router.scripts.limit_ms = config.busy_reply_threshold, config.script_time_max
        self.machine.overflow.bound_bytes = self.coming.overflow_bytes
        self.machine.replies.bytes_max = config.output_buffer_bytes_max
        self.runner.watch(config.slowlog_log_slower_than, config.latency_monitor_threshold)

    def _switched(self) -> None:
        self._leader_changed()
        self.coming.clear()
        for listener in [*self.on_switched]:
            listener()

    def _leader_changed(self) -> None:
        """Take over who decides about memory: the leader alone."""
        self.maxmemory = 0 if self.router.is_forwarding else self.config.maxmemory
        """The limit that this node sees to; 0: none."""

    def _runs_here(self, session: Session, spec: CommandSpec) -> bool:
        """Tell whether a command would run on this node's keys."""
        return not self.is_forwarding or (not spec.is_write and self._reads_at_once(session))

    def _entry_paused(self) -> None:
        self.holds.begin_entry()
        self.runner.on_answered()

    def _entry_ended(self) -> None:
        """Let the held callers go once the node has caught up: others may have answered by later entries."""
        self._node.applied()
        if not self.machine.is_paused:
            self.holds.end_entry()

    def after(self, seconds: float, act: Callable[[], None]) -> None:
        """Call ``act`` once on the event loop, later."""
        self._call_later(seconds, act)

    def unblock(self, session: Session, *, by_error: bool) -> Reply | Pending:
        """End the wait of a client, as if its time were over or with an error; answer 1 if it waited, else 0."""
        if self.blocked.waits(session):
            return self.blocked.unblock(session, by_error=by_error)
        awaited = session.awaited
        if awaited is None or awaited.give_up is None:
            return 0
        if by_error:
            awaited.resolve(ErrorReply(Unblocked()))
        else:
            awaited.give_up()
        return 1

    def ask(self, db: int, commands: list[Args], answered: Callable[[list[Reply]], None]) -> None:
        """Run commands of the data plane where they have to run; ``answered`` gets their replies, all at once."""
        InnerCaller(self, db, answered).ask(commands)

    def wait_for_copies(
        self, session: Session, args: Args, timeout_ms: int, answer: Answer, is_enough: IsEnough
    ) -> Pending:
        """Wait until other members have the caller's writes; see dispatch/clients/wait_replicas."""
        return ReplicaWait(self, session, args, timeout_ms, answer, is_enough).pending

    def run_transaction(self, call: ServerCall) -> Pending:
        """Run what the caller has queued, some of it on this node alone."""
        return MixedTransaction(self, call).begin()

    def left(self, session: Session) -> None:
        """Forget what a caller leaves behind that has gone."""
        self.transactions.end(session)
        self.blocked.left(session)
        self.lock_calls.left(session)
        self.end_feeds(session)

    def end_feeds(self, session: Session) -> None:
        """Send a caller nothing any more that it does not ask for: messages, and what others do."""
        self.publications.left(session)
        self.monitors.left(session)
        if session.tracking is not None:
            self.track(session, None)

    def drain(self) -> None:
        """Refuse data commands from now on; what runs is finished, and what waits or is held by a pause is refused."""
        self.blocked.send_away()
        self.lock_calls.send_away()
        self.refusal = ShuttingDown()
        self.holds.unpause()

    # -- submitting ---------------------------------------------------------------------------------------------------

    def submit(self, session: Session, commands: list[Args], raw: bytes | None, alike: bool = False) -> None:
        """Take commands of one caller, in order; hot.

        ``commands`` is not empty and none of them is; ``raw`` is their RESP if it is at hand in one piece; ``alike``:
        they are known to have one name and length.
        """
        if self.on_submit is not None:
            self.on_submit()
        if session.held:
            session.backlog.append(commands)
            return
        arrived_ns = perf_counter_ns()
        args = commands[0]
        spec = self._by_name.get(args[0])
        if (
            spec is None
            or not spec.takes_fast_path
            or not spec.arity_min <= len(args) <= spec.fast_path_args_max
            or self.refusal is not None
            or self.holds.is_paused
            or self.monitors.sessions
            or (spec.level != OLDEST_LEVEL and spec.level > self.machine.level)
            or not session.takes_fast_path
            or (not alike and len(commands) > 1 and not are_alike(commands))
        ):
            if spec is not None and spec.is_script and self._scripts.take(session, spec, commands, raw, arrived_ns):
                return
            if len(commands) < 3 or not self.transactions.take_whole(session, commands, raw, arrived_ns):
                self._submit_mixed(session, commands, arrived_ns)
            return
        if raw is None and spec.is_write:
            raw = encode_commands(commands)
        if (raw is None or len(raw) > self.short_bytes) and self._has_long(commands):
            self._submit_mixed(session, commands, arrived_ns)
        elif spec.is_write:
            assert raw is not None
            if session.pending and not self.router.may_write(session):
                self._hold(session, commands)
            elif (
                self._node.bytes_pending > QUEUED_BYTES_MAX
                or (self.maxmemory and spec.deny_oom and not self.reserve(len(raw) + len(commands) * COMMAND_BYTES))
                or (spec.sizes_after is not None and self.coming.size_bytes)
            ):
                self._submit_mixed(session, commands, arrived_ns)
            else:
                call = Call(session, session.db, [spec] * len(commands), commands, arrived_ns, spec)
                self._enqueue(call, raw)
        elif session.pending or not (
            self._node.reads_at_once or (self._is_stale and session.is_stale is None) or not spec.needs_leader
        ):
            call = Call(session, session.db, [spec] * len(commands), commands, arrived_ns, spec)
            if not self.router.read(call, raw or b""):
                self._hold(session, commands)
        else:
            replies = self.runner.read_alike(session, spec, commands, arrived_ns)
            if len(replies) == len(commands):
                session.deliver(replies)
            else:
                self._deliver_and_wait(
                    Call(session, session.db, [spec] * len(commands), commands, arrived_ns, spec), replies
                )

    def _has_long(self, commands: list[Args]) -> bool:
        """Tell whether any argument, or a command, may be too long; each is looked at by itself then.

        The commands have one number of arguments. Where those that are keys stand, the command itself decides.
        """
        longest = max(map(len, chain.from_iterable(commands)))
        return longest > self._key_bytes_max or longest * len(commands[0]) > CARRIED_BYTES_MAX

    # -- what the front gathers ---------------------------------------------------------------------------------------

    @property
    def looks_at_each(self) -> bool:
        """Whether commands of several callers must not run as one: each is refused, held, timed, or shown to others."""
        return self.refusal is not None or self.holds.is_paused or self.runner.is_timing_each or self.monitors.are_there

    def may_use_fast_path(self) -> tuple[bool, bool, bool]:
        """Tell whether plain commands may run without a look at each: reads at once, reads in rounds, writes."""
        if self.looks_at_each:
            return False, False, False
        is_home = not self.router.is_forwarding and self._node.is_leader
        at_once = self._is_stale or self._node.reads_at_once
        return at_once, is_home and not at_once, is_home and self._node.bytes_pending <= QUEUED_BYTES_MAX

    def write_group(self, group: CommandBatch) -> None:
        """Take the plain writes of many callers; each by itself where memory is short. Hot."""
        if not self.maxmemory or self.reserve(len(group.payload) + group.writes * COMMAND_BYTES):
            self.router.enqueue_command_batch(group)
            return
        for session, text in group.unfold():
            session.pending -= 1
            self.submit(session, list(decode_commands(text)), None)

    def reserve(self, size_bytes: int) -> bool:
        """Make room for plain writes that are enqueued next; False if each of them has to be looked at. Hot."""
        if self.coming.is_full or not self.make_room((), size_bytes):
            return False
        self.coming.reserve(size_bytes)
        return True

    def propose(self, session: Session, commands: list[Args]) -> None:
        """Put writes of the node itself into this turn's batch, in front of what is submitted after them.

        They are answered as not applied if this node does not lead.
        """
        specs = [self.table.spec_for(args) for args in commands]
        self._enqueue(Call(session, session.db, specs, commands, perf_counter_ns(), None), encode_commands(commands))

    def release(self, session: Session) -> None:
        """Let a session's held commands go, until one of them holds it again."""
        session.held = False
        self.holds.forget(session)
        self.coming.forget(session)
        self.tracking.answered(session)
        backlog = session.backlog
        while backlog and not session.held and not session.is_closed:
            self.submit(session, backlog.popleft(), None)

    def _submit_mixed(self, session: Session, commands: list[Args], arrived_ns: int) -> None:
        """Take commands one by one: whatever is not a plain group of one data command."""
        if not self.router.may_write(session):
            self._hold(session, commands)
            return
        specs: list[CommandSpec] = []
        group: list[Args] = []
        for position, args in enumerate(commands):
            # Calls that are sent again are put in order by their arrival, so no two of one caller may share a time.
            arrived_ns += 1
            transaction, watch = session.transaction, session.watch
            spec, args = self._admit(session, args)
            growth = self._admitter.growth_of(session.db, spec, args)
            # A call of another node is not cut for want of room: if this node lost its leadership between the parts,
            # the other one would send all of them again.
            may_cut = position == 0 or session.kind != "remote"
            waits_for_room = may_cut and self.coming.makes_wait(session, spec, growth)
            if waits_for_room or self._begins_call(session, spec, args, growth if may_cut else NO_GROWTH):
                self.dispatch(session, specs, group, arrived_ns)
                specs, group = [], []
                if waits_for_room or self._is_held_back(session, spec, args, growth if may_cut else NO_GROWTH):
                    session.transaction, session.watch = transaction, watch
                    self._hold(session, commands[position:])
                    return
            spec, args = self._admitter.reserve(spec, args, growth)
            if self.monitors.sessions:
                self.monitors.note(session, commands[position], args[0] if spec is ANSWERED else None, transaction)
            if session.tracking is not None:
                self.tracking.remember(session, spec, args)
            is_waiting = spec.blocking is not None and session.kind == "normal" and spec.blocking.may_wait(args)
            if spec.is_data and not is_waiting and not spec.may_be_long(args):
                specs.append(spec)
                group.append(args)
                continue
            self.dispatch(session, specs, group, arrived_ns)
            specs, group = [], []
            if session.pending:
                self._hold(session, commands[position:])
                return
            session.last_command = spec.name
            if spec.is_data and not is_waiting:
                if self._read_alone(session, spec, args, arrived_ns):
                    continue
                session.held = True
                if rest := commands[position + 1 :]:
                    session.backlog.appendleft(rest)
                return
            if not self.server_plane.serve(session, spec, args, arrived_ns):
                if rest := commands[position + 1 :]:
                    session.backlog.appendleft(rest)
                return
        self.dispatch(session, specs, group, arrived_ns + 1)

    def _begins_call(self, session: Session, spec: CommandSpec, args: Args, growth: Growth) -> bool:
        """Tell whether a command may have to wait, here or at the leader; those before it go ahead without it."""
        return (
            self._must_wait(session, spec)
            or growth.added_bytes >= LARGE_BYTES
            or growth.copies > 0
            or (spec.is_write and self._speculator.may_take(spec, args))
        )

    def _must_wait(self, session: Session, spec: CommandSpec) -> bool:
        """Tell whether an admitted command waits: a script for its caller's earlier replies, any other for a pause."""
        if spec.is_script and session.pending:
            return True
        is_paused = self.holds.is_paused and spec is not ANSWERED and self.holds.holds(session, spec)
        if is_paused:
            self.holds.add(session)
        return is_paused

    def _is_held_back(self, session: Session, spec: CommandSpec, args: Args, growth: Growth) -> bool:
        """Tell whether a command that begins a call has to be sent again later; who holds it sees to that."""
        if self._must_wait(session, spec) or not self.router.may_write(session):
            return True
        if growth.copies > 1 and session.pending:
            # A transaction is judged by the sizes of the keys that it copies, which these writes may change.
            return True
        return self._speculator.holds(session, spec, args)

    def _hold(self, session: Session, commands: list[Args]) -> None:
        session.held = True
        session.backlog.appendleft(commands)

    def dispatch(
        self, session: Session, specs: list[CommandSpec], group: list[Args], arrived_ns: int, payload: bytes = b""
    ) -> None:
        """Run or propose admitted data commands, refused ones among them; ``payload``: the writes' RESP if at hand."""
        if not group:
            return
        session.last_command = specs[-1].name
        call = Call(session, session.db, specs, group, arrived_ns, specs[0] if len(specs) == 1 else None)
        if payload:
            self._enqueue(call, payload)
        elif (call.spec is None and call.has_scripts) or (call.spec is not None and call.spec.is_script):
            self.router.enqueue_scripts(call)
        elif call.has_writes:
            self._enqueue(call, encode_commands(call.writes()))
        elif session.pending or not (self._reads_at_once(session) or call.runs_anywhere):
            self.router.read(call)
        else:
            session.pending += 1
            if not self.runner.begin_long(call):
                session.pending -= 1
                self._deliver_and_wait(call, self.runner.read_call(call))

    def _reads_at_once(self, session: Session) -> bool:
        """Tell whether this node may answer reads of a caller from what it has applied."""
        return self._node.reads_at_once or (self._is_stale if session.is_stale is None else session.is_stale)

    def _read_alone(self, session: Session, spec: CommandSpec, args: Args, arrived_ns: int) -> bool:
        """Run a read that may take long; False if nothing of its caller may run before it is answered."""
        self.dispatch(session, [spec], [args], arrived_ns)
        return not session.pending

    # -- reading and proposing ----------------------------------------------------------------------------------------

    def _deliver_and_wait(self, call: Call, replies: list[Reply]) -> None:
        """Answer what was read; the rest waits for an entry that moves time."""
        answered = len(replies)
        if answered:
            call.session.deliver(replies)
        if answered < len(call.commands):
            rest = call._replace(specs=call.specs[answered:], commands=call.commands[answered:])
            self._enqueue(rest, b"")

    def move_time(self) -> None:
        """Propose an entry that only carries a new stamp, if this node leads."""
        self.router.move_time()

    def flush(self) -> None:
        """Propose what waits for company."""
        self.router.flush()
