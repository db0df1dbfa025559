"""The slow log: the last commands that ran longer than a threshold.

Guarantees: bounded by ``slowlog_max_len`` entries of at most 32 arguments of at most 128 bytes; no password is
    kept.
Leaves to the caller: measuring the time a command ran (not the time it waited for the disk), in microseconds.
Reference: Redis `slowlog.c`.
"""

from __future__ import annotations

import time
from collections import deque
from itertools import islice
from typing import Final, NamedTuple

from kvservice.observability.shown_commands import SLOW_LOG_ARGUMENTS, redacted
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args
from kvservice.settings.config import Config

ARGUMENTS_MAX: Final = SLOW_LOG_ARGUMENTS
ARGUMENT_BYTES_MAX: Final = 128


class SlowCommand(NamedTuple):
    """One entry."""

    number: int
    unix_s: int
    microseconds: int
    args: Args
    address: str
    name: bytes


class SlowLog:
    """The entries, newest first."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._entries: deque[SlowCommand] = deque()
        self._next_number = 0

    def __len__(self) -> int:
        return len(self._entries)

    def note(self, args: Args, microseconds: int, session: Session | None) -> None:
        """Record a command that ran for ``slowlog_log_slower_than`` or more, unless the node itself issued it."""
        threshold_us = self._config.slowlog_log_slower_than
        if threshold_us < 0 or microseconds < threshold_us:
            return
        if session is not None and (session.skips_slow_log or not session.address):
            return
        address, name = (session.address, session.name) if session is not None else ("", b"")
        entry = SlowCommand(self._next_number, int(time.time()), microseconds, trimmed(redacted(args)), address, name)
        self._next_number += 1
        self._entries.appendleft(entry)
        while len(self._entries) > self._config.slowlog_max_len:
            self._entries.pop()

    def newest(self, count: int) -> list[SlowCommand]:
        """Return up to ``count`` entries, newest first; all for -1."""
        return list(self._entries) if count < 0 else list(islice(self._entries, count))

    def clear(self) -> None:
        """Delete all entries. As in Redis, the ids keep counting."""
        self._entries.clear()


def trimmed(args: Args) -> Args:
    """Truncate a command's arguments for an entry, noting how much was left out."""
    kept = args if len(args) <= ARGUMENTS_MAX else args[: ARGUMENTS_MAX - 1]
    cut = [
        arg
        if len(arg) <= ARGUMENT_BYTES_MAX
        else b"%b... (%d more bytes)" % (arg[:ARGUMENT_BYTES_MAX], len(arg) - ARGUMENT_BYTES_MAX)
        for arg in kept
    ]
    if len(kept) < len(args):
        cut.append(b"... (%d more arguments)" % (len(args) - len(kept)))
    return cut
