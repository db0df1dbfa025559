"""The calls that become one entry of the log, or are read after one round.

A call is what one caller sent. A group is what the gateway's front gathered of many: plain commands that run without a
Python call for each. A group can be unfolded into calls; whatever is unusual is done with these.

Order: calls run and are answered in the order they were added; reads ride between writes and are not stored. A batch
without payload changes nothing, so it may be tried again whatever became of it.
"""

from __future__ import annotations

from collections import Counter
from typing import Final, NamedTuple, Protocol

from kvservice.dispatch.admission import ANSWERED, answered
from kvservice.errors import RedanError
from kvservice.keyspace.database import Database
from kvservice.protocol.encoding import decode_commands
from kvservice.protocol.origins import ANSWER_BYTES_MAX, Places, marked
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_codec import encode_replies
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable

COMMAND_BYTES: Final = 100
"""What a write costs besides its bytes: objects and an entry of a dict."""


class Call(NamedTuple):
    """Commands of one session that run together; ``rows[i]`` is the row of ``commands[i]``."""

    session: Session
    db: int
    specs: list[CommandSpec]
    commands: list[Args]
    arrived_ns: int
    spec: CommandSpec | None
    """The one row of all commands, or None if they are not of one row."""

    @property
    def has_writes(self) -> bool:
        """Whether any of the commands may change something."""
        return self.specs[0].is_write if self.spec is not None else any(spec.is_write for spec in self.specs)

    @property
    def has_scripts(self) -> bool:
        """Whether any of the commands runs Lua."""
        return any(spec.is_script for spec in self.specs)

    @property
    def runs_anywhere(self) -> bool:
        """Whether it is right on whatever node, as refusals and the like of PING are."""
        return not any(spec.needs_leader for spec in self.specs)

    def writes(self) -> list[Args]:
        """Return the commands that go into the log."""
        return [args for spec, args in zip(self.specs, self.commands, strict=True) if spec.is_write]

    def admitted(self) -> list[Args]:
        """Return the commands without those that stand for a refusal."""
        if self.spec is not None and self.spec is not ANSWERED:
            return self.commands
        return [args for spec, args in zip(self.specs, self.commands, strict=True) if spec is not ANSWERED]

    def refused(self, error: RedanError) -> Call:
        """Return the call with an error in place of its commands; earlier refusals stay."""
        return self._refused_to(len(self.specs), error)

    def lost(self, error: RedanError) -> Call:
        """Return the call with an error in place of its writes, and of the reads before the last of them.

        A read that is run again must not see a write that its caller sent after it. The caller is in doubt from now on.
        """
        self.session.is_in_doubt = True
        return self._refused_to(max((at + 1 for at, spec in enumerate(self.specs) if spec.is_write), default=0), error)

    def _refused_to(self, end: int, error: RedanError) -> Call:
        reply = answered(ErrorReply(error))
        specs = [ANSWERED] * end + self.specs[end:]
        commands = [
            args if spec is ANSWERED else reply
            for spec, args in zip(self.specs[:end], self.commands[:end], strict=True)
        ] + self.commands[end:]
        return self._replace(specs=specs, commands=commands, spec=specs[0] if len(specs) == 1 else None)

    def with_refusals(self, replies: list[Reply]) -> list[Reply]:
        """Return one reply for each command: ``replies`` of the admitted ones, and the refusals in their places."""
        if self.spec is not None and self.spec is not ANSWERED:
            return replies
        others = iter(replies)
        return [
            _refusal(args) if spec is ANSWERED else next(others)
            for spec, args in zip(self.specs, self.commands, strict=True)
        ]


def lost(calls: list[Call], error: RedanError) -> list[Call]:
    """Return calls whose entry may or may not be applied, with this error in place of what must not run again."""
    counts = Counter(call.session for call in calls)
    again: list[Call] = []
    has_lost = {session for session, count in counts.items() if session.pending - session.away > count}
    """Callers with a write behind whose outcome is unknown, or may be: a read run again would see it too early."""
    for call in reversed(calls):
        session = call.session
        if session in has_lost or session.kind != "normal":
            again.append(call.refused(error))
        elif call.has_writes:
            has_lost.add(session)
            again.append(call.lost(error))
        else:
            again.append(call)
    return again[::-1]


def shared_out(calls: list[Call], replies: list[Reply]) -> list[list[Reply]]:
    """Return the replies of each call, of those to all their commands."""
    if len(calls) == len(replies):
        return [[reply] for reply in replies]
    shares: list[list[Reply]] = []
    start = 0
    for call in calls:
        end = start + len(call.commands)
        shares.append(replies[start:end])
        start = end
    return shares


def _kept(replies: list[Reply]) -> bytes | None:
    """Return replies as the log has them, if they are not too long for it."""
    encoded = encode_replies(replies)
    return encoded if len(encoded) <= ANSWER_BYTES_MAX else None


def _refusal(args: Args) -> Reply:
    return args[0]


class CommandBatch(Protocol):
    """Short commands of many callers of database 0 (gateway/front)."""

    payload: bytes
    """The writes among them, as the log stores them."""
    callers: int
    writes: int
    """How many writes there are."""
    arrived_ns: int
    counts: list[tuple[int, int]]
    """Number of the row (dispatch/command_batches) and how often it ran in the last ``run``."""
    answers: list[Reply]
    """What writes have answered in the last ``run``, the integers as one sum."""
    has_run: bool
    """Whether the commands of all callers have had their turn."""

    def run(
        self, db: Database, now_ms: int, stamp_ms: int, wall_clock_ms: int
    ) -> tuple[list[tuple[Session, bytes]], list[Session]]:
        """Run the commands and answer them.

        Return what could not be run as a plain command, as (caller, RESP), and the callers who counted the group as
        pending. A group with writes stops at the first such caller, and goes on with the next ``run``.
        """

    def unfold(self) -> list[tuple[Session, bytes]]:
        """Return what each caller sent, in order; each counts it as pending from now on, and nobody runs it."""


class Found(NamedTuple):
    """What calls that ran as one have found."""

    replies: list[list[Reply]]
    """Those of each call."""
    commands: int
    """How many, of all calls."""
    spent_ns: int
    """How long they ran."""
    hits: int = 0
    misses: int = 0
    """Keys that were there and that were not, as far as the machine has not counted them itself."""


class Batch:
    """Calls and the payload of their entry."""

    __slots__ = (
        "ahead",
        "calls",
        "db",
        "done",
        "groups",
        "payload",
        "payload_bytes",
        "places",
        "sharing",
        "stamp_ms",
        "written",
    )

    def __init__(self) -> None:
        self.calls: list[Call] = []
        """Among them the groups, which most of what handles calls never meets: see ``unfold``."""
        self.groups = 0
        """How many of them are groups."""
        self.sharing = 0
        """Callers that share a group with another one: those whom ``calls`` does not count."""
        self.payload: list[bytes] = []
        """RESP of the writes, in order; empty when only time has to move."""
        self.payload_bytes = 0
        self.places: Places = {}
        """Where it has calls of other nodes that look for them in the log."""
        self.db = 0
        """Database that the payload has selected so far."""
        self.ahead: Found | None = None
        """What reads found while their round was under way; None if they have not run."""
        self.done: list[list[Reply]] | None = None
        """The replies of each call that ran on a fork (dispatch/scripts/runs): the payload is what they wrote."""
        self.written: list[tuple[int, list[CommandSpec], list[Args]]] = []
        """What they wrote: database, rows and commands."""
        self.stamp_ms = 0
        """The time at which they ran, which is to be that of the entry; 0: it gets that of the moment."""

    def place(self, sent_as: tuple[bytes, int], where: int | bytes | None, length: int) -> None:
        """Let the log say where it has a call of another node; hot."""
        origin, call_id = sent_as
        if origin not in self.places:
            self.places[origin] = []
        self.places[origin] += call_id, where, length

    def whole_payload(self) -> bytes:
        """Return what the log is to have; hot."""
        if self.done is not None:
            for call, replies in zip(self.calls, self.done, strict=True):
                if call.session.first_sent_as is not None:
                    self.place(call.session.first_sent_as, _kept(replies), 0)
        if self.places:
            self.payload.insert(0, marked(self.places))
        return b"".join(self.payload)

    def add(self, group: CommandBatch) -> None:
        """Put a group behind the calls."""
        self.calls.append(group)  # type: ignore[arg-type]
        self.groups += 1
        self.sharing += group.callers - 1

    def unfold(self, table: CommandTable) -> None:
        """Put the calls of each group in its place."""
        if not self.groups:
            return
        self.groups = self.sharing = 0
        calls: list[Call] = []
        for call in self.calls:
            if type(call) is Call:
                calls.append(call)
                continue
            group: CommandBatch = call  # type: ignore[assignment]
            for session, text in group.unfold():
                commands: list[Args] = list(decode_commands(text))
                specs = [table.by_name[args[0].upper()] for args in commands]
                spec = specs[0] if len(set(specs)) == 1 else None
                calls.append(Call(session, 0, specs, commands, group.arrived_ns, spec))
        self.calls = calls
