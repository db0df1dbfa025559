"""Decides on the leader whether an EXEC's watched keys are unchanged, just before the EXEC is proposed.

A watch sees only applied entries (dispatch/clients/watch). So the EXECs wait until the whole log is applied, and those
that pass become the very next entry, with the time of the check as its timestamp. An EXEC whose keys an earlier one of
that entry may change waits for the next check. One that fails gets the null array, and is not logged.

Guarantees: only the payload and ``Batch.checked`` have an EXEC without its watch. The calls keep it, so a call that is
retried is checked again, and one that reaches the log in any other way aborts. The oldest EXEC is always decided.
Leaves to the caller: that the session has no other pending call; proposing nothing else while ``has_calls``, and the
batch right after ``fill`` (dispatch/router).
Reference: docs/internals/features.md, "Watches".
"""

from __future__ import annotations

from collections.abc import Callable
from operator import itemgetter
from time import perf_counter_ns
from typing import Final, cast

from msgspec import Struct

from kvservice.commands.internal.transactions import Whole, commands_in, without_watch
from kvservice.dispatch.batch import Batch, Call
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.reads.unapplied_keys import UnappliedKeys
from kvservice.dispatch.status import Timers
from kvservice.keyspace.database import TimestampNeeded
from kvservice.protocol.reply import NULL_ARRAY

POLL_SECONDS: Final = 0.001
"""How often to look whether the log is applied, because nobody reports entries such as a membership change."""
BYTES_MAX: Final = 256 * 1024
"""Beyond this much payload, which takes a few milliseconds to check, further EXECs wait for the next entry."""
_KEY_OF: Final = itemgetter(1)


def checked(call: Call) -> Call:
    """Return a call that ends with an EXEC as it runs once that has passed the check."""
    commands = [*call.commands[:-1], without_watch(call.commands[-1])]
    return Call(call.session, call.db, call.specs, commands, call.arrived_ns, call.spec)


class Waiting(Struct, frozen=True):
    """A call that waits for its check."""

    call: Call
    watch: bytes
    checked: Call
    payload: bytes
    """What runs, and what is logged, if it passes."""


class WatchedExecs:
    """The calls that end with an EXEC which writes and has a watch on this leader. Admission has answered the rest."""

    def __init__(self, runner: Runner, timers: Timers, schedule: Callable[[], None]) -> None:
        self._runner = runner
        self._machine = runner.machine
        self._watches = runner.machine.leader_watches
        self._with_woken = UnappliedKeys(runner.machine).with_woken
        self._timers = timers
        self._schedule = schedule
        self._is_polling = False
        self.waiting: list[Waiting] = []
        """Oldest first."""
        self.size_bytes = 0
        """The length of their payloads."""

    def add(self, call: Call) -> None:
        """Take a pending call. Hot path."""
        passed = checked(call)
        payload = cast("Whole", passed.commands[-1]).encoded()
        self.waiting.append(Waiting(call, call.commands[-1][1], passed, payload))
        self.size_bytes += len(payload)
        self._schedule()

    def abort_if_broken(self, call: Call) -> bool:
        """Answer a pending call now if no further entry can save its watch; return whether that is so."""
        is_broken = not self._watches.may_be_intact(call.commands[-1][1])
        if is_broken:
            self._abort(call)
        return is_broken

    def take_waiting(self) -> list[Call]:
        """Return all calls, undecided."""
        waiting, self.waiting, self.size_bytes = self.waiting, [], 0
        return [each.call for each in waiting]

    def poll_later(self) -> None:
        """Have the router look again soon."""
        if not self._is_polling:
            self._is_polling = True
            self._timers.after(POLL_SECONDS, self._poll)

    def _poll(self) -> None:
        self._is_polling = False
        if self.waiting:
            self._schedule()

    def fill(self, batch: Batch, stamp_ms: int) -> list[Call]:
        """Put the EXECs that pass into an empty batch; return those that fail, for ``abort``. Hot path."""
        waiting, self.waiting = self.waiting, []
        self._machine.begin_read(stamp_ms)
        passed = batch.checked = []
        failed: list[Call] = []
        ended: list[bytes] = []
        changed: set[bytes] = set()
        is_full = False
        for each in waiting:
            call, watch, payload = each.call, each.watch, each.payload
            is_full = is_full or (batch.payload_bytes > 0 and batch.payload_bytes + len(payload) > BYTES_MAX)
            if not (is_full or self._is_intact(watch)):
                failed.append(call)
            elif is_full or (changed and not changed.isdisjoint(map(_KEY_OF, self._watches.places_of(watch)))):
                self.waiting.append(each)
                continue
            else:
                ended.append(watch)
                batch.append(call, payload)
                passed.append(each.checked)
                is_full = each is waiting[-1] or not self._note_changes(changed, call)
            self.size_bytes -= len(payload)
        self._watches.forget(ended)
        return failed

    def _is_intact(self, name: bytes) -> bool:
        try:
            return self._watches.is_intact(name, self._machine.databases)
        except TimestampNeeded:
            # A key or field expires by the time of the entry.
            return False

    def _note_changes(self, changed: set[bytes], call: Call) -> bool:
        """Add the keys that an EXEC may change, also through blocked clients; return False if that may be any key."""
        own = self._machine.table.changed_keys(commands_in(call.commands[-1]))
        keys = None if own is None else self._with_woken(set(own))
        changed.update(keys or ())
        return keys is not None

    def abort(self, calls: list[Call]) -> None:
        """Answer the calls that ``fill`` has returned."""
        for call in calls:
            self._abort(call)
        if calls:
            self._runner.answered()

    def _abort(self, call: Call) -> None:
        self._watches.forget((call.commands[-1][1],))
        self._runner.stats.ran(call.specs[-1], 1, 0, (perf_counter_ns() - call.arrived_ns) // 1000)
        self._runner.answer(call, call.with_refusals([NULL_ARRAY]))
