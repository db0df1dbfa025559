"""CLIENT KILL in its two forms: one address, or filters that must all match.

Guarantees: the caller's own connection is closed after its reply, never before. The reply waits for the writes that
the closed connections have under way.
Reference: Redis `clientKillCommand`.
"""

from __future__ import annotations

import time
from typing import Final

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer
from kvservice.errors import RequestError
from kvservice.node.acl.users import Permissions
from kvservice.node.commands.other_nodes import (
    after_earlier_writes,
    ask_others,
    covers_cluster,
    first_error,
    has_other_nodes,
    total,
)
from kvservice.node.ports import ServerCall
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args

NO_SUCH_CLIENT: Final = "No such client"
_KINDS: Final = {b"NORMAL": "normal", b"MASTER": "master", b"REPLICA": "replica", b"SLAVE": "replica",
                 b"PUBSUB": "pubsub"}  # fmt: skip


def client_type(word: bytes) -> str:
    """Parse the value of a TYPE option. Raise RequestError."""
    kind = _KINDS.get(word.upper())
    if kind is None:
        raise RequestError(f"Unknown client type '{word.decode('utf-8', 'surrogateescape')}'")
    return kind


def kind_of(session: Session) -> str:
    """Return a session's client type, as the TYPE option names it."""
    return "pubsub" if session.subscribed_names else "normal"


class KillFilter:
    """The filters of CLIENT KILL. A connection is closed if it matches all that were given."""

    def __init__(self) -> None:
        self.id: int | None = None
        self.address: bytes | None = None
        self.local_address: bytes | None = None
        self.user: bytes | None = None
        self.kind: str | None = None
        self.age_min_s: int | None = None
        self.spares_caller = True

    def spares_connections_of(self, caller: Session) -> bool:
        """Return whether the filter leaves the caller's connections to other nodes open."""
        return self.address is not None or self.user not in (None, caller.user)

    def matches(self, session: Session, caller: Session, now_s: float) -> bool:
        """Return whether a session matches; ``now_s`` is the loop's time."""
        return not (
            session.is_closed
            or (self.spares_caller and session is caller)
            or (self.id is not None and session.id != self.id)
            or (self.address is not None and session.address.encode() != self.address)
            or (self.local_address is not None and session.local_address.encode() != self.local_address)
            or (self.user is not None and session.user != self.user)
            or (self.kind is not None and kind_of(session) != self.kind)
            or (self.age_min_s is not None and now_s - session.created_s < self.age_min_s)
        )


def kill(call: ServerCall, args: Args) -> Reply | Pending:
    """Close connections and calls; answer OK in the old form and their number in the new one."""
    old_form = len(args) == 3
    chosen = KillFilter()
    if old_form:
        chosen.address = args[2]
        chosen.spares_caller = False
    else:
        _read_options(chosen, args, call.node.permissions)
    now_s = time.monotonic()
    callers = [caller for session in call.node.clients() for caller in session.callers()]
    doomed = [session for session in callers if chosen.matches(session, call.session, now_s)]
    for session in doomed:
        if session is call.session:
            call.ends_session = True
        else:
            session.close(after_replies=False)
    has_writes = call.service.earlier_writes.await_sessions(each for each in doomed if each is not call.session)
    names_one = old_form or chosen.id is not None
    if chosen.id is None:
        is_asking = covers_cluster(call, is_repeatable=chosen.spares_connections_of(call.session))
    else:
        is_asking = chosen.id not in call.node.sessions and has_other_nodes(call)
    if not is_asking or (names_one and doomed):
        if old_form and not doomed:
            raise RequestError(NO_SUCH_CLIENT)
        reply = OK if old_form else len(doomed)
        return after_earlier_writes(call, reply, has_asked_others=False) if has_writes else reply

    def combine(replies: list[Reply]) -> Reply:
        count = len(doomed) + total(replies)
        if (error := first_error(replies)) is not None and not (names_one and count):
            return error
        if old_form:
            return OK if count else ErrorReply(RequestError(NO_SUCH_CLIENT))
        return count

    asked = ask_others(call, [*args[:2], b"ADDR", args[2]] if old_form else args, combine)
    return after_earlier_writes(call, asked, has_asked_others=True)


def _read_options(chosen: KillFilter, args: Args, permissions: Permissions) -> None:
    if len(args) % 2:
        raise RequestError(SYNTAX_ERROR)
    for at in range(2, len(args), 2):
        word, value = args[at].upper(), args[at + 1]
        text = value.decode("utf-8", "surrogateescape")
        match word:
            case b"ID":
                chosen.id = integer(value, "client-id should be greater than 0")
                if chosen.id < 1:
                    raise RequestError("client-id should be greater than 0")
            case b"ADDR":
                chosen.address = value
            case b"LADDR":
                chosen.local_address = value
            case b"USER":
                if permissions.find(value) is None:
                    raise RequestError(f"No such user '{text}'")
                chosen.user = value
            case b"TYPE":
                chosen.kind = client_type(value)
            case b"MAXAGE":
                chosen.age_min_s = integer(value, "maxage is not an integer or out of range")
                if chosen.age_min_s < 1:
                    raise RequestError("maxage should be greater than 0")
            case b"SKIPME" if value.upper() in (b"YES", b"NO"):
                chosen.spares_caller = value.upper() == b"YES"
            case _:
                raise RequestError(SYNTAX_ERROR)
