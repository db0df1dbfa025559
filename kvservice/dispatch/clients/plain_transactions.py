"""Takes WATCH, UNWATCH, and MULTI … EXEC around plain commands, without admitting them one by one.

A transaction may come in one piece or in several. Its state is the session's as ever, so that dispatch/clients/multi
can take over at any command.

Guarantees: nothing is refused here, and nothing has changed if the commands are not taken.
Leaves to the caller: that the session is not held.
"""

from __future__ import annotations

from typing import Final, cast

from kvservice.commands.internal.transactions import (
    EXEC,
    LEADER_WATCH,
    LEADER_WATCH_MORE,
    Whole,
    uses_leader_watch,
)
from kvservice.dispatch.admission.rules import ANSWERED, answered
from kvservice.dispatch.admission.shortcuts import Shortcuts
from kvservice.dispatch.clients.watch import ClientWatches
from kvservice.dispatch.dispatcher import Dispatcher
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.router import Router
from kvservice.observability.stats import Stats
from kvservice.protocol.reply import OK, QUEUED, Encoded, Reply
from kvservice.protocol.session import REMOTE, Hold, Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from kvservice.protocol.transaction import Transaction

MULTIS: Final = ([b"MULTI"], [b"multi"])
EXECS: Final = ([b"EXEC"], [b"exec"])
UNWATCHES: Final = ([b"UNWATCH"], [b"unwatch"])
WATCH_NAMES: Final = (b"WATCH", b"watch")
FORWARDED_NAMES: Final = (LEADER_WATCH, LEADER_WATCH_MORE, EXEC.writing, EXEC.growing, EXEC.reading)
FIRST_NAMES: Final = frozenset([*WATCH_NAMES, *FORWARDED_NAMES, *(args[0] for args in MULTIS + UNWATCHES)])
"""Outside a transaction, only commands that begin with one of these are taken."""


class PlainTransactions:
    """The shortcut for the transactions of this node's sessions."""

    def __init__(
        self,
        table: CommandTable,
        stats: Stats,
        router: Router,
        dispatcher: Dispatcher,
        holds: Holds,
        watches: ClientWatches,
        shortcuts: Shortcuts,
    ) -> None:
        self._find_any = table.find_any
        self._stats = stats
        self._router = router
        self._dispatcher = dispatcher
        self._holds = holds
        self._watches = watches
        self._shortcuts = shortcuts
        self._multi, self._exec, self._watch, self._unwatch = (
            table.by_name[name] for name in (b"MULTI", b"EXEC", b"WATCH", b"UNWATCH")
        )

    def submit(self, session: Session, commands: list[Args], raw: bytes | None, arrived_ns: int) -> int:
        """Take the first of some commands, whose RESP is ``raw`` if that is known; return how many. Hot path."""
        first = commands[0]
        transaction = session.transaction
        if transaction is not None:
            if transaction.is_aborted:
                return 0
        elif first[0] in WATCH_NAMES:
            return self._begin_watching(session, first, arrived_ns)
        elif first in UNWATCHES:
            return self._end_watching(session, first)
        elif session.kind is REMOTE:
            return self._take_forwarded(session, first, arrived_ns)
        elif first not in MULTIS or not self._shortcuts.admits_control(session, self._multi, first):
            return 0
        if commands[-1] in EXECS:
            is_taken = self._run(session, transaction, commands, raw, arrived_ns)
        else:
            is_taken = not session.pending and self._queue(session, transaction, commands)
        if is_taken and transaction is None:
            self._stats.ran(self._multi, 1, 0, 0)
        return len(commands) if is_taken else 0

    def _begin_watching(self, session: Session, args: Args, arrived_ns: int) -> int:
        if session.pending or len(args) < 2:
            return 0
        if not self._shortcuts.admits_control(session, self._watch, args):
            return 0
        args = self._watches.command(session, args[1:])
        spec = self._find_any(args[0])
        assert spec is not None
        self._dispatch_alone(session, spec, args, arrived_ns)
        return 1

    def _dispatch_alone(self, session: Session, spec: CommandSpec, args: Args, arrived_ns: int) -> None:
        self._dispatcher.dispatch(session, [spec], [args], arrived_ns)
        if session.pending:
            self._holds.hold(session, Hold.CALLS)

    def _take_forwarded(self, session: Session, args: Args, arrived_ns: int) -> int:
        """Take a WATCH, or the EXEC after it, that a follower has made into an internal command."""
        shortcuts, spec = self._shortcuts, self._find_any(args[0])
        if spec is None or session.pending or len(args) < 3 or not uses_leader_watch(spec, args):
            return 0
        if not shortcuts.admits_control(session, spec, args):
            return 0
        if spec.inside is not None:
            args = Whole(args[0], args[1], inside := spec.inside(args))
            specs = shortcuts.admitted_in_transaction(session, inside)
            if specs is None or not shortcuts.reserve_for(specs, inside):
                return 0
        self._dispatch_alone(session, spec, args, arrived_ns)
        return 1

    def _end_watching(self, session: Session, args: Args) -> int:
        if session.pending or not self._shortcuts.admits_control(session, self._unwatch, args):
            return 0
        self._watches.end(session)
        self._stats.ran(self._unwatch, 1, 0, 0)
        session.last_command = ANSWERED.name
        session.deliver([OK])
        return 1

    def _queue(self, session: Session, transaction: Transaction | None, commands: list[Args]) -> bool:
        """Begin or continue a transaction."""
        inside = commands[1:] if transaction is None else commands
        specs = self._shortcuts.admitted_in_transaction(session, inside) if inside else []
        if specs is None or not self._shortcuts.has_room_for(specs, inside):
            return False
        replies: list[Reply] = [QUEUED] * len(commands)
        if transaction is None:
            transaction = session.transaction = Transaction()
            replies[0] = OK
        for spec, args in zip(specs, inside, strict=True):
            transaction.queue(spec, args)
        session.last_command = ANSWERED.name
        session.deliver(replies)
        return True

    def _run(
        self,
        session: Session,
        transaction: Transaction | None,
        commands: list[Args],
        raw: bytes | None,
        arrived_ns: int,
    ) -> bool:
        """Dispatch a transaction whose EXEC is the last of some commands."""
        shortcuts, watch = self._shortcuts, session.watch
        if session.pending and (watch or not self._router.may_write(session)):
            return False
        # What was queued is admitted again, because the rules may have changed.
        inside = commands[1:-1] if transaction is None else transaction.commands + commands[:-1]
        if not (inside and shortcuts.admits_control(session, self._exec, commands[-1])):
            return False
        specs = shortcuts.admitted_in_transaction(session, inside)
        if specs is None or shortcuts.needs_draft(session.db, specs, inside, session.follows_move):
            return False
        if not shortcuts.reserve_for(specs, inside):
            return False
        kinds = set(specs)
        whole = Whole(EXEC.name_for(kinds), self._watches.take(session), inside)
        spec = self._find_any(whole.name)
        assert spec is not None
        for each in kinds:
            session.has_pending_move |= each.moves_data
        payload = whole.encoded() if spec.is_write and not watch else b""
        if transaction is not None:
            session.transaction = None
            answers = [answered(QUEUED)] * (len(commands) - 1)
        elif raw is not None and session.fd >= 0 and session.reply_mode == "on":
            # A socket does not count replies, so +OK and all +QUEUED can go as one pre-encoded reply.
            answers = [answered(cast("Reply", Encoded(b"+OK\r\n" + b"+QUEUED\r\n" * len(inside))))]
        else:
            answers = [answered(OK), *[answered(QUEUED)] * len(inside)]
        self._dispatcher.dispatch(session, [*[ANSWERED] * len(answers), spec], [*answers, whole], arrived_ns, payload)
        return True
