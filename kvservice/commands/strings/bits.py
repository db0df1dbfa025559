"""Bit commands: strings as arrays of bits, the first bit being the highest of the first byte.

Guarantees: the work on a long string is done by compiled code, not by a Python loop over its bits or bytes.
It pauses between pieces of the string.
Reference: the Redis command pages of the bitmap group. BITFIELD is in ``bitfield``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from kvservice.commands.base.arguments import BAD_BIT_OFFSET, SYNTAX_ERROR, bit_offset, integer
from kvservice.commands.base.collections import dropped
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.growth import extending
from kvservice.commands.base.lookup import Text, current_string, expect_bytes, raw_of, read_string, writable_bits
from kvservice.commands.strings.bits_compiled import combine_into, count_ones, find_bit
from kvservice.errors import RequestError
from kvservice.keyspace.events import STRING
from kvservice.keyspace.paged_string import PAGED_FROM, PagedString
from kvservice.keyspace.pausing import paced, pause
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, SizeOf
from kvservice.state_machine.behaviour_levels import BITOP_HAS_MORE_OPERATIONS
from kvservice.state_machine.context import Context

OPERATIONS: Final = (b"AND", b"OR", b"XOR")
OF_FIRST_AND_OTHERS: Final = (b"DIFF", b"DIFF1", b"ANDOR")
"""The operations that combine the first string with the OR of the others."""
NEWER_OPERATIONS: Final = (*OF_FIRST_AND_OTHERS, b"ONE")
COMBINED_BYTES_MAX: Final = 1024 * 1024 * 1024
"""The most that BITOP reads, counting each string as often as it is named: half a second on a busy machine."""
BAD_BIT: Final = "bit is not an integer or out of range"
PIECE_BYTES: Final = 64 * 1024
"""BITCOUNT, BITPOS and BITOP take this much at a time, which stays in the processor's cache."""
ONES: Final = b"\xff" * PIECE_BYTES
_OF_READ: Final = "O(N) where N is the number of bytes looked at"

command = CommandGroup("bitmap")


def check_setbit(args: Args, _length_of: Callable[[bytes], int], bytes_max: int) -> None:
    """Raise RequestError if SETBIT would make a string too long, or has invalid arguments."""
    if bit_offset(args[2]) >= bytes_max * 8:
        raise RequestError(BAD_BIT_OFFSET)


@command(
    "setbit key:0 offset:integer value:integer", "write denyoom", keys="RW access update", since="2.2.0",
    check_growth=check_setbit, sizes_after=extending(lambda args: bit_offset(args[2]) // 8 + 1),
)  # fmt: skip
def setbit(ctx: Context, args: Args) -> Reply:
    """Sets or clears one bit of a string."""
    offset = bit_offset(args[2])
    bit = integer(args[3], BAD_BIT)
    if bit not in (0, 1):
        raise RequestError(BAD_BIT)
    key = args[1]
    byte, mask = offset >> 3, 128 >> (offset & 7)
    value = current_string(ctx, key)
    is_longer = byte >= len(raw_of(value))
    buffer = writable_bits(ctx, key, value, byte + 1)
    old = buffer[byte]
    new = old | mask if bit else old & ~mask
    if new != old:
        buffer[byte] = new
    elif not is_longer:
        return bit
    ctx.db.count_changes(1)
    ctx.db.signal_modified(key)
    if ctx.on_event is not None:
        ctx.on_event(STRING, b"setbit", key)
    return 1 if old & mask else 0


@command("getbit key:0 offset:integer", "readonly fast", keys="RO access", since="2.2.0")
def getbit(ctx: Context, args: Args) -> Reply:
    """Returns one bit of a string."""
    offset = bit_offset(args[2])
    raw = raw_of(read_string(ctx, args[1]))
    byte = offset >> 3
    return raw[byte] >> (7 - (offset & 7)) & 1 if byte < len(raw) else 0


def bits_are_the_unit(word: bytes) -> bool:
    """Return True for BIT and False for BYTE. Raise RequestError for anything else."""
    unit = word.upper()
    if unit not in (b"BIT", b"BYTE"):
        raise RequestError(SYNTAX_ERROR)
    return unit == b"BIT"


def bit_range(first: int, last: int, size_bytes: int, by_bits: bool) -> tuple[int, int]:
    """Return the first bit and the bit after the last of a range whose negative ends count from the end of the string.

    The range is empty if the second is not after the first.
    """
    size = size_bytes * 8 if by_bits else size_bytes
    if first < 0:
        first = first + size if first > -size else 0
    if last < 0:
        last = last + size if last > -size else 0
    if last >= size:
        last = size - 1
    return (first, last + 1) if by_bits else (first * 8, (last + 1) * 8)


@command(
    "bitcount key:0 [index(start:integer end:integer [index_unit<BYTE | BIT>@7.0.0])]", "readonly", keys="RO access",
    since="2.6.0", complexity=_OF_READ,
)  # fmt: skip
def bitcount(ctx: Context, args: Args) -> Reply:
    """Counts the set bits of a string."""
    count = len(args)
    if count not in (2, 4, 5):
        raise RequestError(SYNTAX_ERROR)
    first, last, by_bits = 0, -1, False
    if count > 2:
        first, last = integer(args[2]), integer(args[3])
        by_bits = count == 5 and bits_are_the_unit(args[4])
    raw = raw_of(read_string(ctx, args[1]))
    if first < 0 and last < 0 and first > last:
        return 0
    start, stop = bit_range(first, last, len(raw), by_bits)
    if stop <= start:
        return 0
    first_byte, end = start >> 3, (stop + 7) >> 3
    if end - first_byte <= PIECE_BYTES:
        ones = count_ones(raw, first_byte, end)
    else:
        expect_bytes(ctx, end - first_byte)
        ones = 0
        for position in paced(range(first_byte, end, PIECE_BYTES)):
            ones += count_ones(raw, position, min(position + PIECE_BYTES, end))
    if by_bits:
        ones -= (raw[first_byte] >> 8 - (start & 7)).bit_count() + (raw[end - 1] & (1 << (-stop & 7)) - 1).bit_count()
    return ones


def first_bit(raw: Text, bit: int, start: int, stop: int) -> int:
    """Return the position of the first ``bit`` in the bits ``start`` to ``stop - 1``, or -1."""
    while True:
        end = min((start & ~7) + 8 * PIECE_BYTES, stop)
        position = find_bit(raw, bit, start, end)
        if position >= 0 or end == stop:
            return position
        start = end
        pause()


@command(
    "bitpos key:0 bit:integer [index(start:integer [end_index(end:integer [index_unit<BYTE | BIT>@7.0.0])])]",
    "readonly", keys="RO access", since="2.8.7", complexity=_OF_READ,
)  # fmt: skip
def bitpos(ctx: Context, args: Args) -> Reply:
    """Finds the first set or clear bit."""
    bit = integer(args[2])
    if bit not in (0, 1):
        raise RequestError("The bit argument must be 1 or 0.")
    count = len(args)
    if count > 6:
        raise RequestError(SYNTAX_ERROR)
    first = integer(args[3]) if count > 3 else 0
    by_bits = count == 6 and bits_are_the_unit(args[5])
    last = integer(args[4]) if count > 4 else -1
    value = read_string(ctx, args[1])
    if value is None:
        return -1 if bit else 0
    raw = raw_of(value)
    start, stop = bit_range(first, last, len(raw), by_bits)
    if stop <= start:
        return -1
    expect_bytes(ctx, (stop - start) >> 3)
    position = first_bit(raw, bit, start, stop)
    # A string without an explicit end is followed by zeros without end.
    return stop if position < 0 and not bit and count < 5 else position


def check_bitop(args: Args, length_of: Callable[[bytes], int], _bytes_max: int) -> None:
    """Raise RequestError if BITOP would read too much."""
    size = 0
    for key in args[3:]:
        size += length_of(key)
        if size > COMBINED_BYTES_MAX:
            raise RequestError(f"BITOP of strings of more than {COMBINED_BYTES_MAX} bytes together")


def _size_of_result(args: Args, size_of: SizeOf) -> dict[bytes, int]:
    return {args[2]: max(map(size_of.copied, set(args[3:])))}


@command(
    "bitop operation<AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE> destkey:0 key:1+", "write denyoom",
    keys="OW update, RO access", since="2.6.0",
    complexity="O(N) where N is the number of bytes of all strings", check_growth=check_bitop,
    sizes_after=_size_of_result,
)  # fmt: skip
def bitop(ctx: Context, args: Args) -> Reply:
    """Combines strings bit by bit.

    Shorter strings are padded with zero bytes. The reply is the length of the result.
    """
    operation = args[1].upper()
    is_newer = operation in NEWER_OPERATIONS and ctx.level >= BITOP_HAS_MORE_OPERATIONS
    if not is_newer and operation not in OPERATIONS and operation != b"NOT":
        raise RequestError(SYNTAX_ERROR)
    if operation in OF_FIRST_AND_OTHERS and len(args) < 5:
        raise RequestError(f"BITOP {operation.decode()} must be called with at least two source keys.")
    if operation == b"NOT" and len(args) != 4:
        raise RequestError("BITOP NOT must be called with a single source key.")
    sources = [raw_of(read_string(ctx, key)) for key in args[3:]]
    lengths = [*map(len, sources)]
    size = max(lengths)
    if size == 0:
        dropped(ctx, args[2])
        return 0
    expect_bytes(ctx, sum(lengths))
    # Redis gives the result the raw encoding at any length.
    if size <= PIECE_BYTES:
        ctx.db.set(args[2], combined(operation, sources, size))  # type: ignore[arg-type]  # none is paged
    else:
        pieces = _combined_pieces(operation, sources, size)
        ctx.db.set(args[2], PagedString.of(pieces) if size >= PAGED_FROM else bytearray().join(pieces))
    if ctx.on_event is not None:
        ctx.on_event(STRING, b"set", args[2])
    return size


def _combined_pieces(operation: bytes, sources: list[Text], size: int) -> Iterator[bytearray]:
    for position in paced(range(0, size, PIECE_BYTES)):
        # A short string costs only its own length, however long the others are. One empty string stands for all.
        longer = [source for source in sources[1:] if len(source) > position]
        sources = [sources[0], *longer] if len(longer) == len(sources) - 1 else [sources[0], *longer, b""]
        pieces = [source[position : position + PIECE_BYTES] for source in sources]
        yield combined(operation, pieces, min(PIECE_BYTES, size - position))


def combined(operation: bytes, sources: list[bytes | bytearray], size: int) -> bytearray:
    """Combine pieces of strings bit by bit. Shorter ones count as padded with zeros."""
    if operation in OF_FIRST_AND_OTHERS:
        first, others = sources[0], combined(b"OR", sources[1:], size)
        shared = combined(b"AND", [first, others], size)
        if operation == b"ANDOR":
            return shared
        return combined(b"XOR", [shared, first if operation == b"DIFF" else others], size)
    if operation == b"ONE":
        seen = repeated = 0
        for source in sorted(sources, key=len):
            number = int.from_bytes(source, "little")
            repeated |= seen & number
            seen |= number
        return bytearray((seen ^ repeated).to_bytes(size, "little"))
    if operation == b"NOT":
        operation, sources = b"XOR", [ONES[:size], sources[0]]
    result = bytearray(sources[0])
    if len(result) < size:
        result = result.ljust(size, b"\0")
    for source in sources[1:]:
        combine_into(result, source, OPERATIONS.index(operation))
    return result
