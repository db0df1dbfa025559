"""Compare-and-set: the conditions IFEQ, IFNE, IFDEQ and IFDNE, and the commands DELEX, DELIFEQ and DIGEST.

A digest is the 64-bit XXH3 hash of a string, in hexadecimal. It lets a client compare a long value without sending it.
Reference: the Redis command pages of SET, DELEX and DIGEST; the Valkey command page of DELIFEQ.
"""

from __future__ import annotations

from typing import Final

from xxhash import xxh3_64, xxh3_64_hexdigest

from kvservice.commands.base.arguments import COMPARISONS
from kvservice.commands.base.collections import dropped
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.lookup import current_string, expect_bytes, raw_of, read_string
from kvservice.errors import RequestError, WrongType
from kvservice.keyspace.paged_string import PagedString
from kvservice.keyspace.pausing import paced
from kvservice.keyspace.values import StringValue
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context

DIGEST_LENGTH: Final = 16
_OF_STRING: Final = "O(N) where N is the length of the string"

command = CommandGroup("string")


def holds(comparison: bytes, operand: bytes, value: StringValue | None) -> bool:
    """Return whether one of ``COMPARISONS`` holds. A missing key differs from everything. Raise RequestError."""
    if value is None:
        is_equal = False
    elif comparison in (b"IFEQ", b"IFNE"):
        is_equal = raw_of(value)[: len(operand) + 1] == operand
    elif len(operand) != DIGEST_LENGTH:
        raise RequestError(f"must be exactly {DIGEST_LENGTH} hexadecimal characters")
    else:
        is_equal = _digest_of(value) == operand.lower()
    return is_equal == (comparison in (b"IFEQ", b"IFDEQ"))


def _digest_of(value: StringValue) -> bytes:
    text = raw_of(value)
    if not isinstance(text, PagedString):
        return xxh3_64_hexdigest(text).encode()
    state = xxh3_64()
    for piece in paced(text.pieces()):
        state.update(piece)
    return state.hexdigest().encode()


@command("digest key:0", "readonly fast", keys="RO access", since="8.4.0", complexity=_OF_STRING)
def digest(ctx: Context, args: Args) -> Reply:
    """Returns the XXH3 hash of a string."""
    value = read_string(ctx, args[1])
    expect_bytes(ctx, len(raw_of(value)))
    return None if value is None else _digest_of(value)


def _delex_key_access(args: Args) -> str:
    return "RM delete" if COMPARISONS.isdisjoint(map(bytes.upper, args[2:])) else "RW delete"


@command(
    "delex key:0 [condition<IFEQ=ifeq-value | IFNE=ifne-value | IFDEQ=ifdeq-digest:integer | "
    "IFDNE=ifdne-digest:integer>]", "write fast", keys="RW delete variable_flags", since="8.4.0",
    keeps_values=True,
    key_access_of=_delex_key_access,
)  # fmt: skip
def delex(ctx: Context, args: Args) -> Reply:
    """Removes a key, optionally only if its value or digest matches."""
    key = args[1]
    if len(args) == 2:
        if (listener := ctx.db.blocked_clients) is not None and key in listener.popped_keys:
            # Like DEL, it covers the elements of a key that a blocked client has emptied.
            listener.deleted(ctx.db.index, key)
        return _delete_if(ctx, key, ctx.db.get(key) is not None)
    if len(args) != 4:
        raise RequestError("wrong number of arguments for 'delex' command")
    try:
        value = read_string(ctx, key)
    except WrongType:
        raise RequestError("Key should be of string type if conditions are specified") from None
    if value is None:
        return 0
    comparison = args[2].upper()
    if comparison not in COMPARISONS:
        raise RequestError("Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")
    return _delete_if(ctx, key, holds(comparison, args[3], value))


@command("delifeq key:0 value", "write fast", keys="RM delete", since="9.0.0", keeps_values=True)
def delifeq(ctx: Context, args: Args) -> Reply:
    """Removes a key if it holds a given string."""
    return _delete_if(ctx, args[1], holds(b"IFEQ", args[2], current_string(ctx, args[1])))


def _delete_if(ctx: Context, key: bytes, is_wanted: bool) -> int:
    if is_wanted:
        dropped(ctx, key)
    return int(is_wanted)
