"""Collects the audited commands of a batch of scripts, for the header of its entry (node/audit).

Only the leader knows which script has called what. With the events in the entry, the client's node writes them even if
the leader fails right after the commit, and never if the entry is lost.

Guarantees: a command that was undone leaves no event. A client's equal calls share an event. Beyond DISTINCT_MAX
events, so do all its calls of one command in one database, so a loop cannot make the header long.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from kvservice.dispatch.batch import Call
from kvservice.node.audit import AuditTrail
from kvservice.protocol.auditing import AuditEvent, encode_events, text_of
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.tables.scripts import script_digest

DISTINCT_MAX: Final = 32
"""Enough for a deployment that loads its libraries in one pipeline, and at most about 30 KiB of the header."""


class AuditNotes:
    """The notes of one batch."""

    def __init__(self, trail: AuditTrail, own_origin: bytes) -> None:
        self._trail = trail
        self._own_origin = own_origin
        self._by_write: dict[int, tuple[Args, AuditEvent | None]] = {}
        """By the identity of each write, because a draft runs its writes again when it undoes later ones."""
        self._script: tuple[Args | None, str] = None, ""

    def add(
        self, call: Call, script: Args | None, spec: CommandSpec, args: Args, reply: Reply, db: int, writes: list[Args]
    ) -> None:
        """Note a command that has run on the draft. ``script``: the client's command that is running Lua."""
        if id(writes[0]) in self._by_write:
            return
        author = call.session.author_of(None)
        event = self._trail.event_of(author, spec, args, db)
        if spec.name == "function|load" and isinstance(reply, bytes):
            event.arguments = text_of(reply)
        elif script is not None and script is not args:
            event.script = self._name_of(script)
        sent_as = call.session.sent_as_of(call)
        event.origin = self._own_origin if sent_as is None else sent_as[0]
        self._by_write |= {id(write): (write, None if at else event) for at, write in enumerate(writes)}

    def _name_of(self, script: Args) -> str:
        if script is not self._script[0]:
            is_source = script[0].upper() == b"EVAL"
            self._script = script, text_of(script_digest(script[1]) if is_source else script[1])
        return self._script[1]

    def encoded(self, writes: list[Args]) -> bytes:
        """Return the events of the writes that the draft has kept; empty if there are none."""
        events: dict[tuple[object, ...], AuditEvent] = {}
        for write in writes:
            if (event := self._by_write.get(id(write), (write, None))[1]) is None:
                continue
            call = (event.arguments, event.script) if len(events) < DISTINCT_MAX else None
            key = event.origin, event.address, event.user, event.command, event.db, call
            if key in events:
                events[key].count += 1
            else:
                events[key] = replace(event)
        return encode_events([*events.values()]) if events else b""
