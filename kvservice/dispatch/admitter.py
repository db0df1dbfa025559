"""Admits the commands that a node looks at one by one: by the rules of dispatch/admission, and by its state just now.

Guarantees: what is refused here was not applied. The leader alone decides about memory and the length of values.
Leaves to the caller: the order of a caller's commands (dispatch/service).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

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
from kvservice.errors import OutOfMemory, Overloaded, RedanError, RequestError
from kvservice.protocol.reply import ErrorReply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, Command, leaf, unknown_command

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
        if error is None and row.check_growth is not None and not service.is_away and session.transaction is None:
            try:
                row.check_growth(
                    args,
                    partial(length_of, service.machine, service.runner.wall_clock_ms(), session.db),
                    service.config.value_bytes_max,
                )
            except RequestError as refused:
                error = refused
        if session.kind == "remote" and not row.is_data and row.name not in ASKED_OF_LEADER:
            error = RequestError(f"'{row.name}' is a matter of the node that is asked")
        if error is None and row.is_write and service.node.bytes_pending > QUEUED_BYTES_MAX:
            error = Overloaded()
        if error is None and row.deny_oom and service.maxmemory and not service.make_room([args], 0):
            error = OutOfMemory()
        return error

    def admit_home(self, call: Call) -> Call:
        """Refuse, of a call that was meant for another leader, what this node has no memory for."""
        service = self._service
        if service.maxmemory and any(row.deny_oom for row in call.rows) and not service.make_room(call.commands, 0):
            return call.lost(OutOfMemory())
        return call
