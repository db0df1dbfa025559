"""Makes applying an entry take virtual time, which depends on its commands and on the speed of the host.

The entry pauses for that time, as a long one does on a real node. Where the leader runs its clients' calls one by one,
each takes its own part, so that dispatch/limits/write_costs can tell them apart.

Guarantees: an entry without a cost does not pause. One with a ``costly_write`` takes only as long as it costs.
"""

from __future__ import annotations

import re
from typing import Any, Final

from kvservice.dispatch.batch import Call
from kvservice.dispatch.execution.runner import Runner
from kvservice.keyspace.pausing import pause
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.simulation.host import Host
from replication.core.messages import COMMANDS, Entry

_COST: Final = re.compile(rb"costs (\d+) us")


def costly_write(cost_us: int) -> Args:
    """Return a write that changes nothing, and takes this long on a host of ordinary speed."""
    return [b"UNLINK", b"costs %d us" % cost_us]


class SimulatedWork:
    """The work of one process."""

    def __init__(self, runner: Runner, host: Host[Any]) -> None:
        self.seconds = 0.0
        """The total so far."""
        self._runner, self._host = runner, host
        self._left_us = 0
        """Of the entry that is being applied."""
        runner.before_entry.append(self._entry_begins)
        self._run, runner._run = runner._run, self._run_slowly  # type: ignore[method-assign]
        machine = runner.machine
        self._end_entry, machine.end_entry = machine.end_entry, self._end_slowly  # type: ignore[method-assign]

    def _cost_us(self, payload: bytes) -> int:
        commands = payload.count(b"\r\n*") + bool(payload)
        return int(sum(map(int, _COST.findall(payload))) * self._host.slowness) + commands * self._host.command_us

    def _entry_begins(self, entry: Entry) -> None:
        self._left_us = self._cost_us(entry.payload) if entry.kind == COMMANDS else 0
        # A follower makes more of the other pauses than the leader, so they would make every follower a slow one.
        pause_us = 0 if _COST.search(entry.payload) else self._host.world.entry_pause_us
        self._runner.long_entries.pause_seconds = pause_us / 1_000_000

    def _run_slowly(self, call: Call) -> list[Reply]:
        if self._left_us and self._runner.machine.context.applying:
            self._spend(min(self._left_us, self._cost_us(encode_commands(call.writes()))))
        return self._run(call)

    def _end_slowly(self) -> None:
        self._spend(self._left_us)
        self._end_entry()

    def _spend(self, cost_us: int) -> None:
        if not cost_us:
            return
        entries = self._runner.long_entries
        usual_seconds, entries.pause_seconds = entries.pause_seconds, cost_us / 1_000_000
        self._runner.machine.slice_until_ns = 0
        pause()
        entries.pause_seconds = usual_seconds
        self._left_us -= cost_us
        self.seconds += cost_us / 1_000_000
