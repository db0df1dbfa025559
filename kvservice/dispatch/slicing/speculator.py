"""Runs long writes in slices before they are proposed, so that all other clients go on (state_machine/speculation).

The caller is held meanwhile, and then sends the command the usual way. If another client changes one of its keys before
the entry is applied, the work is lost: the entry is applied in slices then, and commands on data wait
(dispatch/slicing/long_entries).

Guarantees: a command is tried once. However many run, one slice runs in a turn. Work for a caller ends with the caller.
Leaves to the caller: a command for which ``may_take`` is true begins a call, on every node. A leader that held back a
part of a forwarded call would put it into two entries, and the sender would take its outcome for unknown.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from time import perf_counter_ns
from typing import Final, NamedTuple

from kvservice.commands.internal import request_ids
from kvservice.keyspace.pausing import Sliced
from kvservice.protocol.session import Session
from kvservice.protocol.table import MANY_ARGUMENTS, Args, CommandSpec
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.speculation import Speculation

SLICE_NS: Final = 1_000_000
"""A write of another client takes several turns, and each of them may have a slice."""
LOOK_SECONDS: Final = 0.001
"""Between looks at an entry that is half applied."""
KEPT_SECONDS: Final = 60.0
"""A result whose entry has not come by then was refused."""


class _Running(NamedTuple):
    """A speculation that has paused, and who waits for it."""

    speculation: Speculation
    slices: Sliced
    session: Session


class Speculator:
    """The speculations of one node."""

    def __init__(
        self,
        machine: Machine,
        call_later: Callable[[float, Callable[[], None]], object],
        is_forwarding: Callable[[], bool],
        is_refusing: Callable[[], bool],
        release: Callable[[Session], None],
    ) -> None:
        self._machine = machine
        self._call_later = call_later
        self._is_forwarding = is_forwarding
        self._is_refusing = is_refusing
        self._release = release
        self._running: deque[_Running] = deque()
        self._until_ns = 0

    def may_take(self, spec: CommandSpec, args: Args) -> bool:
        """Tell whether a write is one that may run ahead, or has one inside."""
        return (not spec.takes_fast_path or len(args) >= MANY_ARGUMENTS) and any(self._candidates(spec, args))

    def _candidates(self, spec: CommandSpec, args: Args) -> Iterator[tuple[CommandSpec, Args]]:
        if spec.is_script or not spec.is_write:
            return
        if spec.inside is None and args[0] not in (request_ids.ONCE, request_ids.GROWING):
            if spec.makes_collection or len(args) >= MANY_ARGUMENTS:
                yield spec, args
            return
        for command in [args[request_ids.COMMAND_AT :]] if spec.inside is None else spec.inside(args):
            its_spec = self._machine.table.spec_for(command)
            if its_spec.name == "select":
                return
            yield from self._candidates(its_spec, command)

    def holds(self, session: Session, spec: CommandSpec, args: Args) -> bool:
        """Begin what may run ahead of a write; tell whether the caller has to be held, to send it again."""
        if self._is_forwarding():
            return False
        tried = [each.args for each in self._machine.speculations if each.caller == session.id]
        return any(self._begin(session, *found) for found in self._candidates(spec, args) if found[1] not in tried)

    def _begin(self, session: Session, spec: CommandSpec, args: Args) -> bool:
        """Run the first slice; tell whether the caller has to wait."""
        speculation = Speculation(self._machine.context, session.db, spec, args, session.id)
        slices = Sliced(self._is_over)
        self._begin_slice()
        if not slices.begin(speculation.run):
            return False
        if session.pending:
            # What the caller has sent before may change the keys. It is let go when that is answered.
            slices.abandon()
            return True
        self._machine.follow(speculation, is_on=True)
        self._running.append(_Running(speculation, slices, session))
        if len(self._running) == 1:
            self._call_later(0, self._slice)
        return True

    def _begin_slice(self) -> None:
        self._until_ns = perf_counter_ns() + SLICE_NS

    def _is_over(self) -> bool:
        return perf_counter_ns() >= self._until_ns

    def _slice(self) -> None:
        """Work for the caller whose turn it is."""
        machine = self._machine
        if machine.is_paused:
            self._call_later(LOOK_SECONDS, self._slice)
            return
        speculation, slices, session = self._running[0]
        is_wanted = not session.is_closed and not self._is_forwarding() and not self._is_refusing()
        machine.begin_read(0)
        self._begin_slice()
        if is_wanted and speculation.is_valid and slices.go_on():
            self._running.rotate(-1)
            self._call_later(0, self._slice)
            return
        self._running.popleft()
        if self._running:
            self._call_later(0, self._slice)
        slices.abandon()
        speculation.is_valid &= is_wanted
        machine.speculations.keep(speculation)
        self._call_later(KEPT_SECONDS, partial(machine.speculations.drop, speculation))
        self._release(session)
