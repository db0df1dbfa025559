"""The HyperLogLog commands: estimate the number of distinct elements, in 12 KiB at most.

PFCOUNT is a read and changes nothing. Redis caches the estimate in the string, so after a PFCOUNT the string differs
from that of Redis in those eight bytes, until the next PFADD that changes it. An estimate that Redis has cached, as in
an imported key, is used. Others are kept outside the state (``estimates``).

Guarantees: errors are raised before anything has changed.
Reference: the Redis command pages of the HyperLogLog group. ``registers`` describes the format.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.lookup import current_string, raw_of, read_string
from kvservice.commands.hyperloglog.estimates import Estimates
from kvservice.commands.hyperloglog.registers import (
    DENSE,
    EMPTY,
    ENCODING_AT,
    HEAD_BYTES,
    OUT_OF_DATE,
    OUT_OF_DATE_AT,
    REGISTERS,
    SPARSE,
    ZEROS,
    Text,
    runs_of,
)
from kvservice.commands.hyperloglog.registers_compiled import (
    estimate_of,
    is_valid,
    registers_of,
    united,
    with_elements,
    with_registers,
)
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
_ESTIMATES: Final = Estimates()

command = CommandGroup("hyperloglog")


def _checked(value: StringValue) -> Text:
    """Return a string if its header and length are those of a HyperLogLog. Raise WrongType."""
    if type(value) is bytearray and is_valid(value):
        return value
    text = raw_of(value)
    if isinstance(text, PagedString):
        # A dense head is never valid for so long a string, and then the rest need not be copied.
        text = bytes(text) if is_valid(text[:HEAD_BYTES]) else b""
    if not is_valid(text):
        raise WrongType("Key is not a valid HyperLogLog string value.")
    return text


def _united(union: bytearray | None, text: Text) -> bytearray:
    """Raise a dense string's registers to those of another string; without one, copy that. Raise DamagedValue."""
    union = united(union, text)
    if union is None:
        raise DamagedValue
    return union


def _union(ctx: Context, keys: Args) -> tuple[bytearray, bool]:
    """Return the union of some keys as a dense string, and whether any of them has the dense encoding."""
    union, is_dense = None, False
    for key in keys:
        value = read_string(ctx, key)
        if value is None:
            continue
        text = _checked(value)
        is_dense |= text[ENCODING_AT] == DENSE
        union = _united(union, text)
    return union or _united(None, EMPTY), is_dense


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
    if not changes and value is not None:
        return 0
    _store(ctx, args[1], raised if type(raised) is bytearray else bytearray(raised), changes + (value is None))
    return 1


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
        estimate = _ESTIMATES.fetch(args[1], text)
    else:
        estimate = estimate_of(_union(ctx, args[1:])[0])
    if estimate is None:
        raise DamagedValue
    return estimate


@command(
    "pfmerge destkey:0 sourcekey:1+", "write denyoom", keys="RW access insert, RO access", since="2.8.9",
    arity=-2, complexity=_OF_KEYS, copies_to=0,
)  # fmt: skip
def pfmerge(ctx: Context, args: Args) -> Reply:
    """Merges HyperLogLogs into one."""
    key = args[1]
    merged, is_dense = _union(ctx, args[1:])
    value = current_string(ctx, key)
    text = EMPTY if value is None else _checked(value)
    if is_dense:
        merged[:HEAD_BYTES] = text[:HEAD_BYTES]
        merged[ENCODING_AT] = DENSE
    else:
        merged = with_registers(text, merged, ctx.thresholds.hll_sparse_max_bytes)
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
    dense = _united(None, text)
    if is_sparse:
        ctx.db.put(args[2], dense)
        if ctx.on_event is not None:
            ctx.on_event(FEED_ONLY, b"pfdebug", args[2])
    return list(registers_of(dense) or ()) if word == b"GETREG" else int(is_sparse)


def _shown(value: int, run: int) -> bytes:
    """Return a run as PFDEBUG DECODE writes it."""
    if value > 0:
        return b"v:%d,%d" % (value, run)
    return (b"z:%d" if value == ZEROS else b"Z:%d") % run


@command("pfselftest", "admin", since="2.8.9")
def pfselftest(ctx: Context, _args: Args) -> Reply:
    """Checks the estimates of HyperLogLogs.

    It also checks that both encodings keep the same registers.
    """
    texts: list[Text] = [EMPTY, _united(None, EMPTY)]
    for count in TESTED_COUNTS:
        elements = [b"%d" % number for number in range(count)]
        texts = [with_elements(text, elements, 0, ctx.thresholds.hll_sparse_max_bytes)[0] for text in texts]
        one, other = map(estimate_of, texts)
        if one is None or one != other or registers_of(texts[0]) != registers_of(texts[1]):
            raise RequestError("TESTFAILED dense/sparse disagree")
        if abs(one - count) > max(1, 6 * STANDARD_ERROR * count):
            raise RequestError(f"TESTFAILED Too big error. card:{count} abserr:{abs(one - count)}")
    return OK
