"""MULTI, EXEC, DISCARD, WATCH and UNWATCH on the node that the client is connected to.

Commands after MULTI are queued in the session. EXEC turns them into one internal command
(commands/internal/transactions), which is routed as a write, or as a read if it changes nothing. Node commands in a
transaction (CONFIG, CLIENT, SELECT …) run on this node after the data commands, and all replies keep their positions.

Guarantees: a command that cannot be queued is refused at once, and EXEC then runs nothing.
Leaves to the caller: the checks that apply to every command (dispatch/admission/admitter). Most transactions take
the shortcut of dispatch/clients/plain_transactions.
Reference: Redis ``multi.c``, and ``rejectCommand`` in ``server.c``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain
from time import perf_counter_ns
from typing import Final

from kvservice.commands.generic.keys import selected_database
from kvservice.commands.internal.transactions import composed
from kvservice.dispatch.admission.plain_port import refusal_in_transaction
from kvservice.dispatch.admission.rules import ANSWERED, answered, ping_of_subscriber
from kvservice.dispatch.clients.monitors import Monitors
from kvservice.dispatch.clients.watch import ClientWatches
from kvservice.dispatch.internal_client import InternalClient
from kvservice.errors import CrossSlot, OutcomeUnknownError, RedanError, RequestError, TransactionAborted
from kvservice.keyspace.slots import NO_SLOT
from kvservice.node.acl.users import Permissions
from kvservice.node.ports import ServerCall
from kvservice.observability.stats import Stats
from kvservice.protocol.reply import OK, QUEUED, ErrorReply, Pending, Reply
from kvservice.protocol.session import Routing, Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from kvservice.protocol.transaction import Transaction
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.slot_check import slot_of_command

Admitted = tuple[CommandSpec | None, Args, RedanError | None]
"""The spec and the arguments to run, and the error if the command is refused."""
NeedsDraft = Callable[[int, Sequence[CommandSpec], Sequence[Args], bool], bool]
"""``Shortcuts.needs_draft``."""

ANSWER_OK: Final = answered(OK)
ANSWER_QUEUED: Final = answered(QUEUED)


class Transactions:
    """Queues and admits the transactions of this node's sessions."""

    def __init__(
        self,
        table: CommandTable,
        machine: Machine,
        stats: Stats,
        permissions: Permissions,
        watches: ClientWatches,
        monitors: Monitors,
        refusal_of: Callable[[Session, CommandSpec, Args], RedanError | None],
        needs_draft: NeedsDraft,
    ) -> None:
        self._table = table
        self._machine = machine
        self._stats = stats
        self._permissions = permissions
        self._watches = watches
        self._monitors = monitors
        self._refusal_of = refusal_of
        self.needs_draft = needs_draft

    def admit(self, session: Session, spec: CommandSpec | None, args: Args, error: RedanError | None) -> Admitted:
        """Admit a command that is inside a transaction or controls one. ``error`` is its refusal so far, if any."""
        transaction = session.transaction
        name = spec.name if spec is not None else ""
        match name:
            case "multi" if error is None:
                return self._multi(session, spec, args)
            case "exec":
                return self._exec(session, spec, args, error)
            case "discard" if error is None:
                return self._discard(session, spec, args)
            case "watch" if error is None:
                return self._watch(session, spec, args)
            case "unwatch" if error is None and transaction is None:
                self._watches.end(session)
                self._count(spec)
                return ANSWERED, ANSWER_OK, None
            case "reset":
                self.end(session)
                return spec, args, error
        if transaction is None:
            # A transaction may also arrive as one internal command: forwarded, or from code in this node.
            is_whole = spec is not None and spec.inside is not None
            return spec, args, TransactionAborted.because_of(error) if error is not None and is_whole else error
        if spec is not None and spec.never_queued:
            return spec, args, error
        if error is None:
            assert spec is not None
            error = self._keep_to_slot(session, spec, args) or self._queue(transaction, spec, args)
        if error is not None:
            transaction.abort()
            return spec, args, error
        return ANSWERED, ANSWER_QUEUED, None

    def _keep_to_slot(self, session: Session, spec: CommandSpec, args: Args) -> CrossSlot | None:
        """With shards, note the slot of an admitted WATCH or queued command; return an error if it is a second one."""
        if self._machine.shards.owned is None or (slot := slot_of_command(spec, args)) == NO_SLOT:
            return None
        if session.slot not in (NO_SLOT, slot):
            return CrossSlot()
        session.slot = slot
        return None

    def _queue(self, transaction: Transaction, spec: CommandSpec, args: Args) -> RedanError | None:
        """Queue a command, or return the error if it is not allowed in a transaction."""
        if "no_multi" in spec.flags:
            return RequestError("Command not allowed inside a transaction")
        if not transaction.is_aborted:
            transaction.queue(spec, args)
        return None

    def _multi(self, session: Session, spec: CommandSpec | None, args: Args) -> Admitted:
        if session.transaction is not None:
            return self._failed(session, spec, args, RequestError("MULTI calls can not be nested"))
        if not session.watch:
            session.slot = NO_SLOT
        session.transaction = Transaction()
        self._count(spec)
        return ANSWERED, ANSWER_OK, None

    def _discard(self, session: Session, spec: CommandSpec | None, args: Args) -> Admitted:
        if session.transaction is None:
            return self._failed(session, spec, args, RequestError("DISCARD without MULTI"))
        self.end(session)
        self._count(spec)
        return ANSWERED, ANSWER_OK, None

    def _watch(self, session: Session, spec: CommandSpec | None, args: Args) -> Admitted:
        if session.transaction is not None:
            return self._failed(session, spec, args, RequestError("WATCH inside MULTI is not allowed"))
        assert spec is not None
        if not session.watch:
            session.slot = NO_SLOT
        if (error := self._keep_to_slot(session, spec, args)) is not None:
            return spec, args, error
        args = self._watches.command(session, args[1:])
        internal_spec = self._table.find_any(args[0])
        assert internal_spec is not None
        return internal_spec, args, self._refusal_of(session, internal_spec, args)

    def _exec(self, session: Session, spec: CommandSpec | None, args: Args, error: RedanError | None) -> Admitted:
        transaction = session.transaction
        if error is None and transaction is not None and session.forbids is not None:
            # ACL rules may have changed since the commands were queued.
            error = next(filter(None, map(session.forbids, transaction.specs, transaction.commands)), None)
            scoped = partial(self._permissions.scoped, session)
            transaction.commands[:] = map(scoped, transaction.specs, transaction.commands)
        has_shards = self._machine.shards.owned is not None and session.routing is Routing.RELAYED
        if error is None and transaction is not None and has_shards:
            # So may the rules of shards.
            error = next(filter(None, map(refusal_in_transaction, transaction.specs)), None)
        if error is not None:
            self.end(session)
            # Redis shows an EXEC even if it is refused, because it ends the transaction.
            self._show(session, args)
            return spec, args, TransactionAborted.because_of(error)
        if transaction is None:
            return self._failed(session, spec, args, RequestError("EXEC without MULTI"))
        if transaction.is_aborted:
            self.end(session)
            return self._failed(session, spec, args, TransactionAborted())
        if not all(queued.is_data for queued in set(transaction.specs)):
            # EXEC runs as a node command then, and starts a MixedTransaction.
            return spec, args, None
        watch = self._watches.take(session)
        session.transaction = None
        if not transaction.specs and not watch:
            self._count(spec)
            return ANSWERED, answered([]), None
        specs, commands = transaction.specs, transaction.commands
        # Earlier writes of the same pipeline are not pending yet.
        follows_move = session.follows_move or session.has_pending_move or session.has_pending_copy
        whole = composed(
            watch, specs, commands, needs_draft=self.needs_draft(session.db, specs, commands, follows_move)
        )
        internal_spec = self._table.find_any(whole[0])
        assert internal_spec is not None
        error = self._refusal_of(session, internal_spec, whole)
        if error is None:
            return internal_spec, whole, None
        self._watches.forget(watch)
        return internal_spec, whole, TransactionAborted.because_of(error)

    def _count(self, spec: CommandSpec | None) -> None:
        """Count a command that admission itself has carried out, as taking no time."""
        assert spec is not None
        self._stats.ran(spec, 1, 0, 0)

    def _failed(self, session: Session, spec: CommandSpec | None, args: Args, error: RedanError) -> Admitted:
        """Answer a command with its own error. Unlike a refused command it has run, so it is counted and shown."""
        assert spec is not None
        self._count(spec)
        self._stats.failed(spec, error)
        self._show(session, args)
        return ANSWERED, answered(ErrorReply(error)), None

    def _show(self, session: Session, args: Args) -> None:
        if self._monitors.readers:
            self._monitors.note(session, args, None, None)

    def end(self, session: Session) -> None:
        """Discard the queued commands of a session, and unwatch its keys."""
        session.transaction = None
        self._watches.end(session)


class MixedTransaction:
    """The EXEC of a transaction that contains node commands."""

    def __init__(
        self,
        call: ServerCall,
        watches: ClientWatches,
        internal: InternalClient,
        run_node_command: Callable[[ServerCall, CommandSpec, Args, int], Reply | Pending],
        needs_draft: NeedsDraft,
    ) -> None:
        transaction = call.session.transaction
        assert transaction is not None
        self._call = call
        self._watches = watches
        self._internal = internal
        self._run_node_command = run_node_command
        self._needs_draft = needs_draft
        self._queued = enumerate(zip(transaction.specs, transaction.commands, strict=True))
        self._transaction = transaction
        self._answers: Iterator[Reply] = iter(())
        """The replies of the data commands, in order."""
        self._selects: dict[int, int | ErrorReply] = {}
        """The database or the error of each SELECT, by its position in the queue."""
        self._replies: list[Reply] = []
        self._pending = Pending()

    def begin(self) -> Pending:
        """Run the data commands atomically, and then the node commands."""
        session = self._call.session
        watch = self._watches.take(session)
        specs, commands = [], []
        for position, (spec, args) in enumerate(zip(self._transaction.specs, self._transaction.commands, strict=True)):
            if spec.name == "select":
                try:
                    self._selects[position] = selected_database(self._call.node.machine.context, args)
                except RequestError as error:
                    self._selects[position] = ErrorReply(error)
                    continue
            if spec.is_data or position in self._selects:
                specs.append(spec)
                commands.append(args)
        if watch or any(spec.is_data for spec in specs):
            caller = self._internal.new_session(session.db)
            # The commands that a script calls are checked as it runs, against the ACL rules of the client.
            caller.user = session.user
            caller.forbids = session.forbids
            caller.routing = session.routing
            caller.on_script_reads = session.on_script_reads
            caller.logged_as = session, [b"EXEC", *chain.from_iterable(commands)]
            caller.update_flags()
            whole = composed(watch, specs, commands, needs_draft=self._needs_draft(session.db, specs, commands, False))
            self._internal.ask(session.db, [whole], self._data_replied, caller)
        else:
            node = self._call.node
            node.stats.ran(node.table.by_name[b"EXEC"], 1, 0, 0)
            self._data_replied([[OK] * len(specs)])
        return self._pending

    def _finish_select(self, spec: CommandSpec, outcome: int | ErrorReply) -> Reply:
        """Answer a SELECT as it was decided for the data commands, which may have changed what can be selected."""
        stats = self._call.node.stats
        stats.ran(spec, 1, 0, 0)
        if isinstance(outcome, ErrorReply):
            stats.failed(spec, outcome.cause)
            return outcome
        self._call.session.db = outcome
        return next(self._answers)

    def _data_replied(self, replies: list[Reply]) -> None:
        [reply] = replies
        if isinstance(reply, list):
            self._answers = iter(reply)
            self._continue()
            return
        session = self._call.session
        if isinstance(reply, ErrorReply) and isinstance(reply.cause, OutcomeUnknownError):
            session.is_in_doubt = True
        self._end(reply)

    def _continue(self) -> None:
        """Collect the replies in the order of the queue, running each node command when its turn comes."""
        for position, (spec, args) in self._queued:
            if spec.is_data:
                answer = next(self._answers)
                is_in_subscriber_mode = self._call.session.is_in_subscriber_mode and spec.name == "ping"
                self._replies.append(ping_of_subscriber(args) if is_in_subscriber_mode else answer)
                continue
            if position in self._selects:
                self._replies.append(self._finish_select(spec, self._selects[position]))
                continue
            reply = self._refusal(spec, args) or self._run_node_command(self._call, spec, args, perf_counter_ns())
            if isinstance(reply, Pending):
                reply.then(self._node_command_replied)
                return
            self._replies.append(reply)
        self._end(self._replies)

    def _refusal(self, spec: CommandSpec, args: Args) -> ErrorReply | None:
        """Check a node command again, because those before it may have taken long, or have changed the user."""
        node = self._call.node
        session = self._call.session
        if session.is_closed:
            # Changes of its user no longer reach it.
            node.permissions.represent(session, session.user)
        if session.forbids is None or (error := session.forbids(spec, args)) is None:
            return None
        node.stats.rejected(spec, error)
        return ErrorReply(error)

    def _node_command_replied(self, reply: Reply) -> None:
        self._replies.append(reply)
        self._continue()

    def _end(self, reply: Reply) -> None:
        session = self._call.session
        session.transaction = None
        if session.tracking is not None:
            session.tracking.is_marked = False
        self._pending.resolve(reply)
