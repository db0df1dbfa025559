"""A blocking command, or a wait for a lock, that is relayed. If its slot moves, it waits anew at the next owner.

Guarantees: only the owner decides whether the command was served. CLIENT UNBLOCK, a timeout or a shutdown here ask it
to end the wait, and their reply counts only if it has. XREAD keeps the id that its ``$`` first stood for, and the
timeout keeps running. An element that arrives after its client has gone is put back.
Leaves to the caller: holding the client's later commands.
"""

from __future__ import annotations

from functools import partial
from typing import Final, cast

from kvservice.commands.internal.blocked_clients import LOOK
from kvservice.dispatch.internal_client import OnReplies
from kvservice.errors import NotAppliedError
from kvservice.protocol.reply import NULL_ARRAY, ErrorReply, Pending, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args
from kvservice.shards.relay import Relay, Round, Routed
from kvservice.shards.relay_messages import Action

UNBLOCK_SECONDS: Final = 0.1
"""How often the owner is asked to end a wait. It cannot before the wait has entered its log."""


class RelayedWait(Pending):
    """The reply to a relayed command that may block. It is never timed, so a half-closed connection ends it."""

    __slots__ = ("_command", "_instead", "_relay", "_round", "_session", "_since_s")

    def __init__(self, relay: Relay, session: Session, command: Routed, since_s: float | None = None) -> None:
        super().__init__()
        self._relay, self._session, self._command = relay, session, command
        self._since_s = relay.timers.now() if since_s is None else since_s
        self._instead: Reply = None
        """The reply if the wait is ended early; None until somebody asks for that."""
        self.give_up = partial(self._end_early, NULL_ARRAY if command.spec.is_data else 0)
        blocking = command.spec.blocking
        if blocking is None or blocking.fixed is None:
            self._send(command, self._answered)
            return
        args = [LOOK + command.spec.name.upper().encode(), *command.args]
        self._send(Routed(relay.table.spec_for(args), args, command.slot), self._looked)

    def _send(self, command: Routed, answered: OnReplies) -> None:
        self._round = Round(self._relay, self._session, [command], answered)
        self._round.blocks, self._round.since_s = True, self._since_s
        self._round.send()

    def _looked(self, replies: list[Reply]) -> None:
        match replies[0]:
            case [0, list(args)] if self._instead is None and not self.is_resolved:
                self._send(self._command._replace(args=cast("Args", args)), self._answered)
            case [0, _]:
                super().resolve(self._instead)
            case [1, reply]:
                super().resolve(reply)
            case _:
                self._answered(replies)

    def _answered(self, replies: list[Reply]) -> None:
        [reply] = replies
        if self.is_resolved or self._session.is_closed:
            self._relay.blocked.undelivered.put_back(self._session.db, self._command.args, reply)
        is_unserved = isinstance(reply, ErrorReply) and isinstance(reply.cause, NotAppliedError)
        super().resolve(self._instead if is_unserved and self._instead is not None else reply)

    def resolve(self, reply: Reply) -> None:
        """End the wait from this side: with an error, or with None because the client has gone."""
        if reply is not None:
            self._end_early(reply)
        elif not self.is_resolved:
            self._round.is_last_attempt = True
            self._round.control(Action.LEAVE)
            super().resolve(None)

    def _end_early(self, reply: Reply) -> None:
        if self._instead is None:
            self._instead = reply
            self._round.is_last_attempt = True
            self._unblock()

    def _unblock(self) -> None:
        if not self.is_resolved:
            self._round.control(Action.UNBLOCK)
            self._relay.timers.after(UNBLOCK_SECONDS, self._unblock)
