"""Looks up string values for commands, and changes them in place.

Guarantees: a key of another type raises WrongType before anything changes. Every change of size is accounted for.
Leaves to the caller: overwriting, but never resizing, the buffer that ``writable`` returns.
"""

from __future__ import annotations

from typing import cast

from kvservice.errors import WrongType
from kvservice.keyspace.database import Database
from kvservice.keyspace.sparse_string import SparseString
from kvservice.keyspace.values import STRING_TYPES, StringValue, Value, cost_of, text_of
from kvservice.state_machine.context import Context
from replication.feature_level import LEVEL_3


def read_string(ctx: Context, key: bytes) -> StringValue | None:
    """Return the string at ``key`` or None, and count the hit or miss. Raise WrongType."""
    value = ctx.db.get(key)
    if value is None:
        ctx.missed(key)
        return None
    ctx.hits += 1
    if type(value) not in STRING_TYPES:
        raise WrongType
    return cast("StringValue | None", value)


def current_string(ctx: Context, key: bytes) -> StringValue | None:
    """Return the string at ``key`` or None for a command that is about to change it. Raise WrongType."""
    value = ctx.db.get(key)
    if value is not None and type(value) not in STRING_TYPES:
        raise WrongType
    return cast("StringValue | None", value)


def raw_of(value: Value | None) -> bytes | bytearray:
    """Return the bytes of a string without copying them; a missing key counts as empty. Other types stay as is."""
    if value is None:
        return b""
    if type(value) is SparseString:
        return bytes(value)
    return b"%d" % value if type(value) is int else value  # type: ignore[return-value]


class SharedTexts:
    """Builds the string replies of one command, copying a key only once even if the command names it many times."""

    def __init__(self) -> None:
        self._copies: dict[bytes, bytes] = {}

    def of(self, key: bytes, value: Value | None) -> bytes | None:
        """Return a key's value as GET replies with it; None if it is not a string."""
        if type(value) is bytearray or type(value) is SparseString:
            if key not in self._copies:
                self._copies[key] = bytes(value)
            return self._copies[key]
        return text_of(value) if value is not None and type(value) in STRING_TYPES else None


def writable(db: Database, key: bytes, value: StringValue | None, bytes_min: int, changes: int = 1) -> bytearray:
    """Return the string at ``key`` as a stored buffer of at least ``bytes_min`` bytes, padded with zero bytes.

    ``value`` is what the key holds now. The key keeps its expiry time, and the string's encoding becomes raw.
    """
    if type(value) is bytearray:
        value = cast(bytearray, db.changing(key, changes))
        missing = bytes_min - len(value)
        if missing > 0:
            before = cost_of(value)
            value.extend(bytes(missing))
            db.resized(before, cost_of(value))
        return value
    text = b"" if value is None else text_of(value)
    buffer = bytearray(max(bytes_min, len(text)))
    buffer[: len(text)] = text
    db.put(key, buffer, changes)
    return buffer


def writable_bits(ctx: Context, key: bytes, value: StringValue | None, bytes_min: int) -> bytearray:
    """Do what ``writable`` does for a command that may leave every bit as it is, which breaks no WATCH.

    No change is counted. A caller that changes a bit calls ``count_changes`` and ``signal_modified``.
    """
    db = ctx.db
    if value is None or bytes_min > len(raw_of(value)) or ctx.tables.level < LEVEL_3:
        return writable(db, key, value, bytes_min, changes=0)
    if db.notifications is not None:
        db.notifications.changing(db, key)
    if type(value) is bytearray:
        return cast(bytearray, db.opened(key))
    buffer = bytearray(text_of(value))
    db.exchange(key, buffer)
    db.resized(cost_of(value), cost_of(buffer))
    return buffer
