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
from kvservice.protocol.table import Args, CommandSpec, leaf, unknown_command
from kvservice.state_machine.defects import InternalError

if TYPE_CHECKING:
    from kvservice.dispatch.service import Service

ASKED_OF_LEADER: Final = frozenset({"wait", "waitaof", "script|kill", "function|kill", "function|stats"})
"""Commands of the server plane that another node may ask: the leader alone knows each copy, and runs scripts."""


class Admitter:
    """That of one node."""

    def __init__(self, service: Service) -> None:
        self._service = service

    def admit(self, session: Session, args: Args) -> tuple[CommandSpec, Args]:
        """Return the row and arguments to run: those of the command, or of its reply if that is known already."""
        service = self._service
        spec = service.table.find_any(args[0]) if session.is_trusted else service.table.find(args[0])
        error: RedanError | None = None
        if spec is None:
            error = unknown_command(args)
        else:
            try:
                # A subcommand is counted, and checked, by its own row.
                spec = leaf(spec, args) if spec.subcommands else spec
                error = self.refusal_of(session, spec, args)
            except RequestError as refused:
                error = refused
            except Exception as defect:
                error = self._defect(spec, defect)
        if session.transaction is not None or session.watch or (spec is not None and spec.group == "transactions"):
            spec, args, error = service.transactions.admit(session, spec, args, error)
        if error is None:
            assert spec is not None
            if session.is_confined and spec.name == "ping" and len(args) <= 2:
                return ANSWERED, answered(ping_of_subscriber(args))
            return spec, args
        service.stats.rejected(spec, error)
        return ANSWERED, answered(ErrorReply(error))

    def refusal_of(self, session: Session, spec: CommandSpec, args: Args) -> RedanError | None:
        """Return why a known command may not run now, or None."""
        service = self._service
        error = refusal(spec, args, session, service.refusal, service.config.key_bytes_max, service.machine.level)
        if error is None and spec.group == "pubsub":
            # Redis allows these while it loads. A node that has diverged may tell of changes that did not happen.
            error = service.divergence.refusal
        if error is None and spec.needs_leader:
            error = too_long(spec, args, is_alone=service.node.is_sole_voter)
        if session.kind == "remote" and not spec.is_data and spec.name not in ASKED_OF_LEADER:
            error = RequestError(f"'{spec.name}' is a matter of the node that is asked")
        if error is None and spec.is_write and service.node.bytes_pending > QUEUED_BYTES_MAX:
            error = Overloaded()
        if error is None and spec.is_write and not service.is_forwarding:
            error = self._refusal_of_leader(session.db, spec, args, is_queued=session.transaction is not None)
        return error

    def _refusal_of_leader(
        self, db: int, spec: CommandSpec, args: Args, *, is_queued: bool = False
    ) -> RedanError | None:
        """Return why a write may not run by what the leader alone decides: the length of values, and memory."""
        service = self._service
        try:
            if spec.check_growth is not None and not is_queued:
                length = partial(length_of, service.machine, service.runner.wall_clock_ms(), db)
                spec.check_growth(args, length, service.config.value_bytes_max)
            if spec.deny_oom and service.maxmemory and not service.make_room([args], 0):
                return OutOfMemory()
        except RequestError as refused:
            return refused
        except Exception as defect:
            return self._defect(spec, defect)
        return None

    def growth_of(self, db: int, spec: CommandSpec, args: Args) -> Growth:
        """Return what an admitted command will do to the sizes of keys."""
        if not spec.is_write or spec.is_script:
            return NO_GROWTH
        try:
            return self._service.coming.growth_of(db, spec, args)
        except Exception as defect:
            self._defect(spec, defect)
            return NO_GROWTH

    def reserve(self, spec: CommandSpec, args: Args, growth: Growth) -> tuple[CommandSpec, Args]:
        """Count what a write will add that does not wait for room; return it, or its refusal in its place."""
        service, coming = self._service, self._service.coming
        if service.is_forwarding or not (growth.sizes or (spec.deny_oom and service.maxmemory)):
            return spec, args
        error = coming.refusal(growth) if spec.deny_oom else None
        if error is None and spec.deny_oom and growth.added_bytes and coming.is_full:
            error = OutOfMemory()
        if error is not None:
            return self._refused(spec, args, error)
        coming.reserve(bytes_of([args]), growth)
        return spec, args

    def admit_locally(self, call: Call) -> Call:
        """Check, of a call that was meant for another leader, what the leader alone decides."""
        specs, commands = [*call.specs], [*call.commands]
        for at, (spec, args) in enumerate(zip(call.specs, call.commands, strict=True)):
            if not spec.is_write:
                continue
            if (error := self._refusal_of_leader(call.db, spec, args)) is not None:
                specs[at], commands[at] = self._refused(spec, args, error)
            else:
                specs[at], commands[at] = self.reserve(spec, args, self.growth_of(call.db, spec, args))
        if specs == call.specs:
            return call
        return call._replace(specs=specs, commands=commands, spec=specs[0] if len(specs) == 1 else None)

    def _refused(self, spec: CommandSpec, args: Args, error: RedanError) -> tuple[CommandSpec, Args]:
        """Return what stands for a write that was admitted at first."""
        if spec.inside is not None and spec.group == "transactions":
            error = discarded(error)
            if type(args) is Whole:
                self._service.watching.forget(args.watch)
        self._service.stats.rejected(spec, error)
        return ANSWERED, answered(ErrorReply(error))

    def _defect(self, spec: CommandSpec, error: Exception) -> InternalError:
        """Log a defect that was met before a command ran, and return what its caller is told."""
        self._service.machine.on_defect(spec, error)
        return InternalError.of(spec, error)
