"""Connects scripts to the rest of the node: the Lua engine, memory limits, MONITOR and node commands.

It also serves SCRIPT KILL and FUNCTION STATS, which a follower passes to the leader.
"""

from __future__ import annotations

from collections.abc import Callable, Sized
from functools import cached_property, partial
from typing import Final, Protocol, cast

from msgspec.structs import replace

from kvservice.commands.scripting.scripts import Work
from kvservice.dispatch.batch import Call
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.forwarding.leader_query import HERE, LeaderQuery
from kvservice.dispatch.limits.reserved_memory import LARGE_BYTES, ReservedMemory
from kvservice.dispatch.limits.room import Room
from kvservice.dispatch.limits.write_limits import Growth
from kvservice.dispatch.router import Router
from kvservice.dispatch.scripts.audit_notes import AuditNotes
from kvservice.dispatch.scripts.parts import CallInParts
from kvservice.dispatch.scripts.refusals import NOT_ALLOWED
from kvservice.dispatch.scripts.scheduler import NotBusy
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.errors import Busy, OutOfMemory, RedanError, RequestError, TransactionAborted
from kvservice.node.acl.prefixes import PrefixesBySpec, prefixes_of
from kvservice.node.cluster_shape import is_clustered
from kvservice.node.ports import ServerCall
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply
from kvservice.protocol.session import REMOTE, Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.protocol.transaction import Transaction
from kvservice.scripting.engine import Engine
from kvservice.scripting.task import Task
from kvservice.state_machine.call_modes import Mode
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.libraries import Libraries
from kvservice.state_machine.tables.scripts import script_digest

NO_ROOM: Final = "allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'"
WORDS_MAX: Final = 1_000
"""The bytes of one ``redis.log`` line that are kept: a script may log all that it reads."""

log: Final = Log("scripts")


def log_words(level: int, text: bytes) -> None:
    """Log a line of ``redis.log``."""
    words = text[:WORDS_MAX].decode(errors="backslashreplace")
    if level == 3:
        log.warning(Event.SCRIPT_LOGGED, text=words)
    elif level == 2:
        log.info(Event.SCRIPT_LOGGED, text=words)
    else:
        log.debug(Event.SCRIPT_LOGGED, text=words)


class Monitors(Protocol):
    """What scripts need of dispatch/clients/monitors."""

    @property
    def readers(self) -> Sized:
        """Empty unless a monitor or the debug log wants the commands."""

    def note_of_script(self, db: int, spec: CommandSpec, args: Args) -> None:
        """Show a command that a script has called."""


class ScriptHost:
    """The node as its scripts see it; see ``SchedulerHost``."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        ids: UniqueIds,
        timers: Timers,
        runner: Runner,
        router: Router,
        room: Room,
        reserved_memory: ReservedMemory,
        monitors: Monitors,
        new_call: Callable[[Session], ServerCall],
    ) -> None:
        self._machine = machine
        self._stats = this_node.stats
        self._this_node = this_node
        self._status = status
        self._ids = ids
        self._timers = timers
        self._runner = runner
        self._router = router
        self._room = room
        self._reserved_memory = reserved_memory
        self._monitors = monitors
        self._new_call = new_call
        self._session = Session(0, "", "", 0.0)
        # A script cannot wait, and WAIT answers at once inside a transaction.
        self._session.transaction = Transaction()
        self.disk_refusal: OutOfMemory | None = None
        self.config = this_node.config
        self.budget = this_node.budget
        router.scripts.attach(self)

    @cached_property
    def engine(self) -> Engine:
        """The Lua engine. It is built on first use, because most simulated nodes run no script."""
        node = self._this_node
        engine = Engine(node.budget.bounded("script_memory_max"), log_words)
        node.lua_bytes = lambda: engine.used_bytes
        return engine

    def start(self) -> None:
        """Build the engine now, so that the first script does not wait for it."""
        _ = self.engine

    @cached_property
    def run_lua(self) -> Callable[[Task, Callable[[list[bytes], int], Reply]], Reply]:
        """Runs a script or function. The simulator replaces this to make scripts pause."""
        return self.engine.run

    # -- for the scheduler and the commands ---------------------------------------------------------------------------

    def evict_before_batch(self) -> bool:
        """Evict keys if memory is above the limit; return whether writes that add data must be refused."""
        refusal = self._room.refusal()
        self.disk_refusal = refusal and self._room.refusal_for_disk()
        return refusal is not None

    def check_flags(self, work: Work, *, is_short_of_memory: bool) -> None:
        """Raise RedanError if the flags of a script or function do not let it run here and now."""
        if work.flags and "no-cluster" in work.flags and is_clustered(self._this_node):
            raise RequestError("Can not run script on cluster, 'no-cluster' flag is set.")
        if work.needs_room and is_short_of_memory:
            raise OutOfMemory(self.disk_refusal.text if self.disk_refusal else NO_ROOM)

    def report_too_much_written(self, refusal: RedanError) -> None:
        """Log a script that was refused for the size of its writes, and raise the alarm for it."""
        self._stats.script_too_large_s = self._timers.wall_clock_ms() // 1000
        log.warning(Event.SCRIPT_WRITES_TOO_MUCH, error=refusal.text)

    @property
    def string_bytes_max(self) -> int:
        """The length to which a command may grow a string."""
        return self._reserved_memory.string_bytes_max

    def refusal_of_growth(
        self, added_bytes: int, largest_bytes: int, string_bytes: int, stored_bytes: int
    ) -> RedanError | None:
        """Return why the writes of one entry may not add so much memory, by the rule for transactions."""
        growth = Growth({}, added_bytes, largest_bytes, 0, string_bytes)
        return self._reserved_memory.refusal(growth, stored_bytes)

    def reserve(self, added_bytes: int) -> None:
        """Count memory that the entry which is about to be proposed will add, until that is applied."""
        if added_bytes >= LARGE_BYTES:
            # It is counted with the open batch, which is proposed right after that entry.
            self._reserved_memory.reserve(self._router.open_batch(), added_bytes)

    def prefixes_for(self, session: Session) -> PrefixesBySpec:
        """Return the keys that a restricted session may access with each command."""
        return prefixes_of(self._this_node.permissions.find(session.user))

    def observer_for(self, session: Session) -> Callable[[int, CommandSpec, Args], None] | None:
        """Return what tells MONITOR, client tracking and eviction of a script's commands; None if none needs them."""
        is_observed = self._monitors.readers or session.on_script_reads or self._runner.touch is not None
        return partial(self._observe, session) if is_observed else None

    def _observe(self, session: Session, db: int, spec: CommandSpec, args: Args) -> None:
        if (touch := self._runner.touch) is not None:
            touch(Call(session, db, [spec], [args], 0, spec))
        if self._monitors.readers:
            self._monitors.note_of_script(db, spec, args)
        if session.on_script_reads is not None:
            self._router.scripts.open_reads().note(session, spec, args)

    def run_node_command(self, db: int, spec: CommandSpec, args: Args) -> Reply:
        """Run a command about the node, such as INFO."""
        self._session.db = db
        replies = self._machine.call(self._new_call(self._session), spec, [args], Mode.NODE)
        reply = cast("Reply | Pending", replies[0])
        if not isinstance(reply, Pending):
            return reply
        known: list[Reply] = []
        reply.then(known.append)
        return known[0] if known else ErrorReply(NOT_ALLOWED)

    def first_part(self, call: Call, count: int, later: list[Call]) -> Call:
        """Return the first commands of a call as a call. The others, then ``later``, run once these are answered."""
        session = call.session
        if not isinstance(session, CallInParts):
            # Further calls of the session must wait for all parts.
            session.leave_lane()
            session = CallInParts(self._status, self._timers, self._runner, self._router, call, later)
        return replace(call, session=session, specs=call.specs[:count], commands=call.commands[:count])

    def new_audit_notes(self) -> AuditNotes:
        """Return empty notes for a batch."""
        return AuditNotes(self._this_node.audit, self._ids.incarnation)

    def write_audit_notes(self) -> None:
        """Write this node's audit events from the entry that is being applied."""
        self._this_node.audit.write_notes(self._machine.payload, self._ids.incarnation)

    def set_busy(self, is_busy: bool) -> None:
        """Begin or stop refusing commands as busy. Those that wait for the end of the script are refused too."""
        if is_busy and self._status.refusal is None:
            self._status.refusal = Busy()
            self._router.refuse_waiting(Busy(), TransactionAborted.because_of(Busy()))
        elif not is_busy and isinstance(self._status.refusal, Busy):
            self._status.refusal = None

    # -- SCRIPT KILL and FUNCTION STATS -------------------------------------------------------------------------------

    def kill(self, session: Session, args: Args) -> Reply | Pending:
        """End the running script, which only the leader can have. Raise NotBusy."""
        if not self._router.is_forwarding:
            self._router.scripts.kill(b" ".join(args).decode().upper())
            return OK
        if session.kind is REMOTE:
            raise NotBusy
        return self._ask_leader(args, lambda: ErrorReply(NotBusy()))

    def function_stats(self, session: Session, args: Args) -> Reply | Pending:
        """Answer which script is running on the leader, and how many functions there are."""
        if self._router.is_forwarding and session.kind is not REMOTE:
            return self._ask_leader(args, self._function_stats)
        return self._function_stats()

    def _function_stats(self) -> Reply:
        libraries = self._machine.tables.of(Libraries)
        running: Reply = None
        if (found := self._router.scripts.running_script) is not None:
            command, duration_ms = found
            name = script_digest(command[1]) if command[0].upper() in (b"EVAL", b"EVAL_RO") else command[1]
            running = {b"name": name, b"command": [*command], b"duration_ms": duration_ms}
        counts: Reply = {b"libraries_count": len(libraries), b"functions_count": libraries.function_count}
        return {b"running_script": running, b"engines": {b"LUA": counts}}

    def _ask_leader(self, args: Args, here: Callable[[], Reply]) -> Pending:
        """Let the leader answer, or ``here`` if that is this node by then."""
        pending = Pending()
        query = LeaderQuery(
            self._ids.next_session_id(), 0, lambda reply: pending.resolve(here() if reply is HERE else reply)
        )
        query.send(self._router, args)
        return pending
