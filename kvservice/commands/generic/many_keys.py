"""EXISTS and TOUCH of very many keys, in steps. MGET builds on this (commands/strings/strings).

Guarantees: the reply shows the keys as they were when the read began.
Leaves to the caller: calling ``save_before`` for each key that is about to change (dispatch/slicing/long_reads).
"""

from __future__ import annotations

from collections.abc import Sequence

from kvservice.keyspace.key_table import NO_TIME
from kvservice.keyspace.paged_string import PagedString
from kvservice.keyspace.values import Value
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.structures.untracked import untracked


def _frozen(value: Value | None) -> Value | None:
    """Return a value, or a copy if it is a string that can change in place."""
    return value.copy() if isinstance(value, (bytearray, PagedString)) else value


class ManyKeys:
    """Counts how many of a command's keys exist."""

    def __init__(self, ctx: Context, args: Args) -> None:
        self._ctx, self._args = ctx, args
        ctx.db.require_logged_expiries()
        self._table = ctx.db.table
        self._is_expired = ctx.clock.copy().is_expired
        self._kept: dict[bytes, Value | None] = untracked({})
        """What the keys that have changed since held when the read began."""
        self._next = 1
        self._live = 0
        self.used: Sequence[bytes] = ()

    def save_before(self, slot: int, key: bytes) -> None:
        """Keep the value of a key that is about to change."""
        if key not in self._kept:
            self._kept[key] = _frozen(self._live_value(key))

    def _live_value(self, key: bytes) -> Value | None:
        expiry_ms = self._table.time_of(key)
        return None if expiry_ms != NO_TIME and self._is_expired(expiry_ms) else self._table.get(key)

    def step(self, budget_keys: int) -> bool:
        """Look up the next keys."""
        self.used = keys = self._args[self._next : self._next + budget_keys]
        self._next += len(keys)
        kept = self._kept
        found = [kept[key] if key in kept else self._live_value(key) for key in keys]
        missing = [key for key, value in zip(keys, found, strict=True) if value is None]
        for key in missing:
            self._ctx.missed(key)
        self._ctx.hits += len(found) - len(missing)
        self.take(found)
        return self._next >= len(self._args)

    def take(self, found: list[Value | None]) -> None:
        """Add the values of the next keys to the result."""
        self._live += len(found) - found.count(None)

    def reply(self) -> Reply:
        """Return the count."""
        return self._live
