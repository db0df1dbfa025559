"""Puts back the elements that blocking commands have popped for clients of this node that are gone.

An element returns to the end of the list from which it was popped, so the elements must return in reverse order. They
are therefore collected until the waits of the other clients that had left by then have ended too. That also keeps those
waits from popping the elements again.

The node then *withdraws* the waits, and the log puts back what it has kept for them, unless their keys have been
deleted since (state_machine/tables/blocked_clients). That needs no reply, so it also works while the node's log stands
still. Only elements that have left the shard, or whose slot has, are sent back by value.

Guarantees: each element is put back at most once. A command is repeated only while another attempt can succeed.
Leaves to the caller: adding replies in the order in which they were popped. The order holds among the elements of one
node; other nodes put theirs back independently.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple, cast

from kvservice.commands.internal import request_ids
from kvservice.commands.internal.blocked_clients import GIVE_BACK, SEND_OFFER, UNWAIT_LEFT
from kvservice.dispatch.internal_client import InternalClient, OnReplies
from kvservice.dispatch.status import Timers, UniqueIds
from kvservice.errors import NotAppliedError
from kvservice.protocol.reply import ErrorReply, Reply, Status
from kvservice.protocol.reply_codec import decode_replies, encode_replies
from kvservice.protocol.session import Routing
from kvservice.protocol.table import Args, CommandTable
from kvservice.state_machine.tables.blocked_clients import is_null
from kvservice.state_machine.tables.request_ids import may_be_pending

RETRY_SECONDS: Final = 0.05
"""The delay before a failed command is sent again. Without a leader, each attempt also waits for one."""


class _Popped(NamedTuple):
    """A blocking command and its reply."""

    name: bytes
    """That of its wait; empty if the log no longer keeps the reply."""
    db: int
    args: Args
    reply: Reply


class UndeliveredElements:
    """The elements that one node has to put back."""

    def __init__(self, table: CommandTable, ids: UniqueIds, timers: Timers, internal: InternalClient) -> None:
        self._table = table
        self._ids = ids
        self._timers = timers
        self._internal = internal
        self._popped: list[_Popped] = []
        self._abandoned: set[bytes] = set()
        """The waits whose client has left, and which may still pop an element."""
        self._awaited: set[bytes] = set()
        """Those for which ``_popped`` waits. Clients that leave later do not count, or it might never be sent."""
        self.withdrawing: set[bytes] = set()
        """The waits that are being withdrawn, or are about to be."""

    def has_popped(self, args: Args, reply: Reply) -> bool:
        """Return whether a reply has elements that can be put back."""
        # A move answers with a string.
        return isinstance(reply, list) and self.has_taken(args, reply)

    def has_taken(self, args: Args, reply: Reply) -> bool:
        """Return whether a reply has elements that a pop or a move has taken."""
        if is_null(reply) or isinstance(reply, (ErrorReply, Status)):
            return False
        blocking = self._table.spec_for(args).blocking
        return blocking is not None and blocking.give_back is not None

    def wait_abandoned(self, wait: bytes) -> None:
        """Note that the client of a wait has left. ``wait_ended`` must follow."""
        self._abandoned.add(wait)

    def wait_ended(self, wait: bytes) -> None:
        """Note that a wait can pop nothing more."""
        self._abandoned.discard(wait)
        if wait in self._awaited:
            self._awaited.remove(wait)
            if not self._awaited:
                self._timers.soon(self.flush)

    def put_back(self, db: int, args: Args, reply: Reply, name: bytes = b"") -> None:
        """Put back what a command has popped, if anything. ``name`` is that of its wait, if the log keeps the reply."""
        if not self.has_popped(args, reply):
            return
        if not self._popped:
            self._awaited = set(self._abandoned)
            if not self._awaited:
                self._timers.soon(self.flush)
        self._popped.append(_Popped(name, db, args, reply))
        if name:
            self.withdrawing.add(name)

    def flush(self) -> None:
        """Send the collected elements now."""
        popped, self._popped = self._popped, []
        self._awaited.clear()
        if names := [each.name for each in popped if each.name]:
            self.withdraw(names)
        self._push([each for each in reversed(popped) if not each.name])

    def withdraw(self, waits: list[bytes]) -> None:
        """Have the log end abandoned waits and put back what they have popped. The caller ignores their replies."""

        def answered(replies: list[Reply]) -> None:
            self.withdrawing.difference_update(waits)
            rest = cast("list[list[Any]]", replies[0] if isinstance(replies[0], list) else [])
            popped = [_Popped(b"", db, args, decode_replies(reply)[0]) for db, reply, *args in rest]
            self._push([each for each in popped if self.has_popped(each.args, each.reply)])

        self.withdrawing.update(waits)
        self._ask(0, Routing.LOCAL, [self._once(self._ids.new_name(), [UNWAIT_LEFT, *waits])], answered)
        for wait in waits:
            self.wait_ended(wait)

    def send_offer(self, name: bytes, decided: Callable[[bool], None]) -> None:
        """Log that an offered reply is sent. ``decided`` gets False if its elements have been put back meanwhile."""
        if name:
            self._ask(0, Routing.LOCAL, [self._once(name, [SEND_OFFER, name])], lambda replies: decided(replies == [1]))
        else:
            decided(True)

    def _push(self, popped: list[_Popped]) -> None:
        by_db: dict[int, list[Args]] = {}
        for _name, db, args, reply in popped:
            command = [GIVE_BACK, encode_replies([reply]), *args]
            by_db.setdefault(db, []).append(self._once(self._ids.new_name(), command))
        for db, commands in by_db.items():
            # The keys may be on other shards.
            self._ask(db, Routing.RELAYED, commands, lambda _replies: None)

    def _once(self, request_id: bytes, command: Args) -> Args:
        return request_ids.wrapped(self._table, request_id, command)

    def _ask(self, db: int, routing: Routing, commands: list[Args], then: OnReplies) -> None:
        """Send commands, in order, until each has a final reply."""
        final: list[Reply] = [None] * len(commands)

        def send(positions: list[int]) -> None:
            caller = self._internal.new_session(db)
            caller.routing = routing
            self._internal.ask(db, [commands[at] for at in positions], partial(answered, positions), caller)

        def answered(positions: list[int], replies: list[Reply]) -> None:
            for at, reply in zip(positions, replies, strict=True):
                final[at] = reply
            if failed := [at for at in positions if _is_temporary_error(final[at])]:
                self._timers.after(RETRY_SECONDS, partial(send, failed))
            else:
                self._timers.soon(partial(then, final))

        send([*range(len(commands))])


def _is_temporary_error(reply: Reply) -> bool:
    # WRONGTYPE is final: the key has been replaced, and there is nowhere to put the elements.
    return may_be_pending(reply) or (isinstance(reply, ErrorReply) and isinstance(reply.cause, NotAppliedError))
