"""Runs groups: the plain commands that the gateway's front gathered of many callers (dispatch/batch, gateway/front).

Guarantees: a group does what its commands would do one after the other. What turns out not to be plain is done in its
place by the commands' own functions, and so are the caller's commands behind it.
Leaves to the caller: when a group runs, and letting the callers go on that are returned.
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter_ns
from typing import Final

from kvservice.dispatch.batch import CommandBatch
from kvservice.dispatch.slicing.long_entries import LongEntries
from kvservice.dispatch.slicing.long_replies import LongReplies, encode_ahead
from kvservice.observability.stats import Stats
from kvservice.protocol.encoding import decode_commands
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.machine import Machine

NAMES: Final = (b"GET", b"SET", b"MGET", b"PING")
"""What runs without a call of the command's own function."""
NAME_BYTES_MAX: Final = 16


class CommandBatchRunner:
    """The groups of one node."""

    def __init__(
        self,
        machine: Machine,
        stats: Stats,
        wall_clock_ms: Callable[[], int],
        count_failures: Callable[[], None],
        long_replies: LongReplies,
        long_entries: LongEntries,
    ) -> None:
        self.read_again: Callable[[Session, bytes], None] = _unexpected
        """Takes reads, in RESP, that have to wait for an entry that moves time."""
        self._machine = machine
        self._stats = stats
        self._wall_clock_ms = wall_clock_ms
        self._count_failures = count_failures
        self._long_replies = long_replies
        self._long_entries = long_entries
        by_name = machine.table.by_name
        self.specs = [by_name[name] for name in NAMES if name in by_name]
        """What the front may gather, or answer; those of ``NAMES`` come first."""
        self.specs += [spec for spec in machine.table.specs if _may_be_gathered(spec) and spec not in self.specs]

    def apply(self, group: CommandBatch) -> list[Session]:
        """Run a group of the entry that is being applied; return the callers that were held and may go on. Hot."""
        machine = self._machine
        stamp_ms = machine.clock.stamp_ms
        released: list[Session] = []
        while not group.has_run:
            started_ns = perf_counter_ns()
            self._long_entries.is_in_group = True
            rest, counted = group.run(machine.databases[0], stamp_ms, stamp_ms, self._wall_clock_ms())
            self._long_entries.is_in_group = False
            for session, text in rest:
                # The commands may pause, and what their caller sends meanwhile has to stay behind them.
                session.pending += 1
                counted.append(session)
                commands: list[Args] = list(decode_commands(text))
                specs = [machine.table.by_name[args[0].upper()] for args in commands]
                machine.replies.renew()
                replies = self._long_replies.execute_mixed(session, specs, commands)
                if self._long_entries.is_long:
                    encode_ahead(session, replies)
                session.deliver(replies)
            if group.answers:
                machine.digests.answered(group.answers)
            self._count_group(group, started_ns)
            released += self._settle(counted)
        return released

    def read(self, group: CommandBatch) -> list[Session]:
        """Run a group of reads whose round has ended; return the callers that were held and may go on. Hot."""
        clock = self._machine.clock
        started_ns = perf_counter_ns()
        clock.now_ms = now_ms = max(self._wall_clock_ms(), clock.stamp_ms)
        rest, counted = group.run(self._machine.databases[0], now_ms, clock.stamp_ms, now_ms)
        self._count_group(group, started_ns)
        released = self._settle(counted)
        for session, text in rest:
            self.read_again(session, text)
        return released

    def _settle(self, counted: list[Session]) -> list[Session]:
        """Let callers who counted a group as pending know of its end; return those who may go on."""
        released: list[Session] = []
        for session in counted:
            session.pending -= 1
            session.deliver([])
            if session.held and not session.pending:
                released.append(session)
        return released

    def _count_group(self, group: CommandBatch, started_ns: int) -> None:
        now_ns = perf_counter_ns()
        latency_us = (now_ns - group.arrived_ns) // 1000
        self.count(group.counts, now_ns - started_ns, latency_us)

    def count(self, counts: list[tuple[int, int]], spent_ns: int, latency_us: int) -> None:
        """Count commands that ran together, by the numbers of their rows; hot."""
        if self._machine.failures:
            self._count_failures()
        together = sum([count for _number, count in counts])
        for number, count in counts:
            self._stats.ran(self.specs[number], count, spent_ns * count // together, latency_us)


def _may_be_gathered(spec: CommandSpec) -> bool:
    """Tell whether a command is short, says its keys by position, and needs no look before it runs."""
    if spec.always_batched:
        # XREADGROUP: without BLOCK, which the front checks, it is short. The reply of XREAD may be too large.
        return True
    keys = spec.keys
    is_keyed = keys.first == 1 and keys.last in (1, -1) and spec.find_keys is None
    return is_keyed and spec.takes_fast_path and spec.needs_leader and len(spec.name) <= NAME_BYTES_MAX


def _unexpected(_session: Session, _text: bytes) -> None:
    """Stand in for a front that is not there."""
    raise AssertionError("there is no front")
