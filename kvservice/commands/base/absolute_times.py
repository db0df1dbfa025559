"""Refuses an absolute time that is in the future by the clocks, but in the past by a log's time that is far ahead.

Such a command would answer OK and delete its key. Every argument of the type ``unix-time``, and every time inside a
serialized value, passes through here before the command changes anything.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvservice.errors import LogTimeAhead
from kvservice.observability.time_spans import span_text
from kvservice.state_machine.tables.clocks import ClockTable
from kvservice.structures import ExpiringHash

if TYPE_CHECKING:
    from kvservice.state_machine.context import Context


def check_time(ctx: Context, time_ms: int) -> None:
    """Raise LogTimeAhead if a time lies between the clocks and the log's time."""
    if time_ms <= ctx.clock.now_ms and time_ms > ctx.clock.now_ms - (ahead_ms := _ahead_ms(ctx)):
        raise _refusal(ahead_ms)


def check_deadlines(ctx: Context, value: object) -> None:
    """Do the same for the deadlines of the fields of a value that a client has sent."""
    if type(value) is ExpiringHash and (ahead_ms := _ahead_ms(ctx)):
        now_ms = ctx.clock.now_ms
        if value.count_due(now_ms) > value.count_due(now_ms - ahead_ms):
            raise _refusal(ahead_ms)


def check_import(ctx: Context) -> None:
    """Raise LogTimeAhead while any time may lie there. An import would otherwise fail halfway."""
    if ahead_ms := _ahead_ms(ctx):
        raise _refusal(ahead_ms)


def _ahead_ms(ctx: Context) -> int:
    return ctx.tables.of(ClockTable).ahead_ms(ctx.clock.now_ms)


def _refusal(ahead_ms: int) -> LogTimeAhead:
    return LogTimeAhead(
        f"the cluster's time is {span_text(ahead_ms / 1000)} ahead of its clocks, so a time in between would count as "
        "past. If the clocks are right, run `redan ctl set-time-back`; otherwise correct them"
    )
