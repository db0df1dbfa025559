"""Runs long writes speculatively, in slices, before they are proposed (state_machine/speculation).

Other clients are served meanwhile. The writing client is held, and its command is then submitted again and proposed as
usual. If another client changes one of its keys before the entry is applied, the result is discarded. The entry is then
applied in slices, and data commands wait (dispatch/slicing/long_entries).

Guarantees: a command runs speculatively at most once. The work stops when the client disconnects.
Leaves to the caller: on every node, a command for which ``may_take`` is true must be the first of its call. A leader
that held back a part of a forwarded call would split it over two entries, and the sender would report an unknown
outcome.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from operator import attrgetter
from time import perf_counter_ns
from typing import Final

from kvservice.commands.internal import request_ids
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.slicing.scheduler import POLL_SECONDS, Task
from kvservice.keyspace.pausing import Sliced
from kvservice.protocol.session import Hold, Session
from kvservice.protocol.table import MANY_ARGUMENTS, Args, CommandSpec
from kvservice.state_machine.speculation import Speculation

KEPT_SECONDS: Final = 60.0
"""A result whose entry has not been applied by then is dropped: the command must have been refused."""
ROOM_SHARE: Final = 4
"""The results of several clients get 1/4 of the room: they take more while they are built, and are not reserved."""
_MAKES_COLLECTION: Final = attrgetter("makes_collection")


class Speculator:
    """The speculative writes of one node."""

    def __init__(
        self,
        runner: Runner,
        is_forwarding: Callable[[], bool],
        is_refusing: Callable[[], bool],
        holds: Holds,
    ) -> None:
        # is_refusing: whether the node refuses data commands now.
        self._runner = runner
        self._machine = runner.machine
        self._scheduler = runner.scheduler
        self._is_forwarding = is_forwarding
        self._is_refusing = is_refusing
        self._holds = holds
        self._running: set[Speculation] = set()

    def may_take(self, spec: CommandSpec, args: Args) -> bool:
        """Return whether a write may run speculatively, or contains a write that may."""
        return (not spec.takes_fast_path or len(args) >= MANY_ARGUMENTS) and any(self._candidates(spec, args))

    def _candidates(self, spec: CommandSpec, args: Args) -> Iterator[tuple[CommandSpec, Args]]:
        if spec.is_script or not spec.is_write:
            return
        if spec.inside is None and args[0] not in (request_ids.ONCE, request_ids.GROWING):
            if spec.makes_collection or len(args) >= MANY_ARGUMENTS:
                yield spec, args
            return
        table = self._machine.table
        commands = [args[request_ids.COMMAND_AT :]] if spec.inside is None else spec.inside(args)
        if spec.inside is not None and not (
            max(map(len, commands), default=0) >= MANY_ARGUMENTS or table.may_have(commands, _MAKES_COLLECTION)
        ):
            return
        for command in commands:
            inner_spec = table.spec_for(command)
            # A speculation runs in the client's current database, which the commands after a SELECT may not use.
            if inner_spec.name == "select":
                return
            yield from self._candidates(inner_spec, command)

    def has_room(self, session: Session, size_bytes: int, room_bytes: int) -> bool:
        """Return whether a result may be built beside those of other clients. If not, it is built in its entry."""
        kept = [each for each in self._machine.speculations if each.is_valid]
        held_bytes = sum([each.size_bytes for each in (*self._running, *kept) if each.caller != session.id])
        return not held_bytes or held_bytes + size_bytes <= room_bytes // ROOM_SHARE

    def run_ahead(self, session: Session, spec: CommandSpec, args: Args, size_bytes: int) -> bool:
        """Start a speculation for a write that adds ``size_bytes``; if it is long, hold the client and return True."""
        if self._is_forwarding():
            return False
        tried = [each.args for each in self._machine.speculations if each.caller == session.id]
        untried = (found for found in self._candidates(spec, args) if found[1] not in tried)
        return any(self._begin(session, *found, size_bytes) for found in untried)

    def _begin(self, session: Session, spec: CommandSpec, args: Args, size_bytes: int) -> bool:
        """Run the first slice; return whether the client has to wait."""
        speculation = Speculation(self._machine.context, session.db, spec, args, session.id)
        slices = Sliced(self._scheduler.is_over)
        self._scheduler.begin_first_slice()
        if not self._run_slice(session, partial(slices.begin, partial(speculation.run, self._machine.delegate))):
            return False
        if session.pending:
            # The client's earlier commands may change the keys. Their replies release it, and it tries again.
            slices.abandon()
            self._holds.hold(session, Hold.CALLS)
            return True
        self._holds.hold(session, Hold.SPECULATION)
        speculation.size_bytes = size_bytes
        self._running.add(speculation)
        self._machine.follow(speculation, is_on=True)
        self._scheduler.add(self, self._later_slices(speculation, slices, session))
        return True

    def _run_slice(self, session: Session, run: Callable[[], bool]) -> bool:
        costs = self._runner.write_costs
        started_ns = perf_counter_ns()
        started_s = 0.0 if costs is None else costs.now()
        is_paused = run()
        self._machine.write_ns += perf_counter_ns() - started_ns
        if costs is not None:
            costs.ran_ahead(session, costs.now() - started_s)
        return is_paused

    def _later_slices(self, speculation: Speculation, slices: Sliced, session: Session) -> Task:
        machine = self._machine
        while True:
            while machine.is_paused:
                yield POLL_SECONDS
            is_wanted = not (session.is_closed or self._is_forwarding() or self._is_refusing())
            machine.begin_read(0)
            if not (is_wanted and speculation.is_valid and self._run_slice(session, slices.resume)):
                break
            yield None
        slices.abandon()
        speculation.is_valid &= is_wanted
        self._running.remove(speculation)
        machine.speculations.keep(speculation)
        self._scheduler.call_later(KEPT_SECONDS, partial(machine.speculations.drop, speculation))
        self._holds.release(session, Hold.SPECULATION)
