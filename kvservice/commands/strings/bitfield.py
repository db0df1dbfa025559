"""BITFIELD: a string as an array of integers of any width, signed up to 64 bits, unsigned up to 63.

Guarantees: all operations are read and checked before the first one changes anything.
Reference: the Redis command pages of BITFIELD and BITFIELD_RO.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from kvservice.commands.base.arguments import BAD_BIT_OFFSET, SYNTAX_ERROR, bit_offset, integer
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.growth import extending
from kvservice.commands.base.lookup import Text, current_string, raw_of, read_string, writable_bits
from kvservice.commands.strings.bits_compiled import Operations
from kvservice.errors import RequestError
from kvservice.keyspace.events import FEED_ONLY, STRING
from kvservice.keyspace.paged_string import PAGED_FROM, RawString
from kvservice.keyspace.values import INT64_MAX, compact
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context

COMPILED_ARGUMENTS_MIN: Final = 16
"""With fewer arguments the compiled loop is no faster."""
BAD_TYPE: Final = "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
UINT64_MAX: Final = (1 << 64) - 1
ARGUMENTS: Final = {b"GET": 2, b"SET": 3, b"INCRBY": 3, b"OVERFLOW": 1}
"""The number of arguments that each operation needs."""
_COST: Final = "O(N) where N is the number of integers named"

command = CommandGroup("bitmap")


class Width(NamedTuple):
    """An integer type such as ``i16`` or ``u8``."""

    signed: bool
    bits: int

    @property
    def lowest(self) -> int:
        """The smallest number of this type."""
        return -(1 << (self.bits - 1)) if self.signed else 0

    @property
    def highest(self) -> int:
        """The largest number of this type."""
        return (1 << (self.bits - 1 if self.signed else self.bits)) - 1

    def wrapped(self, number: int) -> int:
        """Return the lowest bits of ``number``, read as this type."""
        number &= (1 << self.bits) - 1
        return number - (1 << self.bits) if number > self.highest else number


class Operation(NamedTuple):
    """One GET, SET or INCRBY."""

    word: bytes
    width: Width
    offset: int
    operand: int
    overflow: bytes
    """WRAP, SAT or FAIL."""


def width_of(text: bytes) -> Width:
    """Return the type that ``text`` names. Raise RequestError."""
    sign, bits = text[:1], compact(text[1:])
    if sign not in (b"i", b"u") or type(bits) is not int or not 1 <= bits <= (64 if sign == b"i" else 63):
        raise RequestError(BAD_TYPE)
    return Width(sign == b"i", bits)


def operations_of(args: Args, position: int = 2) -> list[Operation]:
    """Parse the operations from a position on. Raise RequestError."""
    operations: list[Operation] = []
    overflow = b"WRAP"
    while position < len(args):
        word = args[position].upper()
        if word not in ARGUMENTS or position + ARGUMENTS[word] >= len(args):
            raise RequestError(SYNTAX_ERROR)
        if word == b"OVERFLOW":
            overflow = args[position + 1].upper()
            if overflow not in (b"WRAP", b"SAT", b"FAIL"):
                raise RequestError("Invalid OVERFLOW type specified")
        else:
            width = width_of(args[position + 1])
            offset = bit_offset(args[position + 2], width.bits)
            operand = 0 if word == b"GET" else integer(args[position + 3])
            operations.append(Operation(word, width, offset, operand, overflow))
        position += 1 + ARGUMENTS[word]
    return operations


def field_at(raw: Text, offset: int, width: Width) -> int:
    """Return the integer that starts at bit ``offset``; bits after the end are 0."""
    first, stop = offset >> 3, (offset + width.bits + 7) >> 3
    covered = int.from_bytes(raw[first:stop].ljust(stop - first, b"\x00"), "big")
    return width.wrapped(covered >> (stop * 8 - offset - width.bits))


def set_field(buffer: RawString, offset: int, width: Width, number: int) -> None:
    """Overwrite the integer that starts at bit ``offset`` and lies within the buffer."""
    first, stop = offset >> 3, (offset + width.bits + 7) >> 3
    shift = stop * 8 - offset - width.bits
    mask = ((1 << width.bits) - 1) << shift
    covered = int.from_bytes(buffer[first:stop], "big")
    buffer[first:stop] = (covered & ~mask | (number << shift) & mask).to_bytes(stop - first, "big")


def fitted(number: int, operation: Operation) -> int | None:
    """Apply the operation's overflow rule to a number; None means that it must not be stored."""
    width = operation.width
    if width.lowest <= number <= width.highest:
        return number
    if operation.overflow == b"WRAP":
        return width.wrapped(number)
    if operation.overflow == b"FAIL":
        return None
    return width.highest if number > width.highest else width.lowest


def set_operand(operation: Operation) -> int:
    """Return the number that a SET asks for, as Redis's 64-bit arithmetic sees it.

    It takes the operand of an unsigned SET for unsigned, so that -1 is too large and not too small. The distance from a
    signed operand to the highest number may not fit in 64 bits; then it is too large as well.
    """
    number, width = operation.operand, operation.width
    if not width.signed:
        return number & UINT64_MAX
    return number + UINT64_MAX + 1 if width.bits < 64 and width.highest - number > INT64_MAX else number


def change(buffer: RawString, operation: Operation) -> tuple[int | None, bool]:
    """Run a GET, SET or INCRBY; return its reply, and whether the integer has changed."""
    old = field_at(buffer, operation.offset, operation.width)
    if operation.word == b"GET":
        return old, False
    wanted = old + operation.operand if operation.word == b"INCRBY" else set_operand(operation)
    new = fitted(wanted, operation)
    if new is None:
        return None, False
    set_field(buffer, operation.offset, operation.width, new)
    return new if operation.word == b"INCRBY" else old, new != old


def read_only(ctx: Context, key: bytes, operations: list[Operation]) -> Reply:
    """Run operations that are all GET."""
    raw = raw_of(read_string(ctx, key))
    return [field_at(raw, operation.offset, operation.width) for operation in operations]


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
    compiled = compiled_of(args)
    if compiled is not None:
        return (compiled.bits_min + 7) >> 3
    ends = [operation.offset + operation.width.bits for operation in operations_of(args) if operation.word != b"GET"]
    return (max(ends, default=0) + 7) >> 3


@command(
    "bitfield key:0 [operation<GET=encoding_offset(encoding offset:integer) | write([OVERFLOW=wrap_sat_fail<WRAP | "
    "SAT | FAIL>] write_operation<SET=encoding_offset_value(encoding offset:integer value:integer) | "
    "INCRBY=encoding_offset_increment(encoding offset:integer increment:integer)>)>+]", "write denyoom",
    keys="RW access update variable_flags", since="3.2.0", complexity=_COST, check_growth=check_bitfield,
    sizes_after=extending(length_written), key_access_of=_key_access,
)  # fmt: skip
def bitfield(ctx: Context, args: Args) -> Reply:
    """Reads and changes integers within a string."""
    key = args[1]
    compiled = compiled_of(args)
    if compiled is not None:
        return run_compiled(ctx, key, compiled)
    operations = operations_of(args)
    ends = [operation.offset + operation.width.bits for operation in operations if operation.word != b"GET"]
    if not ends:
        return read_only(ctx, key, operations)
    value, changes, bytes_min = current_string(ctx, key), 0, (max(ends) + 7) >> 3
    is_longer = bytes_min > len(raw_of(value))
    buffer = writable_bits(ctx, key, value, bytes_min)
    replies: list[Reply] = []
    for operation in operations:
        reply, is_new = change(buffer, operation)
        # As in Redis, every stored integer counts as a change if the string grew.
        changes += is_new or (is_longer and reply is not None and operation.word != b"GET")
        replies.append(reply)
    _changed(ctx, key, changes, is_longer)
    return replies


def _changed(ctx: Context, key: bytes, changes: int, is_longer: bool) -> None:
    """Count the changed integers and send the notification. Redis sends none if the string only grew."""
    if changes:
        ctx.db.count_changes(changes)
        ctx.db.signal_modified(key)
    if ctx.on_event is not None and (changes or is_longer):
        ctx.on_event(STRING if changes else FEED_ONLY, b"setbit", key)


def compiled_of(args: Args) -> Operations | None:
    """Return the operations for the compiled loop, or None where Python runs them. Raise RequestError."""
    if len(args) < COMPILED_ARGUMENTS_MIN:
        return None
    operations = Operations(list(args))
    if operations.wrong_at:
        operations_of(args, operations.wrong_at)
        return None
    return operations


def run_compiled(ctx: Context, key: bytes, operations: Operations) -> Reply:
    """Do what ``bitfield`` does."""
    bytes_min = (operations.bits_min + 7) >> 3
    value = current_string(ctx, key) if bytes_min else read_string(ctx, key)
    if max(bytes_min, len(raw_of(value))) >= PAGED_FROM:
        ctx.expect(operations.count)
    if not bytes_min:
        return operations.run(raw_of(value), False)[0]
    is_longer = bytes_min > len(raw_of(value))
    replies, stored = operations.run(writable_bits(ctx, key, value, bytes_min), is_longer)
    _changed(ctx, key, stored, is_longer)
    return replies


@command(
    "bitfield_ro key:0 [GET=encoding_offset(encoding offset:integer)++]", "readonly fast", keys="RO access",
    since="6.0.0", complexity=_COST,
)  # fmt: skip
def bitfield_ro(ctx: Context, args: Args) -> Reply:
    """Reads integers within a string."""
    compiled = compiled_of(args)
    if compiled is not None and not compiled.bits_min:
        return run_compiled(ctx, args[1], compiled)
    operations = operations_of(args)
    if any(operation.word != b"GET" for operation in operations):
        raise RequestError("BITFIELD_RO only supports the GET subcommand")
    return read_only(ctx, args[1], operations)
