"""Estimates how much memory reading a value of the RDB format takes, without building the value.

The size of a payload says little. LZF expands a string up to 90 times, and each entry of a stream gets a copy of the
field names that its node stores once. So the leader measures a payload before it proposes it (commands/base/growth).

Each type has a *layout*, which lists its parts and what they cost. Listpacks and ziplists are expanded one at a time to
count their elements, up to a total length. Any others count as the worst that their length allows.

Guarantees: it raises nothing. The result covers the value, and the largest of the parts that exist only while it is
read. Of a damaged value, it covers what a reader builds before it fails.
"""

from __future__ import annotations

from contextlib import suppress
from enum import IntEnum
from typing import Final, NamedTuple

from kvservice.documents.limits import DOCUMENT_BYTES_MAX
from kvservice.rdb import expiring_hashes, hash_templates, streams
from kvservice.rdb import values as types
from kvservice.rdb.compiled import Meter
from kvservice.rdb.documents import CBOR_GROWTH_MAX
from kvservice.rdb.file import TEXT_DOCUMENT, skip_string
from kvservice.rdb.strings import BadPayload, encoded_length, length_at
from kvservice.structures import idempotence, stream_nodes
from kvservice.structures.streams import CONSUMER_BYTES, DELIVERY_BYTES, EMPTY_BYTES, GROUP_BYTES, ID_BYTES

EXPANDED_BYTES_MAX: Final = 256 * 1024 * 1024
"""Admission cannot pause, and expanding this much takes some tenths of a second."""
ONE_EXPANDED_BYTES_MAX: Final = 64 * 1024 * 1024
KEY_BYTES: Final = 300
"""A key with an empty collection."""
LIST_BYTES, SET_BYTES, HASH_BYTES, SORTED_SET_BYTES, DEADLINE_BYTES = 4, 24, 16, 48, 32
"""What a string of each collection takes beyond its length."""
OBJECT_BYTES: Final = 64
"""What a string takes beyond its length as an object of its own, as long elements are."""


class Kind(IntEnum):
    """What a part of a value is. footprint.pxi has the same numbers."""

    FIXED = 0
    LENGTH = 1
    TEXT_SCORE = 2
    TEXT = 3
    STRING_VALUE = 4
    DOCUMENT = 5
    INTSET = 6
    LISTPACK = 7
    ZIPLIST = 8
    LIST_NODE = 9
    STREAM_NODE = 10
    COUNTED = 11


class Part(NamedTuple):
    """One part of a layout."""

    kind: Kind
    size_bytes: int = 0
    """The width of FIXED. Otherwise, what each string or repetition takes beyond its length."""
    repeated: tuple[Part, ...] = ()
    copies: int = 1
    """How often its strings are stored."""


Layout = tuple[Part, ...]

_LENGTH: Final = Part(Kind.LENGTH)
_ID: Final = (_LENGTH, _LENGTH)
_NAME: Final = Part(Kind.TEXT, OBJECT_BYTES)
_EIGHT: Final = Part(Kind.FIXED, 8)
_RAW_ID: Final = Part(Kind.FIXED, ID_BYTES)
_FIELD: Final = (Part(Kind.TEXT, HASH_BYTES),) * 2


def _counted(*parts: Part, each_bytes: int = 0) -> Part:
    return Part(Kind.COUNTED, each_bytes, parts)


def _stream(rdb_type: int) -> Layout:
    is_since_7 = rdb_type != streams.STREAM_5
    times = (_EIGHT,) * (2 if rdb_type >= streams.STREAM_7_2 else 1)
    group = (
        _NAME, *_ID, *(_LENGTH,) * is_since_7,
        # The pending entries exist twice until their consumers have been read.
        _counted(_RAW_ID, _EIGHT, _LENGTH, each_bytes=2 * DELIVERY_BYTES),
        _counted(_NAME, *times, _counted(_RAW_ID), each_bytes=CONSUMER_BYTES),
        *(_counted(_RAW_ID),) * (rdb_type >= streams.STREAM_8_8),
    )  # fmt: skip
    ids = _counted(_NAME, *_ID, each_bytes=idempotence.ID_BYTES)
    producers = (_LENGTH, _LENGTH, _counted(_NAME, ids, each_bytes=idempotence.PRODUCER_BYTES), _LENGTH, _LENGTH)
    return (
        _counted(_NAME, Part(Kind.STREAM_NODE), each_bytes=EMPTY_BYTES // 2), _LENGTH, *_ID,
        *(*_ID, *_ID, _LENGTH) * is_since_7, _counted(*group, each_bytes=GROUP_BYTES),
        *producers * (rdb_type >= streams.STREAM_8_6),
    )  # fmt: skip


_EXPIRING_FIELD: Final = (Part(Kind.TEXT, DEADLINE_BYTES, copies=2), Part(Kind.TEXT, HASH_BYTES))
"""In a large hash, the name is also a member of the sorted set of deadlines."""
_EXPIRING_LISTPACK: Final = Part(Kind.LISTPACK, HASH_BYTES, copies=2)

LAYOUTS: Final[dict[int, Layout]] = {
    types.STRING: (Part(Kind.STRING_VALUE),),
    types.MODULE: (Part(Kind.FIXED, len(TEXT_DOCUMENT)), Part(Kind.DOCUMENT), Part(Kind.FIXED, 1)),
    types.LIST: (_counted(Part(Kind.TEXT, LIST_BYTES)),),
    types.LIST_ZIPLIST: (Part(Kind.ZIPLIST, LIST_BYTES),),
    types.QUICKLIST_ZIPLISTS: (_counted(Part(Kind.ZIPLIST, LIST_BYTES)),),
    types.QUICKLIST: (_counted(Part(Kind.LIST_NODE, LIST_BYTES)),),
    types.SET: (_counted(Part(Kind.TEXT, SET_BYTES)),),
    types.SET_INTSET: (Part(Kind.INTSET, SET_BYTES),),
    types.SET_LISTPACK: (Part(Kind.LISTPACK, SET_BYTES),),
    types.HASH: (_counted(*_FIELD),),
    types.HASH_ZIPLIST: (Part(Kind.ZIPLIST, HASH_BYTES),),
    types.HASH_LISTPACK: (Part(Kind.LISTPACK, HASH_BYTES),),
    types.TEXT_SORTED_SET: (_counted(Part(Kind.TEXT, SORTED_SET_BYTES), Part(Kind.TEXT_SCORE)),),
    types.SORTED_SET: (_counted(Part(Kind.TEXT, SORTED_SET_BYTES), _EIGHT),),
    types.SORTED_SET_ZIPLIST: (Part(Kind.ZIPLIST, SORTED_SET_BYTES // 2),),
    types.SORTED_SET_LISTPACK: (Part(Kind.LISTPACK, SORTED_SET_BYTES // 2),),
    expiring_hashes.TABLE_RC: (_counted(_LENGTH, *_EXPIRING_FIELD),),
    expiring_hashes.TABLE: (_EIGHT, _counted(_LENGTH, *_EXPIRING_FIELD)),
    expiring_hashes.LISTPACK_RC: (_EXPIRING_LISTPACK,),
    expiring_hashes.LISTPACK: (_EIGHT, _EXPIRING_LISTPACK),
    expiring_hashes.VALKEY_HASH: (_counted(*_EXPIRING_FIELD, _EIGHT),),
    **{rdb_type: _stream(rdb_type) for rdb_type in streams.TYPES},
}


class Limits(NamedTuple):
    """The constants that a meter needs."""

    string_bytes_max: int
    """A longer string value is refused without being expanded."""
    expanded_bytes_max: int
    one_expanded_bytes_max: int = ONE_EXPANDED_BYTES_MAX
    key_bytes: int = KEY_BYTES
    object_bytes: int = OBJECT_BYTES
    document_bytes_max: int = DOCUMENT_BYTES_MAX
    document_growth_max: int = CBOR_GROWTH_MAX
    entry_bytes: int = stream_nodes.ENTRY_BYTES
    compressed_node_bytes_max: int = stream_nodes.UNCOMPRESSED_BYTES_MAX


def _meter(content: bytes, string_bytes_max: int) -> Meter:
    # Ordinary data is not compressed more than this, so a long payload of it is still measured exactly.
    return Meter(content, Limits(string_bytes_max, max(EXPANDED_BYTES_MAX, 16 * len(content))))


def bytes_of_collection(rdb_type: int, body: bytes) -> int:
    """Estimate the memory for reading a collection. The first byte of ``body``, and any after it ends, are ignored."""
    layout = LAYOUTS.get(rdb_type)
    return 0 if layout is None else _meter(body, 0).of_value(layout)


def bytes_of_template_hash(body: bytes) -> int:
    """Estimate the memory for reading a body of rdb/hash_templates, whose names are all read before its values."""
    name, packed = Part(Kind.TEXT, HASH_BYTES + OBJECT_BYTES, copies=2), Part(Kind.LISTPACK, HASH_BYTES)
    packed_names = Part(Kind.LISTPACK, HASH_BYTES + OBJECT_BYTES, copies=2)
    with suppress(BadPayload):
        form, at = length_at(body, 1)
        has_packed_names = form == hash_templates.PACKED_NAMES
        if body[0] == hash_templates.LISTPACK:
            return _meter(body, 0).of_value((_LENGTH, packed_names if has_packed_names else _counted(name), packed))
        if not has_packed_names:
            return _meter(body, 0).of_value((_LENGTH, _counted(name, name)))
        # Only the listpack tells how many values follow, so all strings up to the end are measured.
        at = skip_string(body, at)
        values = body[:1] + encoded_length(len(body) - at) + body[at:]
        return _meter(body, 0).of_value((_LENGTH, packed_names)) + bytes_of_collection(types.SET, values)
    return 0


def bytes_of_records(records: bytes, string_bytes_max: int) -> int:
    """Estimate the memory for reading the keys of a file (rdb/file), except strings that are longer than a limit."""
    return _meter(records, string_bytes_max).of_records(LAYOUTS)
