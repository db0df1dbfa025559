"""Runs a ``CommandBatch``: short commands of many clients, collected by the compiled front end (gateway/front).

Guarantees: a batch has the same effect as its commands run one after the other. A command that turns out not to fit the
fast path runs in its place through ``Machine.call``, and so do the later commands of that client.
Leaves to the caller: when a batch runs.
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter_ns
from typing import Final, cast

from kvservice.commands.internal.transactions import EXEC, Whole
from kvservice.dispatch.admission.plain_commands import why_not_batched
from kvservice.dispatch.admission.rules import ANSWERED, answered
from kvservice.dispatch.batch import CommandBatch
from kvservice.dispatch.execution.command_meter import CommandMeter
from kvservice.dispatch.execution.unfolding import unfolded
from kvservice.dispatch.slicing.long_entries import LongEntries
from kvservice.dispatch.slicing.long_replies import encode_ahead
from kvservice.dispatch.slicing.turn_budget import TurnBudget
from kvservice.keyspace.pausing import pause
from kvservice.observability.stats import Stats
from kvservice.protocol.encoding import decode_commands
from kvservice.protocol.long_reply import LongReply, Unrolled
from kvservice.protocol.reply import Encoded, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.call_modes import SLICED, TOP_LEVEL
from kvservice.state_machine.machine import Machine

NAMES: Final = (b"PING", b"MULTI", b"EXEC")
"""The commands that compiled code runs without calling their Python function."""


class CommandBatchRunner:
    """Runs the command batches of one node."""

    def __init__(
        self,
        machine: Machine,
        stats: Stats,
        wall_clock_ms: Callable[[], int],
        meter: CommandMeter,
        long_entries: LongEntries,
        turn: TurnBudget,
        deliver: Callable[[Session, int, list[CommandSpec], list[Args], list[Reply]], None],
    ) -> None:
        self.read_again: Callable[[Session, bytes], None] = _unexpected
        """Takes reads, in RESP, that the fast path has left, for example because they need a newer log timestamp."""
        self._machine = machine
        self._stats = stats
        self._wall_clock_ms = wall_clock_ms
        self._meter = meter
        self._long_entries = long_entries
        self._turn = turn
        self._deliver = deliver
        by_name = machine.table.by_name
        self.specs = [by_name[name] for name in NAMES if name in by_name]
        """The commands that the front end may batch or answer; those of ``NAMES`` come first."""
        others = [spec for spec in machine.table.with_subcommands() if spec not in self.specs]
        self.specs += [spec for spec in others if why_not_batched(spec) is None]

    def apply(self, batch: CommandBatch) -> None:
        """Run a batch of the entry that is being applied. Hot path."""
        machine = self._machine
        stamp_ms = machine.clock.stamp_ms
        while True:
            started_ns = perf_counter_ns()
            until_ns = started_ns + self._turn.budget_ns
            self._long_entries.is_in_batch = True
            # The entry's time also serves as that of the keys' use, which saves reading the clock.
            rest, counted = batch.run(machine.databases, stamp_ms, until_ns)
            self._long_entries.is_in_batch = False
            self.count(batch.counts, started_ns, batch.arrived_ns)
            if rest:
                self._run_rest(batch, rest, counted)
            if batch.answers:
                machine.digests.answered(batch.answers)
            if counted:
                _end_for(counted)
            if batch.has_run:
                return
            pause()

    def _run_rest(self, batch: CommandBatch, rest: list[tuple[Session, bytes]], counted: list[Session]) -> None:
        # The commands of any of these clients may pause, and what the others send meanwhile must wait too.
        for session, _text in rest:
            session.add_pending()
            counted.append(session)
        for session, text in rest:
            self._run_in_python(session, text, batch)

    def _run_in_python(self, session: Session, text: bytes, batch: CommandBatch) -> None:
        """Run, count and answer the commands, given in RESP, that the fast path has left."""
        machine = self._machine
        machine.replies.renew(batch.writes > 0)
        commands: list[Args] = [*decode_commands(text)]
        replies: list[Reply] = []

        def run(spec: CommandSpec, args: Args) -> list[Reply]:
            pause()
            timing = (session, batch.arrived_ns, perf_counter_ns())
            mode = TOP_LEVEL if spec.start is None else SLICED
            return machine.call(machine.select(session.db), spec, [args], mode, self._meter, timing)

        begun_specs: list[CommandSpec] = []
        begun: list[Args] = []
        if batch.begun_reply:
            count = [args[0].upper() for args in commands].index(b"EXEC")
            whole = Whole(EXEC.writing, b"", commands[:count])
            replies = [Encoded(batch.begun_reply)]
            begun_specs, begun = [ANSWERED, machine.table.spec_for(whole)], [answered(replies[0]), whole]
            replies.append(_without_header(run(begun_specs[1], whole)[0]))
            del commands[: count + 1]
        specs, commands = unfolded(machine.table, commands)
        for spec, args in zip(specs, commands, strict=True):
            replies += run(spec, args)
        if self._long_entries.is_long:
            encode_ahead(session, replies)
        self._deliver(session, session.db, begun_specs + specs, begun + commands, replies)

    def read(self, batch: CommandBatch) -> None:
        """Run a batch of reads after its ReadIndex round. Hot path."""
        clock = self._machine.clock
        started_ns = perf_counter_ns()
        wall_clock_ms = self._wall_clock_ms()
        clock.now_ms = now_ms = wall_clock_ms if wall_clock_ms > clock.stamp_ms else clock.stamp_ms
        until_ns = self._turn.until_ns or started_ns + self._turn.budget_ns
        rest, counted = batch.run(self._machine.databases, now_ms, until_ns)
        self.count(batch.counts, started_ns, batch.arrived_ns)
        if counted:
            _end_for(counted)
        for session, text in rest:
            self.read_again(session, text)

    def count(self, counts: list[tuple[int, int]], started_ns: int, arrived_ns: int) -> None:
        """Count commands that have just run together, given as (position in ``specs``, count). Hot path."""
        now_ns = perf_counter_ns()
        spent_ns = now_ns - started_ns
        latency_us = (now_ns - arrived_ns) // 1000
        if self._machine.failures:
            self._meter.count_failures()
        together = 0
        for _number, count in counts:
            together += count
        for number, count in counts:
            self._stats.ran(self.specs[number], count, spent_ns * count // together, latency_us)


def _without_header(reply: Reply) -> Reply:
    """Return the remaining elements of an EXEC's reply, whose header and first elements compiled code has encoded."""
    if type(reply) is not LongReply:
        return Unrolled(cast("list[Reply]", reply))
    reply.kind = Unrolled
    return reply


def _end_for(counted: list[Session]) -> None:
    """End a batch for the clients that counted it as pending. They have their replies already."""
    for session in counted:
        session.remove_pending()
        session.advance()


def _unexpected(_session: Session, _text: bytes) -> None:
    raise AssertionError("the compiled Redis server is not running")
