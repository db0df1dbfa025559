"""Reduces keys and libraries to summaries that are equal if their content is, whatever server has encoded them.

A key has one summary, and one more for each thing in it that expires by itself or is worth naming: a hash field with an
expiry time, a consumer group, its consumers and its pending entries. A digest is the sum of the 64-bit hashes of the
elements, so a large collection is read piece by piece, and a set in any order.

Not summarized, because reads change them and Redis does not replicate them: the cached count of a HyperLogLog, when a
consumer was last seen, and a stream's counters of idempotent ids.
Guarantees: memory use is that of one part.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec
from xxhash import xxh3_64_intdigest

from kvservice.commands.hyperloglog import registers
from kvservice.commands.hyperloglog.registers_compiled import is_valid, registers_of
from kvservice.commands.scripting.shebang import library_name
from kvservice.documents.spelling import SpellingError
from kvservice.errors import RequestError
from kvservice.migration.document_floats import split_floats
from kvservice.migration.errors import MigrationError
from kvservice.migration.rdb_reader import Keys, Library, Piece
from kvservice.rdb import expiring_hashes, streams
from kvservice.rdb.documents import is_document, read_document
from kvservice.rdb.file import head_at, keys_in
from kvservice.rdb.strings import BadPayload
from kvservice.rdb.values import reader_of
from kvservice.settings.printable import quoted
from kvservice.structures.streams import ID_BYTES, Group, Stream, parts_of_id, texts_in
from replication.feature_level import NEWEST_LEVEL

LIBRARIES: Final = -1
"""Stands for the database in the summary of a library."""
NEVER: Final = (1 << 63) - 1
"""The expiry time of what does not expire. Like a digest, it fits a signed 64-bit integer."""
UNITS: Final = {
    "string": "bytes", "list": "elements", "set": "members", "zset": "members", "hash": "fields", "stream": "entries",
}  # fmt: skip
VALUE, ENTRIES_READ, CONSUMER, DELIVERIES = "value", "entries-read", "consumer", "deliveries"
"""Kinds of details. The size of the first two is their whole content."""

_encode: Final = msgspec.msgpack.Encoder().encode


class Summary(NamedTuple):
    """A key, a library, or a detail of a key."""

    database: int
    key: bytes
    detail: str
    """Names the detail for the user. It is empty for the key itself."""
    kind: str
    """The type of a key, or the kind of a detail."""
    size: str
    """For messages. It may differ although the content is equal."""
    digest: int | None
    """None if the source's format lacks this detail."""
    expiry_ms: int
    gone_ms: int
    """When it no longer exists. A hash also ends with its last field."""
    floats: bytes = b""
    """Those of a document, which its digest leaves out (migration/document_floats)."""


def is_unreplicated(source: Summary | None, cluster: Summary | None) -> bool:
    """Return whether a replica of the source could have this difference too.

    Redis does not replicate a consumer that a read or claim without a result creates, nor the delivery of an entry that
    its consumer reads again. Up to 7.2, it does not replicate entries-read.
    """
    if source is None or cluster is None:
        return source is not None and source.kind == CONSUMER
    return source.kind == ENTRIES_READ or (source.kind == DELIVERIES and int(source.size) > int(cluster.size))


class Summarizer:
    """Summarizes the parts of one RDB file or scan, in their order."""

    def __init__(self) -> None:
        self._open: _Collection | None = None

    def summaries(self, part: Keys | Piece | Library) -> Iterator[Summary]:
        """Yield the summaries that a part completes. Raise MigrationError."""
        try:
            match part:
                case Keys():
                    yield from _of_keys(part)
                case Piece():
                    (expiry_ms, rdb_type, key), at = head_at(part.record, 0)
                    if part.is_first:
                        self._open = _Collection(part.database, key, expiry_ms)
                    assert self._open is not None
                    yield from self._open.add(bytes((rdb_type,)) + part.record[at:], is_last=part.is_last)
                case Library(source):
                    name = source[:100]
                    with suppress(RequestError):
                        name = library_name(source)
                    yield Summary(LIBRARIES, name, "", "library", "", _digest([source]), NEVER, NEVER)
        except BadPayload:
            raise MigrationError("it is damaged: a value cannot be read") from None


def _digest(items: Iterable[object]) -> int:
    return sum(map(xxh3_64_intdigest, map(_encode, items))) & NEVER


def _of_keys(keys: Keys) -> Iterator[Summary]:
    strings, others = keys_in(keys.records, keys.key_count, NEVER, NEVER)
    for expiry_ms, key, text in strings:
        digest = xxh3_64_intdigest(_registers_of(text) if text.startswith(registers.MAGIC) else text) & NEVER
        due_ms = NEVER if expiry_ms is None else expiry_ms
        yield Summary(keys.database, key, "", "string", f"{len(text):,} bytes", digest, due_ms, due_ms)
    for expiry_ms, key, body in others:
        if is_document(body):
            due_ms = NEVER if expiry_ms is None else expiry_ms
            size, digest, floats = _of_document(body)
            yield Summary(keys.database, key, "", "document", size, digest, due_ms, due_ms, floats)
        else:
            yield from _Collection(keys.database, key, expiry_ms).add(body, is_last=True)


def _of_document(body: bytes) -> tuple[str, int, bytes]:
    """Return size, digest and floats. The order of names does not count, because deleting one changes it in Redis."""
    try:
        text = read_document(body).text
    except RequestError:
        return "beyond Redan's limits", 0, b""
    except SpellingError as error:
        raise MigrationError(error.text) from None
    rest, floats = split_floats(text)
    return f"{len(text):,} bytes", _digest([rest]), floats


def _registers_of(text: bytes) -> bytes:
    """Return the registers of a HyperLogLog, which may be sparse or dense; any other string as it is."""
    return registers_of(text) or text if is_valid(text) else text


class _Collection:
    """A collection of which some pieces have been read."""

    def __init__(self, database: int, key: bytes, expiry_ms: int | None) -> None:
        self._database = database
        self._key = key
        self._expiry_ms = NEVER if expiry_ms is None else expiry_ms
        self._count = self._digest = 0
        self._last_element_ms = 0
        """When the last element expires."""

    def add(self, body: bytes, *, is_last: bool) -> Iterator[Summary]:
        if body[0] in streams.TYPES:
            kind = "stream"
            yield from self._add_stream(body, is_last=is_last)
        elif body[0] in expiring_hashes.TYPES:
            kind = "hash"
            yield from self._add_expiring(body)
        else:
            reader = reader_of(body)
            kind = reader.type_name.decode()
            items: Any  # of the kind that the type has
            for items in reader.read(body, 1):
                if kind == "list":
                    items = list(enumerate(items, self._count))
                elif kind == "zset":
                    items = [(member, score + 0.0) for member, score in items]  # some encodings turn -0 into 0
                self._add(items)
        if is_last:
            gone_ms = self._expiry_ms if kind == "stream" else min(self._expiry_ms, self._last_element_ms)
            size = f"{self._count:,} {UNITS[kind]}"
            yield Summary(self._database, self._key, "", kind, size, self._digest, self._expiry_ms, gone_ms)

    def _add(self, items: Sequence[object]) -> None:
        self._count += len(items)
        self._digest = self._digest + _digest(items) & NEVER
        if items:
            self._last_element_ms = NEVER

    def _detail(self, name: str, size: str, digest: int | None, expiry_ms: int = NEVER) -> Summary:
        return Summary(self._database, self._key, name, "", size, digest, expiry_ms, min(expiry_ms, self._expiry_ms))

    def _add_expiring(self, body: bytes) -> Iterator[Summary]:
        for fields in expiring_hashes.fields_of(body):
            self._add([(name, value) for name, value, due_ms in fields if not due_ms])
            for name, value, due_ms in fields:
                if due_ms:
                    self._count += 1
                    self._last_element_ms = max(self._last_element_ms, due_ms)
                    yield self._detail(
                        f"expiring field {quoted(name)}", f"{len(value):,} bytes", _digest([value]), due_ms
                    )

    def _add_stream(self, body: bytes, *, is_last: bool) -> Iterator[Summary]:
        stream = Stream()
        streams.extend_stream(stream, body, is_last=is_last, level=NEWEST_LEVEL)
        self._add([(entry_id.to_bytes(ID_BYTES), texts_in(texts)) for entry_id, texts in stream.entries])
        if not is_last:
            return
        has_counters = body[0] != streams.STREAM_5
        yield self._value("last id", _shown_id(stream.last_id))
        if has_counters:
            yield self._value("counters", f"{stream.added:,} added and {_shown_id(stream.deleted_id)} deleted last")
        else:
            yield self._detail("counters", "", None)
        for name, group in stream.groups.shared.items():
            yield from self._of_group(f"group {quoted(name)}", group)
        if (idempotence := stream.idempotence) is not None:
            for producer, ids in idempotence.producers():
                for text, entry_id in ids.items():
                    due_ms = min(NEVER, parts_of_id(entry_id)[0] + 1000 * idempotence.duration_s)
                    title, entry = f"idempotent id {quoted(text)} of {quoted(producer)}", _shown_id(entry_id)
                    yield self._detail(title, entry, _digest([entry]), due_ms)

    def _of_group(self, title: str, group: Group) -> Iterator[Summary]:
        yield self._value(title, f"delivered up to {_shown_id(group.last_id)}")
        yield self._value(f"{title}, entries-read", "unknown" if group.read is None else str(group.read), ENTRIES_READ)
        for name in group.consumers.shared:
            yield self._value(f"{title}, consumer {quoted(name)}", "", CONSUMER)
        owners = ((entry_id.to_bytes(ID_BYTES), entry.consumer) for entry_id, entry in group.pending)
        yield self._detail(f"{title}, pending entries", f"{len(group.pending):,}", _digest(owners))
        deliveries = ((entry_id.to_bytes(ID_BYTES), entry.time_ms, entry.times) for entry_id, entry in group.pending)
        total = str(sum(entry.times for _entry_id, entry in group.pending))
        yield self._detail(f"{title}, deliveries", total, _digest(deliveries))._replace(kind=DELIVERIES)

    def _value(self, name: str, text: str, kind: str = VALUE) -> Summary:
        return self._detail(name, text, _digest([text]))._replace(kind=kind)


def _shown_id(entry_id: int) -> str:
    return "{}-{}".format(*parts_of_id(entry_id))
