"""Records commands in the statistics, the slow log and the latency monitor.

Guarantees: commands that were timed together each count with an equal share of the time.
Leaves to the caller: the slow log for node commands, whose reply may come later (node/commands/timing).
"""

from __future__ import annotations

from time import perf_counter_ns
from typing import Final

from kvservice.dispatch.admission.rules import ANSWERED
from kvservice.dispatch.internal_client import InternalSession
from kvservice.observability.shown_commands import as_one_command
from kvservice.observability.stats import Stats
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.call_modes import Specs, Timing
from kvservice.state_machine.machine import Machine

ONE_BY_ONE_BELOW_US: Final = 1000
"""Below this slow log threshold every command is timed alone. Otherwise quick commands are timed together."""
NEVER_US: Final = 1 << 50
"""Compiled code keeps this time in nanoseconds, in 64 bits."""


class CommandMeter:
    """The ``Meter`` that ``Machine.call`` reports to."""

    def __init__(self, machine: Machine, stats: Stats) -> None:
        self._machine = machine
        self._stats = stats
        self.failed = stats.failed
        self.set_thresholds(10_000, 0)

    def set_thresholds(self, slow_us: int, latency_ms: int) -> None:
        """Set the thresholds of the slow log (negative: off) and of the latency monitor (0: off)."""
        self._slow_us = slow_us if slow_us >= 0 else NEVER_US
        self.logs_all = slow_us == 0
        self.times_each = self._slow_us < ONE_BY_ONE_BELOW_US
        self.watched_ns = min(self._slow_us, latency_ms * 1000 or NEVER_US, NEVER_US) * 1000

    def record(self, specs: Specs, commands: list[Args], count: int, timing: Timing) -> None:
        """Record that the first ``count`` of the commands have just run. Hot path."""
        session, arrived_ns, started_ns = timing
        ended_ns = perf_counter_ns()
        spent_ns = ended_ns - started_ns
        latency_us = (ended_ns - arrived_ns) // 1000
        session.work_ns += spent_ns
        if isinstance(specs, list):
            first = specs[0]
            share_ns = spent_ns // len(commands)
            for spec in specs[:count]:
                self._stats.ran(spec, 1, share_ns, latency_us)
        else:
            first = specs
            # ANSWERED stands for a command that was refused, and counted, at admission.
            if first is not ANSWERED:
                self._stats.ran(first, count, spent_ns, latency_us)
                if not first.is_data:
                    return
        machine = self._machine
        # While an entry is paused, ``called`` and ``failures`` have what belongs to that entry.
        if machine.called and not machine.is_paused:
            self._stats.ran_inside(machine.called, spent_ns, latency_us)
        if spent_ns >= self.watched_ns:
            self.note_slow(first, commands[0], spent_ns // len(commands) // 1000, session)
        if machine.failures and not machine.is_paused:
            self.count_failures()

    def note_slow(self, spec: CommandSpec, args: Args, microseconds: int, session: Session) -> None:
        """Add a command to the slow log and the latency monitor, if it reached their thresholds."""
        if spec is ANSWERED:
            return
        if spec.is_script and spec.take_apart is not None and spec.inside is None:
            # The script or transaction inside this wrapper has been timed by itself.
            return
        if isinstance(session, InternalSession) and session.logged_as is not None:
            # At a threshold of 0, the command is logged when it is answered (dispatch/clients/blocked).
            if not self.logs_all:
                client, command = session.logged_as
                self.log(command, microseconds, client)
        elif microseconds >= self._slow_us:
            self.log(args, microseconds, session)
        self._stats.latency.note("fast-command" if "fast" in spec.flags else "command", microseconds / 1000)

    def log(self, args: Args, microseconds: int, session: Session) -> None:
        """Add a command to the slow log as its client sent it, if it reached the threshold."""
        self._stats.slowlog.note(as_one_command(self._machine.table, args), microseconds, session.author_of(args))

    def count_failures(self) -> None:
        """Move the failures that the machine has collected into the statistics."""
        for spec, error in self._machine.failures:
            self._stats.failed(spec, error)
        self._machine.failures.clear()
