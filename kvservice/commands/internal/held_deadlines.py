"""Held expiry times, of keys and of hash fields, which keep imported data from expiring while commands are replayed.

A replayed command must find the keys and fields that it found in Redis, even if they have expired since. So the import
moves every time far into the future, and moves it back at the end (commands/internal/importing). RENAME, COPY,
snapshots and failovers carry a held time like any other, so no other command has to know about imports.

From feature level 5 on, the import keeps the real times, and its record stops expiry (state_machine/tables/imports).
"""

from __future__ import annotations

from typing import Final

from kvservice.structures import ExpiringHash

HOLD_MS: Final = 223_000_000_000_000
"""Moves a key's expiry time into the years 9036 to 9353. Protobuf timestamps end with the year 9999."""
FIELD_HOLD_MS: Final = 60_300_000_000_000
"""Moves a field's deadline into the years 3880 to 4197. HPEXPIREAT accepts none after the year 4199."""
HELD_SPAN_MS: Final = 10_000_000_000_000
"""A time after this, in the year 2286, is not held."""


def held(expiry_ms: int) -> int:
    """Return the expiry time that a key has while commands are replayed."""
    return HOLD_MS + max(0, expiry_ms) if expiry_ms < HELD_SPAN_MS else expiry_ms


def released(expiry_ms: int) -> int:
    """Return the real expiry time for one that may be held."""
    return expiry_ms - HOLD_MS if 0 <= expiry_ms - HOLD_MS < HELD_SPAN_MS else expiry_ms


def held_field(deadline_ms: int) -> int:
    """Return the deadline that a field has while commands are replayed."""
    return FIELD_HOLD_MS + max(1, deadline_ms) if deadline_ms < HELD_SPAN_MS else _unlike_held(deadline_ms)


def _unlike_held(deadline_ms: int) -> int:
    """Postpone a real deadline that looks like a held one, because releasing it would expire the field early."""
    return deadline_ms if deadline_ms <= FIELD_HOLD_MS else max(deadline_ms, FIELD_HOLD_MS + HELD_SPAN_MS)


def with_held_fields(fields: list[tuple[bytes, bytes, int]], count: int) -> list[tuple[bytes, bytes, int]]:
    """Return the items of an expiring hash so that the first ``count`` have held deadlines, and no other has."""
    return [
        (name, value, deadline_ms and (held_field if at < count else _unlike_held)(deadline_ms))
        for at, (name, value, deadline_ms) in enumerate(fields)
    ]


def hold_fields(value: ExpiringHash) -> None:
    """Hold every deadline of a hash that is not stored."""
    for name, deadline_ms in value.deadlines.range(0, len(value)):
        value.set_deadline(name, held_field(int(deadline_ms)))


def held_ranks(value: ExpiringHash) -> range:
    """Return the ranks of the held deadlines of a hash."""
    return range(value.count_due(FIELD_HOLD_MS), value.count_due(FIELD_HOLD_MS + HELD_SPAN_MS - 1))


def release_fields(value: ExpiringHash, ranks: range) -> None:
    """Give the fields at some of ``held_ranks`` their real deadlines, which may have passed."""
    for name, deadline_ms in value.deadlines.range(ranks.start, len(ranks)):
        value.set_deadline(name, int(deadline_ms) - FIELD_HOLD_MS)
