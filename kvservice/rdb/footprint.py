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
from typing import Any, Final, NamedTuple

from kvservice.documents.limits import DOCUMENT_BYTES_MAX
from kvservice.rdb import expiring_hashes, hash_templates, streams
from kvservice.rdb import values as types
from kvservice.rdb.documents import CBOR_GROWTH_MAX
from kvservice.rdb.file import TEXT_DOCUMENT, expiry_at, skip_length, skip_string, string_bytes
from kvservice.rdb.listpack import texts_of_listpack
from kvservice.rdb.strings import BadPayload, byte_at, bytes_at, encoded_length, length_at, string_at
from kvservice.rdb.ziplist import texts_of_ziplist
from kvservice.structures import idempotence, stream_nodes
from kvservice.structures.streams import CONSUMER_BYTES, DELIVERY_BYTES, EMPTY_BYTES, GROUP_BYTES, ID_BYTES
from persistence.compiled import load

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
"""The name is also a member of the sorted set of deadlines."""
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


class PythonMeter:
    """The fallback of ``Meter`` in footprint.pxi. It expands every listpack, and trusts the nodes of streams."""

    def __init__(self, content: bytes, limits: Limits) -> None:
        self._content, self._limits = content, limits
        self._at = self._kept_bytes = self._passing_bytes = 0

    def of_value(self, layout: Layout) -> int:
        """Measure the value behind the type byte."""
        self._at = 1
        with suppress(BadPayload):
            self._measure(layout)
        return self._kept_bytes + self._passing_bytes

    def of_records(self, layouts: dict[int, Layout]) -> int:
        """Measure the records of keys."""
        with suppress(BadPayload):
            while self._at < len(self._content):
                self._at = expiry_at(self._content, self._at)[1] + 1
                if (layout := layouts.get(self._content[self._at - 1])) is None:
                    break
                self._measure((Part(Kind.TEXT, KEY_BYTES), *layout))
        return self._kept_bytes + self._passing_bytes

    def _measure(self, layout: Layout) -> None:
        content = self._content
        for kind, size_bytes, repeated, copies in layout:
            at, before_bytes = self._at, self._kept_bytes
            if kind is Kind.FIXED:
                self._at += len(bytes_at(content, at, size_bytes))
            elif kind is Kind.LENGTH:
                self._at = skip_length(content, at)
            elif kind is Kind.TEXT_SCORE:
                self._at += 1 if byte_at(content, at) in types.TEXT_INFINITIES else 1 + content[at]
            elif kind is Kind.COUNTED:
                count, self._at = length_at(content, at)
                for _ in range(count):
                    self._measure(repeated)
                    self._kept_bytes += size_bytes
            elif kind is Kind.LIST_NODE:
                container, self._at = length_at(content, at)
                self._string(Kind.TEXT if container == types.PLAIN_NODE else Kind.LISTPACK, size_bytes)
            else:
                self._string(kind, size_bytes)
                self._kept_bytes += (copies - 1) * (self._kept_bytes - before_bytes)

    def _string(self, kind: Kind, each_bytes: int) -> None:
        at, self._at = self._at, skip_string(self._content, self._at)
        size = string_bytes(self._content, at)
        if kind is Kind.TEXT:
            self._kept_bytes += each_bytes + size + min(size, OBJECT_BYTES) + (0 if size else 11)
        elif kind is Kind.STRING_VALUE:
            self._kept_bytes += size if size <= self._limits.string_bytes_max else 0
        elif kind is Kind.DOCUMENT:
            self._kept_bytes += min(DOCUMENT_BYTES_MAX, CBOR_GROWTH_MAX * size)
        elif kind is Kind.INTSET:
            self._kept_bytes += size // 2 * (each_bytes + 6 + OBJECT_BYTES)
        else:
            texts = (texts_of_ziplist if kind is Kind.ZIPLIST else texts_of_listpack)(string_at(self._content, at)[0])
            self._kept_bytes += sum([each_bytes + len(text) + min(len(text), OBJECT_BYTES) for text in texts])
            self._passing_bytes = max(self._passing_bytes, 2 * size + 2 * OBJECT_BYTES * len(texts))
            if kind is Kind.STREAM_NODE and len(texts) > 2 and texts[2].isdigit():
                names = texts[3 : 3 + int(texts[2][:20])]
                self._kept_bytes += len(texts) // (len(names) + 4) * (stream_nodes.ENTRY_BYTES + sum(map(len, names)))


_compiled: Final[Any] = load("kvservice.rdb.compiled")
_Meter: Final[type[PythonMeter]] = _compiled.Meter if _compiled else PythonMeter


def _meter(content: bytes, string_bytes_max: int) -> PythonMeter:
    # Ordinary data is not compressed more than this, so a long payload of it is still measured exactly.
    return _Meter(content, Limits(string_bytes_max, max(EXPANDED_BYTES_MAX, 16 * len(content))))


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
