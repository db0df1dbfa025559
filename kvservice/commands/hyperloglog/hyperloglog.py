"""The HyperLogLog commands: estimate the number of distinct elements, in 12 KiB at most.

PFCOUNT is a read and changes nothing. Redis caches the estimate in the string, so after a PFCOUNT the string differs
from that of Redis in those eight bytes, until the next PFADD that changes it. An estimate that Redis has cached, as in
an imported key, is used.

Guarantees: errors are raised before anything has changed.
Reference: the Redis command pages of the HyperLogLog group. ``registers`` describes the format.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.lookup import current_string, raw_of, read_string
from kvservice.commands.hyperloglog.registers import (
    DENSE,
    DENSE_BYTES,
    EMPTY,
    ENCODING_AT,
    HEAD_BYTES,
    MAGIC,
    NO_REGISTERS,
    OUT_OF_DATE,
    OUT_OF_DATE_AT,
    REGISTERS,
    SPARSE,
    ZEROS,
    Text,
    dense,
    estimated,
    runs_of,
)
from kvservice.commands.hyperloglog.registers_compiled import histogram, united, with_elements, with_registers
from kvservice.errors import DamagedValue, RequestError, WrongType
from kvservice.keyspace.events import FEED_ONLY, STRING
from kvservice.keyspace.paged_string import PAGED_FROM, PagedString, raw_string
from kvservice.keyspace.values import StringValue
from kvservice.protocol.reply import OK, Reply, Status
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context

ESTIMATE: Final = slice(8, HEAD_BYTES)
TESTED_COUNTS: Final = (10, 100, 1_000, 10_000)
STANDARD_ERROR: Final = 1.04 / REGISTERS**0.5
_OF_KEYS: Final = "O(N) where N is the number of keys named"

command = CommandGroup("hyperloglog")


def _checked(value: StringValue) -> Text:
    """Return a string if its header and length are those of a HyperLogLog. Raise WrongType."""
    text = raw_of(value)
    if len(text) >= HEAD_BYTES and text[: len(MAGIC)] == MAGIC:
        encoding = text[ENCODING_AT]
        if encoding == SPARSE or (encoding == DENSE and len(text) == DENSE_BYTES):
            return bytes(text) if isinstance(text, PagedString) else text
    raise WrongType("Key is not a valid HyperLogLog string value.")


def _registers_of(text: Text, others: bytes = NO_REGISTERS) -> bytes:
    """Return the registers of a HyperLogLog, merged with ``others`` by maximum. Raise DamagedValue."""
    registers = united(others, text)
    if registers is None:
        raise DamagedValue
    return registers


def _union(ctx: Context, keys: Args) -> tuple[bytes, bool]:
    """Return the merged registers of some keys, and whether any of them has the dense encoding."""
    registers, is_dense = NO_REGISTERS, False
    for key in keys:
        value = read_string(ctx, key)
        if value is None:
            continue
        text = _checked(value)
        is_dense |= text[ENCODING_AT] == DENSE
        registers = _registers_of(text, registers)
    return registers, is_dense


def _store(ctx: Context, key: bytes, text: bytearray, changes: int) -> None:
    """Store a HyperLogLog whose registers have changed; the key keeps its TTL."""
    text[OUT_OF_DATE_AT] |= OUT_OF_DATE
    # Only a forged one can be that long.
    ctx.db.put(key, text if len(text) < PAGED_FROM else raw_string(text), changes)
    if ctx.on_event is not None:
        ctx.on_event(STRING, b"pfadd", key)


@command(
    "pfadd key:0 [element+]", "write denyoom fast", keys="RW insert", since="2.8.9",
    complexity="O(N) where N is the number of elements",
)  # fmt: skip
def pfadd(ctx: Context, args: Args) -> Reply:
    """Adds elements to a HyperLogLog."""
    value = current_string(ctx, args[1])
    text = EMPTY if value is None else _checked(value)
    raised, changes = with_elements(text, args, 2, ctx.thresholds.hll_sparse_max_bytes)
    if changes < 0:
        raise DamagedValue
    changes += value is None
    if changes:
        _store(ctx, args[1], raised, changes)
    return 1 if changes else 0


@command("pfcount key:0+", "readonly", keys="RO access", since="2.8.9", complexity=_OF_KEYS)
def pfcount(ctx: Context, args: Args) -> Reply:
    """Estimates how many different elements were added."""
    if len(args) == 2:
        value = read_string(ctx, args[1])
        if value is None:
            return 0
        text = _checked(value)
        if not text[OUT_OF_DATE_AT] & OUT_OF_DATE:
            return int.from_bytes(text[ESTIMATE], "little")
        registers = _registers_of(text)
    else:
        registers, _ = _union(ctx, args[1:])
    return estimated(histogram(registers))


@command(
    "pfmerge destkey:0 sourcekey:1+", "write denyoom", keys="RW access insert, RO access", since="2.8.9",
    arity=-2, complexity=_OF_KEYS, copies_to=0,
)  # fmt: skip
def pfmerge(ctx: Context, args: Args) -> Reply:
    """Merges HyperLogLogs into one."""
    key = args[1]
    registers, is_dense = _union(ctx, args[1:])
    value = current_string(ctx, key)
    text = EMPTY if value is None else _checked(value)
    if is_dense:
        merged = dense(text, registers)
    else:
        merged = with_registers(text, registers, ctx.thresholds.hll_sparse_max_bytes)
    _store(ctx, key, merged, 1)
    return OK


@command(
    "pfdebug subcommand key:0", "write denyoom admin", keys="RW access", since="2.8.9",
    complexity="O(N) where N is the number of registers",
)  # fmt: skip
def pfdebug(ctx: Context, args: Args) -> Reply:
    """Shows the internals of a HyperLogLog."""
    value = current_string(ctx, args[2])
    if value is None:
        raise RequestError("The specified key does not exist")
    text = _checked(value)
    word = args[1].upper()
    if word not in (b"GETREG", b"DECODE", b"ENCODING", b"TODENSE"):
        raise RequestError(f"Unknown PFDEBUG subcommand '{args[1].decode('utf-8', 'surrogateescape')}'")
    is_sparse = text[ENCODING_AT] == SPARSE
    if word == b"ENCODING":
        return Status(b"sparse" if is_sparse else b"dense")
    if word == b"DECODE":
        if not is_sparse:
            raise RequestError("HLL encoding is not sparse")
        return b" ".join([_shown(value, run) for value, run in runs_of(text)])
    registers = _registers_of(text)
    if is_sparse:
        ctx.db.put(args[2], dense(text, registers))
        if ctx.on_event is not None:
            ctx.on_event(FEED_ONLY, b"pfdebug", args[2])
    return list(registers) if word == b"GETREG" else int(is_sparse)


def _shown(value: int, run: int) -> bytes:
    """Return a run as PFDEBUG DECODE writes it."""
    if value > 0:
        return b"v:%d,%d" % (value, run)
    return (b"z:%d" if value == ZEROS else b"Z:%d") % run


@command("pfselftest", "admin", since="2.8.9")
def pfselftest(ctx: Context, _args: Args) -> Reply:
    """Checks the estimates of HyperLogLogs.

    It also checks that registers keep the values written to them.
    """
    registers = bytes([at * 37 % 64 for at in range(REGISTERS)])
    if _registers_of(dense(EMPTY, registers)) != registers:
        raise RequestError("TESTFAILED the dense encoding does not keep its registers")
    texts: list[Text] = [EMPTY, dense(EMPTY, NO_REGISTERS)]
    for count in TESTED_COUNTS:
        elements = [b"%d" % number for number in range(count)]
        texts = [with_elements(text, elements, 0, ctx.thresholds.hll_sparse_max_bytes)[0] for text in texts]
        one, other = [estimated(histogram(_registers_of(text))) for text in texts]
        if one != other:
            raise RequestError("TESTFAILED dense/sparse disagree")
        if abs(one - count) > max(1, 6 * STANDARD_ERROR * count):
            raise RequestError(f"TESTFAILED Too big error. card:{count} abserr:{abs(one - count)}")
    return OK
