"""Admits the commands that a node looks at one by one: by the rules of dispatch/admission, and by its state just now.

Guarantees: what is refused here was not applied. The leader alone decides about memory and the length of values.
Leaves to the caller: the order of a caller's commands (dispatch/service).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from kvservice.commands.internal.transactions import Whole
from kvservice.dispatch.admission import (
    ANSWERED,
    QUEUED_BYTES_MAX,
    answered,
    length_of,
    ping_of_subscriber,
    refusal,
    too_long,
)
from kvservice.dispatch.batch import Call
from kvservice.dispatch.clients.multi import discarded
from kvservice.dispatch.leader.admitted_writes import NO_GROWTH, Growth, bytes_of
from kvservice.errors import OutOfMemory, Overloaded, RedanError, RequestError
from kvservice.protocol.reply import ErrorReply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, Command, leaf, unknown_command
from kvservice.state_machine.defects import InternalError

if TYPE_CHECKING:
    from kvservice.dispatch.service import Service

ASKED_OF_LEADER: Final = frozenset({"wait", "waitaof", "script|kill", "function|kill", "function|stats"})
"""Commands of the server plane that another node may ask: the leader alone knows each copy, and runs scripts."""


class Admitter:
    """That of one node."""

    def __init__(self, service: Service) -> None:
        self._service = service

    def admit(self, session: Session, args: Args) -> tuple[Command, Args]:
        """Return the row and arguments to run: those of the command, or of its reply if that is known already."""
        service = self._service
        row = service.table.find_any(args[0]) if session.is_trusted else service.table.find(args[0])
        error: RedanError | None = None
        if row is None:
            error = unknown_command(args)
        else:
            try:
                # A subcommand is counted, and checked, by its own row.
                row = leaf(row, args) if row.subcommands else row
                error = self.refusal_of(session, row, args)
            except RequestError as refused:
                error = refused
            except Exception as defect:
                error = self._defect(row, defect)
        if session.transaction is not None or session.watch or (row is not None and row.group == "transactions"):
            row, args, error = service.transactions.admit(session, row, args, error)
        if error is None:
            assert row is not None
            if session.is_confined and row.name == "ping" and len(args) <= 2:
                return ANSWERED, answered(ping_of_subscriber(args))
            return row, args
        service.stats.rejected(row, error)
        return ANSWERED, answered(ErrorReply(error))

    def refusal_of(self, session: Session, row: Command, args: Args) -> RedanError | None:
        """Return why a known command may not run now, or None."""
        service = self._service
        error = refusal(row, args, session, service.refusal, service.config.key_bytes_max, service.machine.level)
        if error is None and row.group == "pubsub":
            # Redis allows these while it loads. A node that has diverged may tell of changes that did not happen.
            error = service.divergence.refusal
        if error is None and row.needs_leader:
            error = too_long(row, args, is_alone=service.node.is_sole_voter)
        if session.kind == "remote" and not row.is_data and row.name not in ASKED_OF_LEADER:
            error = RequestError(f"'{row.name}' is a matter of the node that is asked")
        if error is None and row.is_write and service.node.bytes_pending > QUEUED_BYTES_MAX:
            error = Overloaded()
        if error is None and row.is_write and not service.is_away:
            error = self._refusal_of_leader(session.db, row, args, is_queued=session.transaction is not None)
        return error

    def _refusal_of_leader(self, db: int, row: Command, args: Args, *, is_queued: bool = False) -> RedanError | None:
        """Return why a write may not run by what the leader alone decides: the length of values, and memory."""
        service = self._service
        try:
            if row.check_growth is not None and not is_queued:
                length = partial(length_of, service.machine, service.runner.wall_clock_ms(), db)
                row.check_growth(args, length, service.config.value_bytes_max)
            if row.deny_oom and service.maxmemory and not service.make_room([args], 0):
                return OutOfMemory()
        except RequestError as refused:
            return refused
        except Exception as defect:
            return self._defect(row, defect)
        return None

    def growth_of(self, db: int, row: Command, args: Args) -> Growth:
        """Return what an admitted command will do to the sizes of keys."""
        if not row.is_write or row.is_script:
            return NO_GROWTH
        try:
            return self._service.coming.growth_of(db, row, args)
        except Exception as defect:
            self._defect(row, defect)
            return NO_GROWTH

    def reserve(self, row: Command, args: Args, growth: Growth) -> tuple[Command, Args]:
        """Count what a write will add that does not wait for room; return it, or its refusal in its place."""
        service, coming = self._service, self._service.coming
        if service.is_away or not (growth.sizes or (row.deny_oom and service.maxmemory)):
            return row, args
        error = coming.refusal(growth) if row.deny_oom else None
        if error is None and row.deny_oom and growth.added_bytes and coming.is_full:
            error = OutOfMemory()
        if error is not None:
            return self._refused(row, args, error)
        coming.reserve(bytes_of([args]), growth)
        return row, args

    def admit_home(self, call: Call) -> Call:
        """Check, of a call that was meant for another leader, what the leader alone decides."""
        rows, commands = [*call.rows], [*call.commands]
        for at, (row, args) in enumerate(zip(call.rows, call.commands, strict=True)):
            if not row.is_write:
                continue
            if (error := self._refusal_of_leader(call.db, row, args)) is not None:
                rows[at], commands[at] = self._refused(row, args, error)
            else:
                rows[at], commands[at] = self.reserve(row, args, self.growth_of(call.db, row, args))
        if rows == call.rows:
            return call
        return call._replace(rows=rows, commands=commands, row=rows[0] if len(rows) == 1 else None)

    def _refused(self, row: Command, args: Args, error: RedanError) -> tuple[Command, Args]:
        """Return what stands for a write that was admitted at first."""
        if row.inside is not None and row.group == "transactions":
            error = discarded(error)
            if type(args) is Whole:
                self._service.watching.forget(args.watch)
        self._service.stats.rejected(row, error)
        return ANSWERED, answered(ErrorReply(error))

    def _defect(self, row: Command, error: Exception) -> InternalError:
        """Log a defect that was met before a command ran, and return what its caller is told."""
        self._service.machine.on_defect(row, error)
        return InternalError.of(row, error)
