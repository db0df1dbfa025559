"""Idempotent XADD: XCFGSET, XIDMPRECORD, and the idempotent id that IDMPAUTO derives from an entry.

An XADD with IDMP or IDMPAUTO that repeats a producer's idempotent id adds nothing, and returns the first entry's id.
The ids are part of the stream (structures/idempotence), so a retry works on any node and after any failover.

Guarantees: errors are raised before anything has changed. Ids expire by the log's time.
Reference: the Redis command pages of XADD, XCFGSET and XIDMPRECORD.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import xxhash

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer
from kvservice.commands.base.collections import found, opened
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.streams.consumers import noted
from kvservice.commands.streams.ids import id_of
from kvservice.errors import RequestError
from kvservice.keyspace.pausing import each
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.structures import Stream
from kvservice.structures.idempotence import DURATIONS_S, SIZES, Idempotence

NO_KEY: Final = "no such key"
DURATION, SIZE = b"IDMP-DURATION", b"IDMP-MAXSIZE"
SETTINGS: Final = {DURATION: (DURATIONS_S, "seconds"), SIZE: (SIZES, "entries")}
_HALF: Final = (1 << 64) - 1

command = CommandGroup("stream")


def content_id(texts: Sequence[bytes]) -> bytes:
    """Return the idempotent id of IDMPAUTO, which does not depend on the order of the fields.

    It equals the one of Redis, so a producer can repeat on Redan what it sent before its stream was imported.
    """
    low = high = mixed = 0
    for at in each(range(0, len(texts), 2)):
        field = texts[at]
        pair = xxhash.xxh3_128_intdigest(b"".join((field, len(field).to_bytes(8, "little"), texts[at + 1])))
        low, high, mixed = low + pair, high + (pair >> 64), mixed ^ pair
    halves = (low ^ _rotated(mixed >> 64), high ^ _rotated(mixed & _HALF))
    return b"".join([(half & _HALF).to_bytes(8, "little") for half in halves])


def _rotated(half: int) -> int:
    return half << 1 | half >> 63


def _idempotence_of(ctx: Context, stream: Stream) -> Idempotence:
    """Return the idempotent ids of a stream. If it has none yet, return new ones with the cluster's settings."""
    if stream.idempotence is not None:
        return stream.idempotence
    return Idempotence(ctx.thresholds.stream_idmp_duration, ctx.thresholds.stream_idmp_maxsize)


def record(ctx: Context, stream: Stream, producer: bytes, idempotent_id: bytes, entry_id: int) -> None:
    """Remember which entry has an idempotent id."""
    stream.idempotence = _idempotence_of(ctx, stream)
    stream.idempotence.record(producer, idempotent_id, entry_id, ctx.clock.now_ms)


def _stream_at(ctx: Context, key: bytes) -> Stream:
    """Return the stream at a key, to be changed. Raise RequestError if there is none."""
    if found(ctx, key, Stream) is None:
        raise RequestError(NO_KEY)
    return opened(ctx, key, Stream)


@command(
    "xcfgset key:0 [IDMP-DURATION=idmp-duration:integer] [IDMP-MAXSIZE=idmp-maxsize:integer]", "write fast",
    keys="RW update", since="8.6.0",
)  # fmt: skip
def xcfgset(ctx: Context, args: Args) -> Reply:
    """Sets how long a stream remembers idempotent IDs, and how many for each producer.

    A change of either makes it forget those that it has.
    """
    stream = _stream_at(ctx, args[1])
    wanted = _settings_of(args)
    old = _idempotence_of(ctx, stream)
    new = Idempotence(wanted.get(DURATION, old.duration_s), wanted.get(SIZE, old.ids_max), old.added, old.duplicates)
    cost, is_changed = stream.cost, new.head != old.head
    stream.idempotence = new if is_changed else old
    noted(ctx, stream, cost, int(is_changed))
    return OK


def _settings_of(args: Args) -> dict[bytes, int]:
    wanted: dict[bytes, int] = {}
    for at in range(2, len(args), 2):
        word = args[at].upper()
        if word not in SETTINGS or at + 1 == len(args):
            raise RequestError(SYNTAX_ERROR)
        if word in wanted:
            raise RequestError(f"{word.decode()} specified multiple times")
        wanted[word] = integer(args[at + 1])
        valid, unit = SETTINGS[word]
        if wanted[word] not in valid:
            raise RequestError(f"{word.decode()} must be between {valid[0]} and {valid[-1]} {unit}")
    if not wanted:
        raise RequestError("At least one parameter must be specified")
    return wanted


@command("xidmprecord key:0 pid iid stream-id", "write denyoom fast", keys="RW update", since="8.6.2")
def xidmprecord(ctx: Context, args: Args) -> Reply:
    """Gives an existing entry an idempotent ID. Redis writes it into append-only files."""
    key, producer, idempotent_id, entry_id = args[1], args[2], args[3], id_of(args[4])
    if not producer or not idempotent_id:
        raise RequestError(f"{'idempotent' if producer else 'producer'} ID must be non-empty")
    stream = _stream_at(ctx, key)
    if entry_id not in stream.entries:
        raise RequestError("No such message in stream")
    known = _idempotence_of(ctx, stream).entry_of(producer, idempotent_id, ctx.clock.now_ms)
    if known is None:
        cost = stream.cost
        record(ctx, stream, producer, idempotent_id, entry_id)
        noted(ctx, stream, cost)
    elif known != entry_id:
        raise RequestError("IID already exists for this producer with a different stream ID")
    return OK
