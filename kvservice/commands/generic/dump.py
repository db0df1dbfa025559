"""DUMP and RESTORE: one value as bytes that Redis reads and writes too.

Layout of a payload: a type byte, the value (rdb/strings, rdb/collections), RDB version (2 bytes),
CRC-64/Redis of all before it (8 bytes), both little endian. The version written is the oldest that has the type: for
most values 10, which Redis 7.0 and everything after it restores. A payload of any version is read if its type is known.
Below feature level 8 only those up to Redis 8.8 and of Valkey 9 are, and below level 3 those up to Redis 7.2. Documents
(rdb/documents) need level 6; below it, they fail as the values of other modules do.

Guarantees: RESTORE accepts or raises RequestError, whatever the payload; no length in it is trusted beyond what the
payload can hold.
Cost (one core, a million elements): DUMP takes 0.2 to 1.5 s in steps of a millisecond, and 10 to 100 ms at its end,
when the payload is put together. RESTORE pauses too, and takes for elements of some 14 bytes: 0.1 s of the processor
for a list, 0.3 s for a set, 0.4 s for a hash, 0.6 s for a sorted set. Most of that is spent in kvservice/structures.
Reference: redis/src/cluster.c, createDumpPayload; CRC-64/Redis.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Final, TypeGuard

import anycrc  # type: ignore[import-untyped]

from kvservice.commands.base.absolute_times import check_deadlines, check_time
from kvservice.commands.base.arguments import SYNTAX_ERROR, check_length, integer
from kvservice.commands.base.collections import dropped
from kvservice.commands.base.declare import OF_VALUE, CommandGroup
from kvservice.commands.base.growth import adding
from kvservice.commands.base.lookup import expect_bytes
from kvservice.commands.base.sliced_reads import LongRead, Steps, at_once, is_long, with_copy
from kvservice.documents import spelling
from kvservice.errors import BusyKey, RequestError
from kvservice.keyspace.access import LFU_START
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.keyspace.events import GENERIC
from kvservice.keyspace.paged_string import PIECE_BYTES, PagedString
from kvservice.keyspace.pausing import paced
from kvservice.keyspace.values import INT64_MAX, STRING_TYPES, Value, compact, cost_of, text_of
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import Args
from kvservice.rdb import hash_templates
from kvservice.rdb.collections import body_pieces, collection_of, hash_of_template, packed_body
from kvservice.rdb.documents import CBOR_GROWTH_MAX, document_pieces, is_document, read_document, text_bytes_max
from kvservice.rdb.file import VALUES
from kvservice.rdb.footprint import bytes_of_collection, bytes_of_template_hash
from kvservice.rdb.streams import TYPES as STREAMS
from kvservice.rdb.strings import LZF, BadPayload, byte_at, encoded_in_pieces, encoded_string, length_at, string_at
from kvservice.rdb.values import ARRAY, MODULE, READERS, STRING
from kvservice.rdb.versions import NEWER_TYPES, REDIS_7_2, REDIS_8_8, VALKEY_9, own_type, unknown_in, version_for
from kvservice.state_machine.behaviour_levels import (
    DOCUMENTS_ARE_READ,
    EVERY_RDB_VERSION_IS_READ,
    LONG_STRINGS_ARE_PAGED,
    RDB_OF_REDIS_8_IS_READ,
    RESTORE_TAKES_COLLECTIONS,
)
from kvservice.state_machine.context import Context
from kvservice.structures import COLLECTIONS, Document
from replication.feature_level import NEWEST_LEVEL, OLDEST_LEVEL

WHOLE_STRING_BYTES_MAX: Final = 32 * 1024 * 1024
"""A longer string is dumped and restored in pieces. What RESTORE does depends on this, so it must not change."""
FOOTER_BYTES: Final = 10
COPIES_OF_PAYLOAD: Final = 2
"""Its pieces are joined at the end."""
BAD_CHECKSUM: Final = "DUMP payload version or checksum are wrong"
BAD_FORMAT: Final = "Bad data format"
LACKING_TYPES: Final = {MODULE: "Redan has no modules", ARRAY: "Redan has no arrays"}

CRC_64: Final = anycrc.Model("CRC64-REDIS")
crc64: Final = CRC_64.calc

command = CommandGroup("generic")


def dumped(value: Value, limits: EncodingLimits) -> bytes:
    """Return the payload of a value."""
    body = packed_body(value) or _string_body(value)
    return at_once(dumping(value, limits)) if body is None else payload_of(body)


def dumping(value: Value, limits: EncodingLimits) -> Steps[bytes]:
    """Build the payload of a value in steps."""
    pieces: Iterator[bytes]
    if _is_in_pieces(value):
        read = value.pieces if isinstance(value, PagedString) else partial(_pieces_of, value)
        pieces = chain([STRING.to_bytes()], encoded_in_pieces(read, len(value)))
    elif (whole := _string_body(value)) is not None:
        return payload_of(whole)
    elif type(value) is Document:
        pieces = document_pieces(value)
    else:
        pieces = body_pieces(value, limits)  # type: ignore[arg-type]
    body, checksum = [], 0
    for piece in pieces:
        if piece:
            body.append(piece)
            checksum = crc64(piece, checksum)
        yield
    version = version_for(body[0][0]).to_bytes(2, "little")
    return b"".join((*body, version, crc64(version, checksum).to_bytes(8, "little")))


def _string_body(value: Value) -> bytes | None:
    """Return the body of a string that is compressed as a whole, as in Redis; None for any other value."""
    if type(value) not in STRING_TYPES or _is_in_pieces(value):
        return None
    return STRING.to_bytes() + encoded_string(text_of(value))


def _is_in_pieces(value: Value) -> TypeGuard[PagedString | bytes]:
    return isinstance(value, (PagedString, bytes)) and len(value) > WHOLE_STRING_BYTES_MAX


def _pieces_of(text: bytes) -> Iterator[bytes]:
    return (text[at : at + PIECE_BYTES] for at in range(0, len(text), PIECE_BYTES))


def payload_of(body: bytes, version: int | None = None) -> bytes:
    """Return ``body`` with a version, by default the oldest that has its type, and the checksum appended."""
    text = body + (version or version_for(body[0] if body else STRING)).to_bytes(2, "little")
    checksum: int = crc64(text)
    return text + checksum.to_bytes(8, "little")


def version_of(payload: bytes) -> int:
    """Return the RDB version in a payload's footer."""
    return int.from_bytes(payload[-FOOTER_BYTES:-8], "little")


def _level_of_version(version: int) -> int:
    if version <= REDIS_7_2:
        return OLDEST_LEVEL
    return RDB_OF_REDIS_8_IS_READ if version <= REDIS_8_8 or version == VALKEY_9 else EVERY_RDB_VERSION_IS_READ


def _is_intact(payload: bytes) -> bool:
    checksum = int.from_bytes(payload[-8:], "little")
    return len(payload) >= FOOTER_BYTES and int(crc64(memoryview(payload)[:-8])) == checksum


def body_of_payload(payload: bytes, level: int = NEWEST_LEVEL) -> bytes:
    """Return a payload without its footer. Raise RequestError if the version or the checksum is wrong."""
    if _level_of_version(version_of(payload)) > level or not _is_intact(payload):
        raise RequestError(BAD_CHECKSUM)
    return payload[:-FOOTER_BYTES]


def restored(payload: bytes, limits: EncodingLimits, level: int = NEWEST_LEVEL) -> Value:
    """Return the value of a payload, as a cluster of some feature level reads it. Raise RequestError."""
    body, version = body_of_payload(payload, level), version_of(payload)
    try:
        rdb_type = own_type(byte_at(body, 0), version)
        if rdb_type == STRING:
            text = string_at(body, 1)[0]
            if level < LONG_STRINGS_ARE_PAGED or len(text) <= WHOLE_STRING_BYTES_MAX:
                return compact(text)
            return PagedString.of(text[at : at + PIECE_BYTES] for at in paced(range(0, len(text), PIECE_BYTES)))
        if level >= DOCUMENTS_ARE_READ and is_document(body):
            return read_document(body)
        if rdb_type in LACKING_TYPES and version > REDIS_7_2:
            raise RequestError(f"{BAD_FORMAT}: {LACKING_TYPES[rdb_type]}")
        if rdb_type in hash_templates.IN_PAYLOADS:
            return hash_of_template(body, limits)
        if rdb_type not in VALUES and _level_of_version(version) == EVERY_RDB_VERSION_IS_READ:
            raise RequestError(f"{BAD_FORMAT}: {unknown_in(body[0], version)}")
        return collection_of(body if rdb_type == body[0] else bytes((rdb_type,)) + body[1:], limits, level)
    except BadPayload:
        raise RequestError(BAD_FORMAT) from None


def check_restored(args: Args, length_of: Callable[[bytes], int], bytes_max: int) -> None:
    """Raise RequestError if a compressed payload expands to a string of more than ``bytes_max``."""
    if spelling.DIFFERS and is_document(args[3]):
        raise RequestError(spelling.SpellingError.default_text)  # it would stop when it applies the entry
    check_length(_length_unpacked(args), 0, bytes_max)


def _length_unpacked(args: Args) -> int:
    """Return the uncompressed length of a compressed string, or 0 for any other payload."""
    payload = args[3]
    if payload[:2] == bytes((STRING, LZF)):
        # A damaged payload is refused later, by RESTORE itself.
        with suppress(BadPayload):
            _, position = length_at(payload, 2)
            return length_at(payload, position)[0]
    return 0


def _length_of_document(payload: bytes) -> int:
    with suppress(BadPayload):
        return text_bytes_max(payload)
    return 0


def _bytes_restored(args: Args) -> int:
    """Estimate the memory that a RESTORE needs."""
    payload = bytes(args[3])
    if is_document(payload):
        return _length_of_document(payload)
    if not payload or payload[0] == STRING:
        length = _length_unpacked(args) or len(payload)
        # A long string is copied into pages.
        return 2 * length if length > WHOLE_STRING_BYTES_MAX else length
    rdb_type = own_type(payload[0], version_of(payload))
    if rdb_type in hash_templates.IN_PAYLOADS:
        return bytes_of_template_hash(payload[:-FOOTER_BYTES])
    with suppress(BadPayload):
        return bytes_of_collection(rdb_type, payload)
    return 0


def begin_dump(ctx: Context, args: Args) -> LongRead | None:
    """Start DUMP as a read in steps if the value is large."""
    value = ctx.db.get(args[1])
    if value is None or not (is_long(value) or _is_in_pieces(value)):
        return None
    if not ctx.replies.has_room_for(COPIES_OF_PAYLOAD * cost_of(value)):
        # The command then refuses.
        return None
    ctx.hits += 1
    limits = ctx.thresholds
    return LongRead(with_copy(value, lambda copy: dumping(copy, limits)), args[1:])


@command(
    "dump key:0", "readonly", keys="RO access", since="2.6.0", complexity=OF_VALUE,
    tips="nondeterministic_output", begin=begin_dump, begins_from=2,
    reads_node_state=True,  # versions may compress differently
)  # fmt: skip
def dump(ctx: Context, args: Args) -> Reply:
    """Returns a value in the serialized form that RESTORE accepts."""
    value = ctx.db.get(args[1])
    if value is None:
        ctx.missed(args[1])
        return None
    ctx.replies.check_room(COPIES_OF_PAYLOAD * cost_of(value))
    if type(value) in COLLECTIONS:
        ctx.expect(len(value))  # type: ignore[arg-type]
    elif type(value) is PagedString or _is_in_pieces(value):
        expect_bytes(ctx, len(value))
    elif type(value) is Document:
        expect_bytes(ctx, len(value.text))
    ctx.hits += 1
    return dumped(value, ctx.thresholds)


def level_of(args: Args) -> int:
    """Return the feature level that the payload of a RESTORE needs."""
    kind, level = args[3][:1], _level_of_version(version_of(args[3]))
    # The end of a damaged payload nearly always looks like a later version.
    if level == EVERY_RDB_VERSION_IS_READ and _is_intact(args[3]):
        return EVERY_RDB_VERSION_IS_READ
    if level == RDB_OF_REDIS_8_IS_READ or (kind and kind[0] in NEWER_TYPES):
        return RDB_OF_REDIS_8_IS_READ
    return RESTORE_TAKES_COLLECTIONS if kind and (kind[0] in READERS or kind[0] in STREAMS) else OLDEST_LEVEL


class RestoreOptions:
    """The options of a RESTORE."""

    __slots__ = ("absolute", "counter", "idle_seconds", "replaces")

    def __init__(self, args: Args) -> None:
        self.replaces = False
        self.absolute = False
        self.idle_seconds: int | None = None
        self.counter: int | None = None
        position = 4
        while position < len(args):
            word = args[position].upper()
            has_argument = position + 1 < len(args)
            if word == b"REPLACE":
                self.replaces = True
            elif word == b"ABSTTL":
                self.absolute = True
            elif word == b"IDLETIME" and has_argument and self.counter is None:
                position += 1
                self.idle_seconds = integer(args[position])
                if self.idle_seconds < 0:
                    raise RequestError("Invalid IDLETIME value, must be >= 0")
            elif word == b"FREQ" and has_argument and self.idle_seconds is None:
                position += 1
                self.counter = integer(args[position])
                if not 0 <= self.counter <= 255:
                    raise RequestError("Invalid FREQ value, must be >= 0 and <= 255")
            else:
                raise RequestError(SYNTAX_ERROR)
            position += 1


@command(
    "restore key:0 ttl:integer serialized-value [REPLACE@3.0.0] [ABSTTL@5.0.0] [IDLETIME=seconds:integer@5.0.0] "
    "[FREQ=frequency:integer@5.0.0]", "write denyoom", keys="OW update", since="2.6.0",
    categories="keyspace dangerous", complexity=OF_VALUE, check_growth=check_restored,
    sizes_after=adding(_bytes_restored, key_at=1), touches_keys=False,
)  # fmt: skip
def restore(ctx: Context, args: Args) -> Reply:
    """Creates a key from the output of DUMP."""
    key, db, now_ms = args[1], ctx.db, ctx.clock.now_ms
    options = RestoreOptions(args)
    if not options.replaces and db.get(key) is not None:
        raise BusyKey
    ttl_ms = integer(args[2])
    expiry_ms = ttl_ms if options.absolute or not ttl_ms else ttl_ms + now_ms
    if ttl_ms < 0 or expiry_ms > INT64_MAX:
        raise RequestError("Invalid TTL value, must be >= 0")
    level = ctx.level
    if level < EVERY_RDB_VERSION_IS_READ and level_of(args) > level:
        # The entry was written by a release without this type or version. Replay must give its error too.
        body_of_payload(args[3], level)
        raise RequestError(BAD_FORMAT)
    if is_document(args[3]):
        ctx.expect(_length_of_document(args[3]) // CBOR_GROWTH_MAX)  # each byte of CBOR can be an element
    value = restored(args[3], ctx.thresholds, level)
    check_deadlines(ctx, value)
    if expiry_ms:
        check_time(ctx, expiry_ms)
    if expiry_ms and ctx.clock.is_due(expiry_ms):
        dropped(ctx, key)
        return OK
    db.replace(key, value, expiry_ms or None)
    _restore_lru_and_lfu(ctx, key, options)
    if ctx.on_event is not None:
        ctx.on_event(GENERIC, b"restore", key)
    return OK


def _restore_lru_and_lfu(ctx: Context, key: bytes, options: RestoreOptions) -> None:
    # LRU and LFU data is local to this node and not replicated (keyspace/access).
    now_ms = ctx.clock.now_ms
    access = ctx.db.access if options.idle_seconds is None else ctx.index_limits.caches.access_of(ctx.db, now_ms)
    if access is not None:
        access.set_idle(key, (options.idle_seconds or 0) * 1000, now_ms)
        access.set_frequency(key, LFU_START if options.counter is None else options.counter, now_ms)
