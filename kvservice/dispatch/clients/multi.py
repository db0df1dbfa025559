"""MULTI, EXEC, DISCARD, WATCH and UNWATCH at the node that is asked: what a caller sends is queued in its session.

A transaction leaves as one command (commands/internal/transactions), which goes the way of writes, or of reads if it
changes nothing. If it holds commands about this node (CONFIG, CLIENT, SELECT …) too, these run here once the others
have, and their replies take their places.

Guarantees: what cannot be queued is refused at once, and EXEC runs nothing then.
Leaves to the caller: what every command is checked for (dispatch/service).
Reference: Redis ``multi.c``, and ``rejectCommand`` in ``server.c``.
"""

from __future__ import annotations

from collections.abc import Iterator
from time import perf_counter_ns
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from kvservice.commands.internal.transactions import Whole, composed, encoded, name_for
from kvservice.dispatch.admission import ANSWERED, QUEUED_BYTES_MAX, answered, ping_of_subscriber
from kvservice.dispatch.inner_caller import InnerCaller
from kvservice.dispatch.server_call import ServerCall
from kvservice.errors import OutcomeUnknownError, RedanError, RequestError, TransactionAborted
from kvservice.protocol.encoding import encode_command, encode_resp2
from kvservice.protocol.reply import OK, QUEUED, Encoded, ErrorReply, Pending, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import NAME_OF, Args, CommandSpec
from kvservice.protocol.transaction import Transaction

if TYPE_CHECKING:
    from kvservice.dispatch.service import Service

Admitted = tuple[CommandSpec | None, Args, RedanError | None]
"""Row and arguments to run, or why nothing runs."""

NEVER_QUEUED: Final = frozenset({"quit", "reset"})


MULTIS: Final = ([b"MULTI"], [b"multi"])
EXECS: Final = ([b"EXEC"], [b"exec"])
MULTI_RESP: Final = encode_command(MULTIS[0])
EXEC_RESP: Final = encode_command(EXECS[0])
BEGUN: Final = answered(OK)
WAITS: Final = answered(QUEUED)

SHAPES_MAX: Final = 256
SHAPE_COMMANDS_MAX: Final = 100
"""Programs send a few shapes again and again. So many of them, of so many commands, take less than 2 MB."""


class Shape(NamedTuple):
    """What transactions have in common whose commands have the same names and numbers of arguments."""

    name: bytes
    spec: CommandSpec
    """Name and row of the one command that they become."""
    level: int
    """The feature level that they need."""
    answers: Args
    """The replies to MULTI and to the commands, encoded, as the argument of ANSWERED."""


class Transactions:
    """Those of one node's callers."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._watching = service.watching
        self._shapes: dict[tuple[bytes | int, ...], Shape] = {}

    def admit(self, session: Session, spec: CommandSpec | None, args: Args, error: RedanError | None) -> Admitted:
        """Take a command that is sent within a transaction, or is about one; ``error`` is why it may not run."""
        transaction = session.transaction
        name = spec.name if spec is not None else ""
        match name:
            case "multi":
                return self._multi(session, spec, args, error)
            case "exec":
                return self._exec(session, spec, args, error)
            case "discard" if error is None:
                return self._discard(session, spec, args)
            case "watch" if error is None:
                return self._watch(session, spec, args)
            case "unwatch" if error is None and transaction is None:
                self._watching.end(session)
                self._count(spec)
                return ANSWERED, BEGUN, None
            case "reset":
                self.end(session)
                return spec, args, error
        if transaction is None:
            # A whole transaction, of another node's caller or of one that is code of this node.
            is_whole = spec is not None and spec.inside is not None
            return spec, args, discarded(error) if error is not None and is_whole else error
        if name in NEVER_QUEUED:
            return spec, args, error
        if error is None:
            assert spec is not None
            error = self._queue(transaction, spec, args)
        if error is not None:
            transaction.spoil()
            return spec, args, error
        return ANSWERED, WAITS, None

    def take_whole(self, session: Session, commands: list[Args], raw: bytes | None, arrived_ns: int) -> bool:
        """Take a transaction that came in one piece and has nothing unusual in it; tell whether it was one. Hot.

        It does at once for all commands what ``admit`` does for each. ``raw`` is their RESP if it is at hand.
        """
        if commands[0] not in MULTIS or commands[-1] not in EXECS or not session.takes_fast_path or session.watch:
            return False
        service = self._service
        inside = commands[1:-1]
        words = (*map(NAME_OF, inside), *map(len, inside))
        shape = self._shapes.get(words) or self._shape_of(words, inside)
        if shape is None:
            return False
        whole = Whole(shape.name, b"", inside)
        if not self._is_usual(session, shape, len(raw) if raw is not None else sum(map(len, whole))):
            return False
        service.stats.ran(service.table.by_name[b"MULTI"], 1, 0, 0)
        payload = b""
        if shape.spec.is_write:
            payload = encoded(whole, raw[len(MULTI_RESP) : -len(EXEC_RESP)] if raw is not None else b"")
        if raw is not None and session.fd >= 0 and session.reply_mode == "on":
            # Nobody counts the replies on their way to a socket, so those that are known already go as one.
            service.dispatch(session, [ANSWERED, shape.spec], [shape.answers, whole], arrived_ns, payload)
        else:
            specs = [*[ANSWERED] * (len(inside) + 1), shape.spec]
            service.dispatch(session, specs, [BEGUN, *[WAITS] * len(inside), whole], arrived_ns, payload)
        return True

    def _shape_of(self, words: tuple[bytes | int, ...], inside: list[Args]) -> Shape | None:
        """Return what follows from the names and lengths of commands; None unless all are plain."""
        table = self._service.table
        specs: set[CommandSpec] = set()
        for name, length in set(zip(words, words[len(inside) :], strict=False)):
            spec = table.by_name.get(cast("bytes", name))
            if (
                spec is None
                or not spec.takes_fast_path
                or spec.sizes_after is not None
                or not spec.arity_min <= cast("int", length) <= spec.arity_max
            ):
                return None
            specs.add(spec)
        name = name_for(specs, is_watching=False)
        its_spec = table.find_any(name)
        assert its_spec is not None
        level = max(spec.level for spec in (its_spec, *specs))
        answers = Encoded(encode_resp2([OK, *[QUEUED] * len(inside)]))
        shape = Shape(name, its_spec, level, answered(cast("Reply", answers)))
        if len(inside) <= SHAPE_COMMANDS_MAX:
            if len(self._shapes) >= SHAPES_MAX:
                self._shapes.clear()
            self._shapes[words] = shape
        return shape

    def _is_usual(self, session: Session, shape: Shape, size_bytes: int) -> bool:
        """Tell whether the node takes every plain command now, and no argument can be too long."""
        service, config = self._service, self._service.config
        return (
            service.refusal is None
            and not service.monitors.sessions
            and not service.holds.is_paused
            and shape.level <= service.machine.level
            and (not session.pending or service.router.may_write(session))
            and service.node.bytes_pending <= QUEUED_BYTES_MAX
            and size_bytes <= config.key_bytes_max
            and (not service.maxmemory or not shape.spec.deny_oom or service.reserve(size_bytes))
        )

    def _queue(self, transaction: Transaction, spec: CommandSpec, args: Args) -> RedanError | None:
        """Queue a command unless it may not be part of a transaction, or makes it too long."""
        if "no_multi" in spec.flags:
            return RequestError("Command not allowed inside a transaction")
        if not transaction.is_spoilt:
            transaction.queue(spec, args)
        return None

    def _multi(self, session: Session, spec: CommandSpec | None, args: Args, error: RedanError | None) -> Admitted:
        if error is not None:
            return spec, args, error
        if session.transaction is not None:
            return spec, args, RequestError("MULTI calls can not be nested")
        session.transaction = Transaction()
        self._count(spec)
        return ANSWERED, BEGUN, None

    def _discard(self, session: Session, spec: CommandSpec | None, args: Args) -> Admitted:
        if session.transaction is None:
            return spec, args, RequestError("DISCARD without MULTI")
        self.end(session)
        self._count(spec)
        return ANSWERED, BEGUN, None

    def _watch(self, session: Session, spec: CommandSpec | None, args: Args) -> Admitted:
        if session.transaction is not None:
            return spec, args, RequestError("WATCH inside MULTI is not allowed")
        args = self._watching.command(session, args[1:])
        its_spec = self._service.table.find_any(args[0])
        assert its_spec is not None
        return its_spec, args, self._service.refusal_of(session, its_spec, args)

    def _exec(self, session: Session, spec: CommandSpec | None, args: Args, error: RedanError | None) -> Admitted:
        transaction = session.transaction
        if transaction is None:
            return spec, args, error or RequestError("EXEC without MULTI")
        if error is None and session.forbids is not None:
            # Rights may have changed since the commands were queued.
            error = next(filter(None, map(session.forbids, transaction.specs, transaction.commands)), None)
        if error is not None or transaction.is_spoilt:
            self.end(session)
            return spec, args, TransactionAborted() if error is None else discarded(error)
        if not all(queued.is_data for queued in set(transaction.specs)):
            return spec, args, None
        watch = self._watching.take(session)
        session.transaction = None
        if not transaction.specs and not watch:
            self._count(spec)
            return ANSWERED, answered([]), None
        whole = composed(watch, transaction.specs, transaction.commands)
        its_spec = self._service.table.find_any(whole[0])
        assert its_spec is not None
        error = self._service.refusal_of(session, its_spec, whole)
        if error is None:
            return its_spec, whole, None
        self._watching.forget(watch)
        return its_spec, whole, discarded(error)

    def _count(self, spec: CommandSpec | None) -> None:
        """Count a command that has run already, and taken no time."""
        assert spec is not None
        self._service.stats.ran(spec, 1, 0, 0)

    def end(self, session: Session) -> None:
        """Forget what a caller has queued, and the keys that it watches."""
        session.transaction = None
        self._watching.end(session)


class MixedTransaction:
    """One transaction that holds commands about this node."""

    def __init__(self, service: Service, call: ServerCall) -> None:
        transaction = call.session.transaction
        assert transaction is not None
        self._service = service
        self._call = call
        self._queued = iter(zip(transaction.specs, transaction.commands, strict=True))
        self._transaction = transaction
        self._answers: Iterator[Reply] = iter(())
        """Replies of the commands on data, in order."""
        self._replies: list[Reply] = []
        self._pending = Pending()

    def begin(self) -> Pending:
        """Run the commands on data, as a whole; then the others."""
        session = self._call.session
        watch = self._service.watching.take(session)
        specs, commands = [], []
        for spec, args in zip(self._transaction.specs, self._transaction.commands, strict=True):
            if spec.is_data or self._is_choice(spec, args):
                specs.append(spec)
                commands.append(args)
        if watch or any(spec.is_data for spec in specs):
            caller = InnerCaller(self._service, session.db, self._came)
            # Scripts are checked as they run, by the rights of their caller.
            caller.user, caller.forbids = session.user, session.forbids
            caller.look_at_state()
            caller.ask([composed(watch, specs, commands)])
        else:
            self._came([[OK] * len(specs)])
        return self._pending

    def _is_choice(self, spec: CommandSpec, args: Args) -> bool:
        """Tell whether a command chooses a database that exists: those behind it run there."""
        databases = len(self._service.machine.databases)
        return spec.name == "select" and args[1].isdigit() and int(args[1]) < databases

    def _came(self, replies: list[Reply]) -> None:
        [reply] = replies
        if isinstance(reply, list):
            self._answers = iter(reply)
            self._go_on()
            return
        session = self._call.session
        if isinstance(reply, ErrorReply) and isinstance(reply.cause, OutcomeUnknownError):
            session.is_in_doubt = True
        self._end(reply)

    def _go_on(self, late: Reply | None = None) -> None:
        """Answer one command behind the other; those about the node run now."""
        for spec, args in self._queued:
            if spec.is_data:
                answer = next(self._answers)
                is_confined = self._call.session.is_confined and spec.name == "ping"
                self._replies.append(ping_of_subscriber(args) if is_confined else answer)
                continue
            if self._is_choice(spec, args):
                next(self._answers)
            reply = self._service.server_plane.run(self._call, spec, args, perf_counter_ns())
            if isinstance(reply, Pending):
                reply.then(self._came_late)
                return
            self._replies.append(reply)
        self._end(self._replies)

    def _came_late(self, reply: Reply) -> None:
        self._replies.append(reply)
        self._go_on()

    def _end(self, reply: Reply) -> None:
        self._call.session.transaction = None
        self._pending.resolve(reply)


def discarded(error: RedanError) -> TransactionAborted:
    """Return Redis's error for an EXEC that may not run itself."""
    return TransactionAborted(f"Transaction discarded because of: {error.line.removeprefix('ERR ')}")
