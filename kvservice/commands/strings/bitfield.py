"""BITFIELD: a string as an array of integers of any width, signed up to 64 bits, unsigned up to 63.

Guarantees: all operations are read and checked before the first one changes anything.
Reference: the Redis command pages of BITFIELD and BITFIELD_RO.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.commands.base.arguments import BAD_BIT_OFFSET
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.growth import extending
from kvservice.commands.base.lookup import current_string, raw_of, read_string, writable_bits
from kvservice.commands.strings.bits_compiled import Operations
from kvservice.errors import RequestError
from kvservice.keyspace.events import FEED_ONLY, STRING
from kvservice.keyspace.paged_string import PAGED_FROM
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context

_COST: Final = "O(N) where N is the number of integers named"

command = CommandGroup("bitmap")


def check_bitfield(args: Args, _length_of: Callable[[bytes], int], bytes_max: int) -> None:
    """Raise RequestError if BITFIELD would make a string too long, or has invalid arguments."""
    if length_written(args) > bytes_max:
        raise RequestError(BAD_BIT_OFFSET)


def _key_access(args: Args) -> str:
    """BITFIELD counts as a read only if it consists of complete GET and OVERFLOW operations."""
    at = 2
    while at < len(args) and (word := args[at].upper()) in (b"GET", b"OVERFLOW"):
        at += 3 if word == b"GET" else 2
    return "RO access" if at == len(args) else "RW access update"


def length_written(args: Args) -> int:
    """Return the number of bytes up to the end of the last integer that BITFIELD writes. Raise RequestError."""
    return Operations(args).bytes_min


@command(
    "bitfield key:0 [operation<GET=encoding_offset(encoding offset:integer) | write([OVERFLOW=wrap_sat_fail<WRAP | "
    "SAT | FAIL>] write_operation<SET=encoding_offset_value(encoding offset:integer value:integer) | "
    "INCRBY=encoding_offset_increment(encoding offset:integer increment:integer)>)>+]", "write denyoom",
    keys="RW access update variable_flags", since="3.2.0", complexity=_COST, check_growth=check_bitfield,
    sizes_after=extending(length_written), key_access_of=_key_access,
)  # fmt: skip
def bitfield(ctx: Context, args: Args) -> Reply:
    """Reads and changes integers within a string."""
    key, operations = args[1], Operations(args)
    bytes_min = operations.bytes_min
    if not bytes_min:
        return _read(ctx, key, operations)
    value = current_string(ctx, key)
    length = len(raw_of(value))
    if length >= PAGED_FROM or bytes_min >= PAGED_FROM:
        ctx.expect(operations.count)
    replies, changes = operations.run(writable_bits(ctx, key, value, bytes_min), bytes_min > length)
    if changes:
        ctx.db.count_changes(changes)
        ctx.db.signal_modified(key)
    if ctx.on_event is not None and (changes or bytes_min > length):
        # Redis sends no notification if the string only grew.
        ctx.on_event(STRING if changes else FEED_ONLY, b"setbit", key)
    return replies


def _read(ctx: Context, key: bytes, operations: Operations) -> Reply:
    """Run operations that are all GET."""
    raw = raw_of(read_string(ctx, key))
    if len(raw) >= PAGED_FROM:
        ctx.expect(operations.count)
    return operations.run(raw, False)[0]


@command(
    "bitfield_ro key:0 [GET=encoding_offset(encoding offset:integer)++]", "readonly fast", keys="RO access",
    since="6.0.0", complexity=_COST,
)  # fmt: skip
def bitfield_ro(ctx: Context, args: Args) -> Reply:
    """Reads integers within a string."""
    operations = Operations(args)
    if operations.bytes_min:
        raise RequestError("BITFIELD_RO only supports the GET subcommand")
    return _read(ctx, args[1], operations)
