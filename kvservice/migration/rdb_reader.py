"""Splits an RDB file into parts that are each small enough for one call to the cluster.

Values are not decoded here, except that a hash with a template becomes a plain one.
A piece of a large collection is a record of the same type with a smaller element count.
Guarantees: every key is yielded, as data or as a refusal. A file of any version is read up to the first unknown type or
opcode, which MigrationError names. Corruption raises it too, at the latest after the last key. Memory use does not
depend on the size of the file or of a collection, except that a stream's consumer groups are read in one piece, and the
templates of hashes are kept.
Reference: rdb/file; rdb.h of Redis 8.8 and of Valkey 9.1; rdb.cpp of KeyDB.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from kvservice.commands.generic.dump import crc64
from kvservice.migration.buffer import Buffer
from kvservice.migration.errors import MigrationError
from kvservice.migration.index_state import Item, saved_indexes
from kvservice.rdb import file as rdb
from kvservice.rdb import hash_templates
from kvservice.rdb.compiled import skip_keys
from kvservice.rdb.file import Skip, counted, fixed, sequence, skip_length, skip_string
from kvservice.rdb.listpack import texts_of_listpack
from kvservice.rdb.strings import BadPayload, CutShort, byte_at, encoded_length, encoded_string, length_at, string_at
from kvservice.rdb.values import ARRAY, HASH, MODULE, ZIPMAP
from kvservice.rdb.versions import NEWER_TYPES, OPCODE_MIN, REDIS_8_10, VALKEY_9, own_type, unknown_in
from kvservice.settings.printable import quoted

BATCH_BYTES: Final = 256 * 1024
"""Measured uncompressed, because this many compressed bytes can hold ten million list elements."""
BATCH_KEYS: Final = 4000
"""A node stores this many strings in about 6 ms, or this many small hashes in about 10 ms."""
PIECE_BYTES: Final = 128 * 1024
"""Smaller than a batch, because a large collection has more elements per byte."""

HEADER_BYTES: Final = 9
HEADER: Final = re.compile(rb"(REDIS|VALKEY)(\d+)")
CHECKSUM_SINCE: Final = 5
KEY_METADATA = SLOT_IMPORT = 0xF3
"""One opcode with two meanings: the first in Redis, the second in Valkey."""


class Keys(NamedTuple):
    """Whole keys of one database."""

    database: int
    records: bytes
    key_count: int
    expanded_bytes: int
    is_newer: bool = False
    """Whether it is a single key of a type that is newer than Redis 7.2."""
    is_document: bool = False
    """Whether it is a single document."""


class Piece(NamedTuple):
    """Some elements of a large collection."""

    database: int
    key: bytes
    record: bytes
    is_first: bool
    is_last: bool


class Library(NamedTuple):
    """A library of functions."""

    source: bytes


class Refusal(NamedTuple):
    """Something that cannot be imported."""

    database: int | None
    """None if the item is not a key."""
    key: bytes
    reason: str
    is_definition: bool = False
    """Whether it is the definition of an index, which a running server can be asked for."""
    is_of_module: bool = False
    """Whether it is state of a module that belongs to no key, such as an index."""


Part = Keys | Piece | Library | Refusal

MEMBER_EXPIRY: Final = b"keydb-subexpire-key"
"""KeyDB writes this auxiliary field after a key, for each member that EXPIREMEMBER has given a time."""
NO_MEMBER_EXPIRY: Final = "the expiry times of its members (KeyDB's EXPIREMEMBER), so they never expire"
NO_DEFINITION: Final = "an index: its definition cannot be read from a file; FT.CREATE creates it"
UNKNOWN_DETAILS: Final = "aliases, synonyms, PHONETIC and TEMPORARY cannot be read, if there are any"
_REDISEARCH, _VALKEY_SEARCH = "ft_index0", "Vk-Search"
_EMPTY_STATE: Final = re.compile(rb"\x81.{8}\x02.(?:\x02\x00)?\x00", re.DOTALL)
"""A module's id and when it is loaded, and then nothing or a count of 0. Redis Stack writes that into every file."""
_EMPTY_STATE_BYTES: Final = 14

_IGNORED: Final[dict[int, Skip]] = {
    rdb.SIZES: sequence(skip_length, skip_length),
    rdb.SLOT_SIZES: sequence(skip_length, skip_length, skip_length),
}
_OPCODES: Final = frozenset({rdb.END, rdb.DATABASE, rdb.FUNCTIONS, rdb.MODULE_STATE, rdb.AUXILIARY, *_IGNORED})
"""Those that are records of their own, and not part of a key."""
_TYPES: Final = frozenset({*rdb.VALUES, *hash_templates.TYPES, ARRAY, ZIPMAP})
"""Those whose end can be found."""
_MODULE_VERSION_MASK: Final = 1023
_MODULE_FIELDS: Final[dict[int, Skip]] = {1: skip_length, 2: skip_length, 3: fixed(4), 4: fixed(8), 5: skip_string}
_ARRAY_VALUES: Final[dict[int, Skip]] = {0: skip_string, 1: fixed(8), 2: fixed(8), 3: skip_string}
"""By tag: a string, an integer, a float and a short string."""
_MODULE_LETTERS: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"


def is_rdb(buffer: Buffer) -> bool:
    """Return whether an RDB file begins at the buffer's position."""
    return buffer.peek(HEADER_BYTES).startswith((b"REDIS", b"VALKEY"))


class RdbReader:
    """Reads one RDB file, and leaves the buffer just after its last byte."""

    def __init__(self, buffer: Buffer, keep: Callable[[bytes], object] | None = None) -> None:
        # keep: receives every byte of the file, in order.
        self._buffer = buffer
        self._keep = keep
        self._checksum = 0
        self._database = 0
        self._server = b""
        self._version = 0
        self._templates: dict[int, list[bytes]] = {}
        """The encoded field names for each id."""
        self._last: Keys | bytes | None = None
        """The last key, or the batch that ends with it, until its members' expiry times have been listed."""
        self.stream_database = 0
        """The database selected at the start of the replication stream. A source that is a replica sends no SELECT."""

    def parts(self) -> Iterator[Part]:
        """Yield what the file holds. Raise MigrationError."""
        try:
            self._header()
            yield from self._records()
        except BadPayload:
            raise MigrationError(f"it is damaged: no valid record at byte {self._buffer.offset}") from None
        if self._version >= CHECKSUM_SINCE:
            computed = self._checksum
            if int.from_bytes(self._take(fixed(8)), "little") not in (0, computed):
                raise MigrationError("it is damaged: its checksum does not match its content")

    def _take(self, skip: Skip) -> bytes:
        taken = self._buffer.take(skip)
        self._checksum = crc64(taken, self._checksum)
        if self._keep is not None:
            self._keep(taken)
        return taken

    def _next_byte(self) -> int:
        return self._buffer.parse(lambda content, at: (byte_at(content, at), at))

    def _length(self) -> int:
        return length_at(self._take(skip_length), 0)[0]

    def _string(self) -> bytes:
        return string_at(self._take(skip_string), 0)[0]

    def _header(self) -> None:
        header = HEADER.fullmatch(self._take(fixed(HEADER_BYTES)))
        if header is None or not int(header[2]):
            raise MigrationError("it is not an RDB file: its header has no version")
        self._server, self._version = header[1], int(header[2])

    def _is_record(self, mark: int) -> bool:
        """Return whether a byte begins a record that is not a key."""
        if self._server == b"VALKEY":
            return mark in _OPCODES or mark == SLOT_IMPORT
        return mark in _OPCODES or (mark == hash_templates.TEMPLATE and self._version >= REDIS_8_10)

    def _records(self) -> Iterator[Part]:
        buffer = self._buffer
        while True:
            count, size, end = skip_keys(buffer.content, buffer.at, BATCH_BYTES, BATCH_KEYS)
            if count:
                self._last = Keys(self._database, self._take(fixed(end - buffer.at)), count, size)
                yield self._last
                continue
            mark = self._next_byte()
            if not self._is_record(mark):
                yield from self._key()
                continue
            self._take(fixed(1))
            if mark == rdb.END:
                return
            yield from self._opcode(mark)

    def _opcode(self, mark: int) -> Iterator[Part]:
        if mark == rdb.DATABASE:
            self._database = self._length()
            if self._database >> 31:
                raise BadPayload
        elif mark == rdb.FUNCTIONS:
            yield Library(self._string())
        elif mark == rdb.MODULE_STATE:
            yield from (refusal._replace(is_of_module=True) for refusal in self._module_state())
        elif mark == rdb.AUXILIARY:
            name, value = self._string(), self._string()
            if name == b"repl-stream-db" and re.fullmatch(rb"\d{1,9}", value):
                self.stream_database = int(value)
            elif name == MEMBER_EXPIRY and self._last is not None:
                yield Refusal(self._database, _last_key(self._last), NO_MEMBER_EXPIRY)
                self._last = None
        elif mark == hash_templates.TEMPLATE:
            template_id = self._length()
            if template_id in self._templates:
                raise BadPayload
            self._templates[template_id] = self._counted_strings()
        elif mark == SLOT_IMPORT:
            job = self._string()
            self._take(counted(skip_length, skip_length))
            yield Refusal(None, job, "an unfinished slot migration; import the file of the slots' owner with --replace")
        else:
            self._take(_IGNORED[mark])

    def _key(self) -> Iterator[Part]:
        offset = self._buffer.offset
        head = self._take(lambda content, at: rdb.expiry_at(content, at)[1])
        kind = self._take(fixed(1))[0]
        if has_metadata := (self._server, kind) == (b"REDIS", KEY_METADATA):
            for _ in range(self._length()):
                self._take(fixed(4))
                self._module_fields()
            kind = self._take(fixed(1))[0]
        # A file with the header of Redis has its types, whatever the version.
        version = min(self._version, VALKEY_9 - 1) if self._server == b"REDIS" else self._version
        written_kind, kind = kind, own_type(kind, version)
        if not can_read(written_kind, version):
            raise self._unknown(written_kind, offset)
        name = self._take(skip_string)
        head += bytes((HASH if kind in hash_templates.TYPES else kind,)) + name
        self._last = key = string_at(name, 0)[0]
        if has_metadata:
            yield Refusal(self._database, key, "what a module has attached to the key; Redan has no modules")
        if kind in rdb.ELEMENTS:
            if kind in rdb.PREFIXES:
                head += self._take(rdb.PREFIXES[kind])
            elements = (self._take(rdb.ELEMENTS[kind]) for _ in range(self._length()))
            yield from self._collection(head, kind, key, elements)
        elif kind in hash_templates.TYPES:
            yield from self._collection(head, HASH, key, self._fields_of_template(kind))
        elif kind == MODULE and not self._buffer.parse(_is_document_at):
            yield Refusal(self._database, key, _lacking(self._module()))
        elif kind in rdb.VALUES:
            value = self._take(rdb.VALUES[kind])
            size = len(head) + rdb.expanded_bytes(kind, value)
            yield Keys(self._database, head + value, 1, size, kind in NEWER_TYPES, kind == MODULE)
        elif kind == ARRAY:
            self._array()
            yield Refusal(self._database, key, "an array (ARSET), which Redan does not have")
        else:
            self._take(skip_string)
            yield Refusal(self._database, key, "a hash in the format of Redis 2.4; save the file with a newer server")

    def _unknown(self, number: int, offset: int) -> MigrationError:
        place = "the record"
        if number < OPCODE_MIN:
            # Only the bytes at hand are read, because a length after an unknown byte may be anything.
            with suppress(BadPayload):
                place = f"the key {quoted(string_at(self._buffer.content, self._buffer.at)[0][:100])}"
        return MigrationError(
            f"it is damaged or too new: {place} at byte {offset} has {unknown_in(number, self._version)}"
        )

    def _counted_strings(self) -> list[bytes]:
        return [self._take(skip_string) for _ in range(self._length())]

    def _fields_of_template(self, kind: int) -> Iterator[bytes]:
        """Read a hash that has a template, and yield its fields as a plain hash encodes them."""
        names = None
        if kind in hash_templates.IN_PAYLOADS:
            form = self._length()
            if form == hash_templates.PACKED_NAMES:
                names = [*map(encoded_string, texts_of_listpack(self._string()))]
            elif form == hash_templates.COUNTED_NAMES:
                names = self._counted_strings()
        values = None
        if kind in (hash_templates.LISTPACK, hash_templates.LISTPACK_BY_ID):
            template_id, values = hash_templates.id_and_values(self._string())
            if kind == hash_templates.LISTPACK_BY_ID:
                names = self._templates.get(template_id)
        elif kind == hash_templates.ARRAY_BY_ID:
            names = self._templates.get(self._length())
        if not names or (values is not None and len(values) != len(names)):
            raise BadPayload
        for at, name in enumerate(names):
            yield name + (self._take(skip_string) if values is None else encoded_string(values[at]))

    def _collection(self, head: bytes, kind: int, key: bytes, source: Iterable[bytes]) -> Iterator[Part]:
        elements: list[bytes] = []
        size, is_first, is_newer = 0, True, kind in NEWER_TYPES
        for element in source:
            element_bytes = rdb.expanded_bytes(kind, element)
            if elements and size + element_bytes > PIECE_BYTES:
                yield Piece(self._database, key, _record(head, elements), is_first, is_last=False)
                elements, size, is_first = [], 0, False
            elements.append(element)
            size += element_bytes
        record = _record(head, elements)
        if kind in rdb.STREAM_STATES:
            record += self._take(rdb.STREAM_STATES[kind])
        if is_first:
            yield Keys(self._database, record, 1, max(size, len(record)), is_newer)
        else:
            yield Piece(self._database, key, record, is_first=False, is_last=True)

    def _module_state(self) -> Iterator[Refusal]:
        is_empty = _EMPTY_STATE.match(self._buffer.peek(_EMPTY_STATE_BYTES))
        identifier = self._length()
        name = _module_name(identifier)
        items = [*self._module_items()] if name == _REDISEARCH else []
        if name != _REDISEARCH:
            self._module_fields()
        if is_empty:
            return
        if name in (_REDISEARCH, _VALKEY_SEARCH):
            yield from _refusals_of_indexes(items, identifier & _MODULE_VERSION_MASK)
        else:
            yield Refusal(None, name.encode(), "state of a module; Redan has no modules")

    def _module(self) -> str:
        """Skip what a module has written; return the name of its type."""
        identifier = self._length()
        self._module_fields()
        return _module_name(identifier)

    def _module_items(self) -> Iterator[Item]:
        while tag := self._length():
            if _MODULE_FIELDS.get(tag) is skip_length:
                yield self._length()
            elif _MODULE_FIELDS.get(tag) is skip_string:
                yield self._string()
            else:
                self._tagged(_MODULE_FIELDS, tag)
                yield None

    def _module_fields(self) -> None:
        while tag := self._length():
            self._tagged(_MODULE_FIELDS, tag)

    def _array(self) -> None:
        """Skip an array: its count, an optional insert position, and for each element an index, a tag and a value."""
        count = self._length()
        if self._length():
            self._length()
        for _ in range(count):
            self._length()
            self._tagged(_ARRAY_VALUES, self._length())

    def _tagged(self, skips: dict[int, Skip], tag: int) -> None:
        if tag not in skips:
            raise BadPayload
        self._take(skips[tag])


def split_keys[Group](keys: Keys, group_of: Callable[[bytes], Group]) -> Iterator[tuple[Group, Keys]]:
    """Split a batch into one for each group of its keys."""
    records, at = keys.records, 0
    found: dict[Group, list[bytes]] = {}
    while at < len(records):
        (_expiry_ms, rdb_type, name), first = rdb.head_at(records, at)
        end = rdb.VALUES[rdb_type](records, first) if keys.key_count > 1 else len(records)
        found.setdefault(group_of(name), []).append(records[at:end])
        at = end
    for group, parts in found.items():
        content = b"".join(parts)
        # Compression may hide nearly all of a batch's size in any one of its keys.
        expanded_bytes = keys.expanded_bytes - (len(records) - len(content))
        yield group, keys._replace(records=content, key_count=len(parts), expanded_bytes=expanded_bytes)


def _last_key(last: Keys | bytes) -> bytes:
    # With these limits no value is decoded.
    return rdb.keys_in(last.records, last.key_count, -1, 0)[1][-1][1] if isinstance(last, Keys) else last


def _module_name(identifier: int) -> str:
    # A module type id is nine 6-bit letters followed by a 10-bit version.
    return "".join(_MODULE_LETTERS[identifier >> shift & 63] for shift in range(58, 9, -6))


def can_read(rdb_type: int, version: int) -> bool:
    """Return whether the reader gets past a value of a type."""
    return own_type(rdb_type, version) in _TYPES


def _refusals_of_indexes(items: list[Item], version: int) -> Iterator[Refusal]:
    indexes = saved_indexes(items, version)
    if indexes is None:
        yield Refusal(None, b"indexes", NO_DEFINITION, is_definition=True)
        yield Refusal(None, b"indexes", f"their {UNKNOWN_DETAILS}")
    for name, options, aliases in indexes or ():
        yield Refusal(None, name, NO_DEFINITION, is_definition=True)
        for option in options:
            yield Refusal(None, name, f"an index: {option}, which Redan does not support")
        for alias in aliases:
            yield Refusal(None, alias, f"an alias of the index {quoted(name)}; FT.ALIASADD adds it")


def _is_document_at(content: bytes, at: int) -> tuple[bool, int]:
    try:
        rdb.skip_document(content, at)
    except CutShort:
        raise
    except BadPayload:
        return False, at
    return True, at


def _lacking(module_type: str) -> str:
    if module_type == "ReJSON-RL":
        return "a document in an unknown format; Redan reads versions 3 and 4 of ReJSON-RL"
    return f"a value of the module type {module_type}; Redan has no modules"


def _record(head: bytes, elements: list[bytes]) -> bytes:
    return b"".join([head, encoded_length(len(elements)), *elements])
