"""Long replies are made in slices, with a turn of the event loop for everybody else between two slices.

A read of a large collection runs in its place among the commands, and returns a ``LongReply`` there. From then on all
replies to its caller stand in a line, and the caller is held until the line is empty.

Guarantees: a caller's replies leave in order. However many wait, one slice runs in a turn, and it takes little more
than SLICE_NS. Work for a caller ends with the caller. What is made counts as that caller's memory piece by piece, and
no reply is begun for a client that is beyond its limit of unread bytes.
Leaves to the caller: delivering what ``execute`` returns in the same turn, and looking ``Session.deliver`` up only
after that call.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from time import perf_counter_ns
from typing import Final, NamedTuple

from kvservice.commands.base.sliced_reads import FREED_BLOCKS, LONG_FROM, at_once, empty
from kvservice.errors import RedanError
from kvservice.keyspace.database import TimestampNeeded
from kvservice.keyspace.pausing import each, pieces
from kvservice.protocol.long_reply import LongReply, Pieces
from kvservice.protocol.reply import MapReply, PairsReply, Reply, SetReply
from kvservice.protocol.reply_forms import Making, made_for, takes_resp
from kvservice.protocol.reply_size import memory_of, size_of
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.reply_budget import NOT_RUN, SHORT_TYPES

SLICE_NS: Final = 1_000_000
"""A write of another client takes several turns, and each of them may have a slice."""
LOOK_SECONDS: Final = 0.01
"""Between two looks at a client that is beyond its limit."""
AHEAD_BYTES_MAX: Final = 64 * 1024 * 1024
"""Larger replies of an entry are not copied while it is applied: their connection encodes them as the client reads."""


class _Origin(NamedTuple):
    """The command that a long reply answers."""

    spec: CommandSpec
    args: Args | None
    """None if another node has run the command, and counted it."""


class _Line:
    """What waits to be delivered to one caller. Each delivery counts as pending, as it did before its call ran."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self.deliver = session.deliver
        self.waiting: deque[list[Reply]] = deque()
        self.origins: dict[LongReply, _Origin] = {}
        self.spent_ns = 0
        """In the slices of the reply that is being made."""

    def take(self, replies: list[Reply]) -> None:
        """Stand in for the caller's ``deliver``."""
        if replies:
            self.session.pending += 1
            self.waiting.append(replies)


class LongReplies:
    """Those of one node."""

    def __init__(
        self,
        machine: Machine,
        settle: Callable[[Session], None],
        count: Callable[[CommandSpec, Args, int, Session], None],
        call_later: Callable[[float, Callable[[], None]], object],
    ) -> None:
        # settle: lets a held caller go on if nothing of it is pending; count: takes the ns that a reply has cost.
        self._machine = machine
        self._settle = settle
        self._count = count
        self._call_later = call_later
        self._lines: dict[Session, _Line] = {}
        self._turns: deque[tuple[_Line, Iterator[float | None]]] = deque()
        self._is_due = False

    def execute(self, session: Session, db: int, spec: CommandSpec, commands: list[Args]) -> list[Reply]:
        """Do what ``Machine.execute_alike`` does for a row that has ``start``; hot."""
        machine = self._machine
        context = machine.context
        context.db = machine.databases[db]
        start = spec.start
        assert start is not None
        replies: list[Reply] = []
        for args in commands:
            if machine.replies.left < 0:
                replies.append(NOT_RUN)
                continue
            try:
                reply = start(context, args)
            except RedanError as error:
                reply = machine.failed(spec, error)
            except TimestampNeeded:
                break
            except Exception as error:
                reply = machine.defect(spec, error)
            if type(reply) is LongReply:
                self.expect(session, spec, args, reply)
            elif type(reply) not in SHORT_TYPES:
                machine.replies.spend(context.db, args, reply)
            replies.append(reply)
        return replies

    def execute_mixed(self, session: Session, specs: list[CommandSpec], commands: list[Args]) -> list[Reply]:
        """Do what ``Machine.execute`` does in database 0 while an entry is applied."""
        replies: list[Reply] = []
        for spec, args in zip(specs, commands, strict=True):
            if spec.start is None:
                replies += self._machine.execute_alike(0, spec, [args])
            else:
                replies += self.execute(session, 0, spec, [args])
        return replies

    def expect(self, session: Session, spec: CommandSpec, args: Args | None, reply: LongReply) -> None:
        """Learn that a long reply to a command is about to be delivered to a caller."""
        line = self._lines.get(session)
        if line is None:
            line = self._lines[session] = _Line(session)
            # Replies come from many places. This way none of these pays for a look at a line that is rarely there.
            session.deliver = line.take  # type: ignore[method-assign]
            session.held = True
            self._line_up(line, self._emptied(line))
        line.origins[reply] = _Origin(spec, args)

    def _line_up(self, line: _Line, steps: Iterator[float | None]) -> None:
        self._turns.append((line, steps))
        self._go_on()

    def _go_on(self) -> None:
        if self._turns and not self._is_due:
            self._is_due = True
            self._call_later(0, self._slice)

    def _slice(self) -> None:
        """Work for the caller whose turn it is."""
        self._is_due = False
        line, steps = self._turns.popleft()
        self._go_on()
        begun_ns = last_ns = perf_counter_ns()
        for wait_seconds in steps:
            if wait_seconds:
                self._call_later(wait_seconds, partial(self._line_up, line, steps))
                return
            now_ns = perf_counter_ns()
            line.spent_ns += now_ns - last_ns
            last_ns = now_ns
            if now_ns - begun_ns >= SLICE_NS:
                self._line_up(line, steps)
                return

    def _emptied(self, line: _Line) -> Iterator[float | None]:
        """Deliver all that stands in a line, and let the caller go on. A step may ask for some seconds of waiting."""
        session = line.session
        while line.waiting:
            ready: list[Reply] = []
            for reply in line.waiting.popleft():
                if type(reply) is LongReply:
                    if ready:
                        line.deliver(ready)
                    # What another node has sent is in memory already, and is counted only once it is made.
                    while session.is_backed_up and not session.is_closed and line.origins[reply].args is not None:
                        yield LOOK_SECONDS
                    ready = [(yield from self._made(line, reply))]
                else:
                    ready.append(reply)
            session.pending -= 1
            line.deliver(ready)
        del self._lines[session], session.deliver
        self._settle(session)
        if takes_resp(session):
            # A connection that is closing looks at each delivery whether it may end, and it was held at the last one.
            session.deliver([])

    def _made(self, line: _Line, reply: LongReply) -> Making:
        """Make a reply, count it, and free its copies."""
        spec, args = line.origins.pop(reply)
        line.spent_ns = 0
        if reply.kind is not int:
            reply.pieces = _counted(line.session, reply.pieces)
        making = made_for(line.session, reply)
        made: Reply = None
        try:
            while not line.session.is_closed:
                next(making)
                yield
        except StopIteration as end:
            made = end.value
        except RedanError as error:
            made = self._machine.failed(spec, error)
        except Exception as error:
            made = self._machine.defect(spec, error)
        if args is not None:
            self._count(spec, args, line.spent_ns, line.session)
        # Generators that have not ended would keep what is freed below, and then free it all at once.
        making.close()
        reply.pieces = iter(())
        for copy in reply.copies:
            while copy.free(FREED_BLOCKS):
                yield
        return made


def _counted(session: Session, made: Pieces) -> Pieces:
    for piece in made:
        session.count_coming(memory_of(piece))
        yield piece


def encode_ahead(session: Session, replies: list[Reply]) -> None:
    """Replace the long arrays among the replies of a long entry by their RESP, with pauses; at any depth."""
    if takes_resp(session) and size_of(replies) <= AHEAD_BYTES_MAX:
        try:
            replies[:] = [_encoded_ahead(session, reply) for reply in each(replies)]
        except Exception as error:
            session.reply_failed(error)


def _encoded_ahead(session: Session, reply: Reply) -> Reply:
    if type(reply) is dict:
        return {name: _encoded_ahead(session, value) for name, value in reply.items()}
    if not isinstance(reply, list) or type(reply) not in (list, SetReply, PairsReply, MapReply):
        return reply
    if len(reply) <= LONG_FROM or type(reply) is MapReply:
        return type(reply)([_encoded_ahead(session, element) for element in reply])
    encoded = at_once(made_for(session, LongReply(type(reply), map(list, pieces(reply, 2)))))
    empty(reply)
    return encoded
