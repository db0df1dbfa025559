"""The records of an RDB file: finds where each one ends, and extracts the keys.

Format: "REDIS" and a four-digit version, then records. A record starts with one byte: either a value type, followed by
key and value, or one of the opcodes below. An expiry time, idle time or frequency applies to the key that follows it.
The last record is END, followed by the CRC-64 of all preceding bytes, or by 0 if the server computes no checksum.
Guarantees: for any input, the result is correct or BadPayload is raised; CutShort if more bytes might help.
Leaves to the caller: decoding values (rdb/values), and reading a whole file (migration/rdb_reader).
Reference: redis/src/rdb.c, rdbLoadRioWithLoadingCtx.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.rdb import compiled, expiring_hashes
from kvservice.rdb import values as types
from kvservice.rdb.streams import STREAM_5, STREAM_7_2, STREAM_8_6, STREAM_8_8
from kvservice.rdb.streams import TYPES as STREAMS
from kvservice.rdb.strings import INTEGERS, LZF, BadPayload, CutShort, byte_at, bytes_at, length_at, string_at
from kvservice.structures.streams import ID_BYTES

SLOT_SIZES, FUNCTIONS, MODULE_STATE, IDLE, FREQUENCY, AUXILIARY, SIZES = 0xF4, 0xF5, 0xF7, 0xF8, 0xF9, 0xFA, 0xFB
EXPIRY_MS, EXPIRY_S, DATABASE, END = 0xFC, 0xFD, 0xFE, 0xFF
TEXT_DOCUMENT: Final[bytes] = bytes.fromhex("81 45e25238df912c03 05")
"""What precedes the string of a document (rdb/documents)."""
CBOR_DOCUMENT: Final[bytes] = bytes.fromhex("81 45e25238df912c04 05")

Key = tuple[int | None, bytes, bytes]
"""Expiry time in ms, name and value."""
Skip = Callable[[bytes, int], int]
"""Takes the content and the start of an item; returns the item's end."""


def head_at(content: bytes, at: int) -> tuple[tuple[int | None, int, bytes], int]:
    """Return the expiry time, type and name of the key at a position, and where its value starts."""
    expiry_ms, at = expiry_at(content, at)
    name, end = string_at(content, at + 1)
    return (expiry_ms, content[at], name), end


def expiry_at(content: bytes, at: int) -> tuple[int | None, int]:
    """Read the opcodes before a key; return its expiry time, and the position of the byte after them."""
    expiry_ms = None
    while (opcode := byte_at(content, at)) in (EXPIRY_MS, EXPIRY_S, IDLE, FREQUENCY):
        at += 1
        if opcode == IDLE:
            at = skip_length(content, at)
        elif opcode == FREQUENCY:
            at += 1
        else:
            width, unit_ms = (8, 1) if opcode == EXPIRY_MS else (4, 1000)
            expiry_ms = int.from_bytes(bytes_at(content, at, width), "little", signed=True) * unit_ms
            at += width
    return expiry_ms, at


def keys_in(records: bytes, count_max: int, key_bytes_max: int, value_bytes_max: int) -> tuple[list[Key], list[Key]]:
    """Return two lists: the string keys within the limits, with their values, and all others, with their bodies."""
    strings: list[Key] = []
    others: list[Key] = []
    at = 0
    while at < len(records):
        at = compiled.read_keys(records, at, strings, others, count_max, key_bytes_max, value_bytes_max)
        if at == len(records):
            break
        # The compiled loop stops before a record that is unusual or wrong.
        (expiry_ms, rdb_type, name), first = head_at(records, at)
        if rdb_type not in VALUES or len(strings) + len(others) == count_max:
            raise BadPayload
        at = VALUES[rdb_type](records, first)
        if rdb_type == types.STRING and len(name) <= key_bytes_max and string_bytes(records, first) <= value_bytes_max:
            strings.append((expiry_ms, name, string_at(records, first)[0]))
        else:
            others.append((expiry_ms, name, bytes((rdb_type,)) + records[first:at]))
    return strings, others


def string_bytes(content: bytes, at: int) -> int:
    """Return the length of the string at a position without expanding it; 0 for an integer."""
    first = byte_at(content, at)
    if first in INTEGERS:
        return 0
    return length_at(content, skip_length(content, at + 1) if first == LZF else at)[0]


def expanded_bytes(rdb_type: int, element: bytes) -> int:
    """Estimate the uncompressed size of one element of a type, or of a value that is a single string."""
    at = 0
    if rdb_type in (types.QUICKLIST, expiring_hashes.TABLE, expiring_hashes.TABLE_RC):
        at = skip_length(element, 0)
    elif rdb_type == expiring_hashes.LISTPACK:
        at = expiring_hashes.DEADLINE.size
    elif rdb_type == types.MODULE:
        at = len(TEXT_DOCUMENT)
    if rdb_type in _PAIRS:
        at = skip_string(element, at)
    return max(len(element), string_bytes(element, at))


# -- where a value ends ------------------------------------------------------------------------------------------------


def skip_string(content: bytes, at: int) -> int:
    """Return where a string ends."""
    first = byte_at(content, at)
    if first in INTEGERS:
        size = 1 + INTEGERS[first].size
    elif first == LZF:
        size, at = length_at(content, at + 1)
        at = skip_length(content, at)
    else:
        size, at = length_at(content, at)
    return _within(content, at + size)


def skip_length(content: bytes, at: int) -> int:
    """Return where a length ends."""
    return length_at(content, at)[1]


def skip_document(content: bytes, at: int) -> int:
    """Return where a module's value ends. Raise BadPayload if it is not a document."""
    if bytes_at(content, at, len(TEXT_DOCUMENT)) not in (TEXT_DOCUMENT, CBOR_DOCUMENT):
        raise BadPayload
    at = skip_string(content, at + len(TEXT_DOCUMENT))
    if byte_at(content, at):
        raise BadPayload
    return at + 1


def fixed(size: int) -> Skip:
    """Return a function that skips ``size`` bytes."""
    return lambda content, at: _within(content, at + size)


def sequence(*parts: Skip) -> Skip:
    """Return a function that skips several parts in order."""

    def skip(content: bytes, at: int) -> int:
        for part in parts:
            at = part(content, at)
        return at

    return parts[0] if len(parts) == 1 else skip


def counted(*parts: Skip) -> Skip:
    """Return a function that skips a count, followed by that many sequences of ``parts``."""
    one = sequence(*parts)

    def skip(content: bytes, at: int) -> int:
        count, at = length_at(content, at)
        _within(content, at + count)  # each takes a byte at least
        for _ in range(count):
            at = one(content, at)
        return at

    return skip


def _within(content: bytes, end: int) -> int:
    if end > len(content):
        raise CutShort(end)
    return end


def _text_score(content: bytes, at: int) -> int:
    size = byte_at(content, at)
    return _within(content, at + (1 if size in types.TEXT_INFINITIES else 1 + size))


def _stream_state(rdb_type: int) -> Skip:
    entry_id = sequence(skip_length, skip_length)
    pending = counted(fixed(ID_BYTES + 8), skip_length)
    consumers = counted(skip_string, fixed(16 if rdb_type >= STREAM_7_2 else 8), counted(fixed(ID_BYTES)))
    since_7 = () if rdb_type == STREAM_5 else (entry_id, entry_id, skip_length)
    read = () if rdb_type == STREAM_5 else (skip_length,)
    released = (counted(fixed(ID_BYTES)),) if rdb_type >= STREAM_8_8 else ()
    groups = counted(skip_string, entry_id, *read, pending, consumers, *released)
    producers = counted(skip_string, counted(skip_string, entry_id))
    idempotence = (skip_length, skip_length, producers, skip_length, skip_length) if rdb_type >= STREAM_8_6 else ()
    return sequence(skip_length, entry_id, *since_7, groups, *idempotence)


STREAM_STATES: Final = {rdb_type: _stream_state(rdb_type) for rdb_type in STREAMS}
"""The counters and groups that follow the nodes of a stream."""

_PAIRS: Final = frozenset(
    {types.HASH, expiring_hashes.TABLE, expiring_hashes.TABLE_RC, expiring_hashes.VALKEY_HASH, *STREAM_STATES}
)
"""The types whose elements have two strings, of which the second may be long."""

PREFIXES: Final = dict.fromkeys((expiring_hashes.TABLE, expiring_hashes.LISTPACK), fixed(expiring_hashes.DEADLINE.size))
"""Skips what precedes the count or the string of a value."""

ELEMENTS: Final[dict[int, Skip]] = {
    types.LIST: skip_string,
    types.SET: skip_string,
    types.TEXT_SORTED_SET: sequence(skip_string, _text_score),
    types.HASH: sequence(skip_string, skip_string),
    types.SORTED_SET: sequence(skip_string, fixed(8)),
    types.QUICKLIST_ZIPLISTS: skip_string,
    types.QUICKLIST: sequence(skip_length, skip_string),
    **dict.fromkeys(STREAM_STATES, sequence(skip_string, skip_string)),
    **dict.fromkeys((expiring_hashes.TABLE, expiring_hashes.TABLE_RC), sequence(skip_length, skip_string, skip_string)),
    expiring_hashes.VALKEY_HASH: sequence(skip_string, skip_string, fixed(8)),
}
"""Skips one element or node, for the types whose value starts with a count."""

VALUES: Final[dict[int, Skip]] = {
    **dict.fromkeys((types.STRING, *types.READERS, expiring_hashes.LISTPACK_RC), skip_string),
    **{rdb_type: counted(element) for rdb_type, element in ELEMENTS.items()},
    **{rdb_type: sequence(counted(ELEMENTS[rdb_type]), state) for rdb_type, state in STREAM_STATES.items()},
    expiring_hashes.TABLE: sequence(PREFIXES[expiring_hashes.TABLE], counted(ELEMENTS[expiring_hashes.TABLE])),
    expiring_hashes.LISTPACK: sequence(PREFIXES[expiring_hashes.LISTPACK], skip_string),
    types.MODULE: skip_document,
}
"""Skips a whole value, for each type that Redan can store. A type without a count is packed into one string."""
