"""What the keyspace must know about a data type: one ``ValueType`` for each Python class that a key can hold.

Guarantees: TYPE, OBJECT ENCODING, COPY and snapshots use only this table. ``frozen`` and ``thawed`` are inverses of
each other. CONTRIBUTING.md lists the other places that a new data type needs.
Leaves to the caller: hot paths recognize strings by their Python type before they consult this table.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from kvservice.keyspace.paged_string import PagedString, raw_string
from kvservice.keyspace.values import Value
from kvservice.structures import COLLECTIONS, Collection, Document, ExpiringHash, Hash, List, Set, SortedSet, Stream

EMBSTR_BYTES_MAX: Final = 44
"""Redis stores a string up to this size in one allocation with its object; OBJECT ENCODING shows the difference."""


class ValueType(NamedTuple):
    """The functions of one class of values."""

    type_name: bytes
    """What TYPE answers, and what SCAN … TYPE compares with."""
    code: int
    """Identifies the class in a snapshot; never reused for another one."""
    encoding: Callable[[Any], bytes]
    """What OBJECT ENCODING answers."""
    copied: Callable[[Any], Any]
    """Returns an independent copy; the value itself if it cannot change."""
    frozen: Callable[[Any], Any]
    """Serializes the value into lists, tuples, dicts, ints, floats and bytes that share nothing mutable with it."""
    thawed: Callable[[Any], Any]
    """Rebuilds a value from the result of ``frozen``."""


STRING_PIECE_CODE: Final = 9
"""From feature level 4 on, a ``PagedString`` is written in pieces with this code, as if it were a list of strings."""

DOCUMENT_TYPE: Final = b"ReJSON-RL"
"""The name that Redis's JSON module gives its type."""

VALUE_TYPES: Final[dict[type, ValueType]] = {}
VALUE_TYPES_BY_CODE: Final[dict[int, ValueType]] = {}


def register(value_class: type, value_type: ValueType) -> None:
    """Register a class of values."""
    assert value_class not in VALUE_TYPES, f"{value_class.__name__} is registered already"
    assert value_type.code not in VALUE_TYPES_BY_CODE, f"two types have the code {value_type.code}"
    VALUE_TYPES[value_class] = value_type
    VALUE_TYPES_BY_CODE[value_type.code] = value_type


def type_of(value: Value) -> ValueType:
    """Return the type of a stored value."""
    return VALUE_TYPES[type(value)]


def _same(value: Any) -> Any:
    return value


def _text_encoding(value: bytes) -> bytes:
    return b"embstr" if len(value) <= EMBSTR_BYTES_MAX else b"raw"


def _frozen(value: Collection) -> list[Any]:
    return [value.encoding, value.items()]


def content_of(value: Value) -> Value | tuple[int, int, int]:
    """Return something that compares equal for equal values: for a collection, its encoding, length and digest."""
    if type(value) in COLLECTIONS:
        return value.encoding, len(value), value.digest()  # type: ignore[union-attr,arg-type]
    return value


def _thawing(value_class: type[Collection]) -> Callable[[Any], Collection]:
    def thawed(frozen: Any) -> Collection:
        value = value_class()
        value.encoding, items = frozen
        value.extend(items)
        return value

    return thawed


def register_collection(value_class: type[Collection], type_name: bytes, code: int, encodings: Sequence[bytes]) -> None:
    """Register a class of collections; ``encodings`` names each value of its ``encoding``."""
    encoding = lambda value: encodings[value.encoding]  # noqa: E731
    register(value_class, ValueType(type_name, code, encoding, value_class.copy, _frozen, _thawing(value_class)))


register(bytes, ValueType(b"string", 0, _text_encoding, _same, _same, _same))
register(int, ValueType(b"string", 1, lambda _value: b"int", _same, _same, _same))
register(bytearray, ValueType(b"string", 2, lambda _value: b"raw", bytearray, bytes, raw_string))
VALUE_TYPES[PagedString] = VALUE_TYPES[bytearray]._replace(copied=PagedString.copy)
VALUE_TYPES_BY_CODE[STRING_PIECE_CODE] = VALUE_TYPES[PagedString]._replace(
    code=STRING_PIECE_CODE, thawed=lambda frozen: PagedString.of(frozen[1])
)
register_collection(Hash, b"hash", 3, (b"listpack", b"hashtable"))
register_collection(List, b"list", 4, (b"listpack", b"quicklist"))
register_collection(Set, b"set", 5, (b"intset", b"listpack", b"hashtable"))
register_collection(SortedSet, b"zset", 6, (b"listpack", b"skiplist"))
register_collection(Stream, b"stream", 7, (b"stream",))
register_collection(ExpiringHash, b"hash", 8, (b"listpackex", b"hashtable"))
register(Document, ValueType(DOCUMENT_TYPE, 10, lambda _value: b"raw", _same, lambda value: value.text, Document))
