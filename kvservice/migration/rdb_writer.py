"""Converts snapshot chunks (state_machine/snapshot) to a file that Redis or Valkey loads.

An RDB file has version 10, which Redis 7.0 and every later server load, unless the data needs a newer one. No version
has deadlines of hash fields for both Redis and Valkey (rdb/expiring_hashes). An append-only file has: it is an RDB file
of version 10 that is followed by HPEXPIREAT commands.
A snapshot is ordered by slot, so the file may select the same database many times, which Redis accepts.

Guarantees: the file has the function libraries, and the keys and fields that were unexpired at the snapshot's time,
each with its deadline. Indexes are reported, and so is a stream that loses anything. With a selection, it has only
those keys. Memory use is one chunk plus the largest collection, whose length must be written before its elements.
Leaves to the caller: writing ``header`` again at the end, because the version is known only then.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from compression import zstd
from enum import Enum, auto
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from kvservice.commands.generic.dump import CRC_64, crc64
from kvservice.commands.internal.held_deadlines import held_ranks, release_fields, released
from kvservice.commands.scripting.shebang import library_name
from kvservice.keyspace.value_types import VALUE_TYPES_BY_CODE
from kvservice.keyspace.values import STRING_TYPES, text_of
from kvservice.migration.rdb_reader import Refusal
from kvservice.migration.selection import Selection
from kvservice.protocol.encoding import encode_command
from kvservice.rdb import file as rdb
from kvservice.rdb.collections import body_pieces, packed_body
from kvservice.rdb.documents import document_pieces
from kvservice.rdb.expiring_hashes import PIECE, valkey_pieces
from kvservice.rdb.streams import needs_redis_8, stream_pieces
from kvservice.rdb.strings import encoded_length, encoded_strings
from kvservice.rdb.values import STRING
from kvservice.rdb.versions import REDIS_7_0, VALKEY_9, version_for
from kvservice.state_machine.snapshot import parts_and_records_of
from kvservice.state_machine.tables.cluster_settings import ClusterSettings
from kvservice.state_machine.tables.indexes import IndexTable
from kvservice.state_machine.tables.libraries import Libraries
from kvservice.state_machine.tables.registry import TABLE_FORMATS
from kvservice.structures import Collection, Document, ExpiringHash, Stream
from persistence.snapshot_format import KIND_FOOTER, KIND_ZSTD, ChunkHeader

_LIMITS: Final = ClusterSettings().thresholds
STREAM_LOSS: Final = (
    "exported without its idempotent ids, and with entries released by XNACK under a consumer without a name; "
    "--rdb with --for redis keeps both"
)
VALKEY_LIBRARY: Final = re.compile(rb"\bserver\s*\.\s*register_function\b")
NO_INDEXES: Final = "an index or alias, which the file cannot hold; create it again with FT.CREATE or FT.ALIASADD"
ONLY_FOR_VALKEY: Final = "exported, but Redis refuses the whole file until this library says `redis` for `server`"


class Format(Enum):
    """How the data that is newer than Redis 7.2 is written."""

    RDB = auto()
    """Deadlines of fields as in Redis, and streams as all servers have them."""
    REDIS = auto()
    """Streams too as in Redis 8.8, where they need it."""
    VALKEY = auto()
    AOF = auto()


class RdbWriter:
    """Produces the bytes of one file."""

    def __init__(
        self,
        stamp_ms: int,
        chosen: Format,
        append: Callable[[bytes], object],
        report: Callable[[Refusal], None],
        selection: Selection | None = None,
    ) -> None:
        # append: receives the commands that follow the RDB part of an append-only file.
        self._selection = selection
        self._format = chosen
        self._append = append
        self._report = report
        self._pending: list[bytes] = []
        self._write = self._pending.append
        self.stamp_ms = stamp_ms
        self.version = REDIS_7_0
        self._checksum = self._size_bytes = 0
        """Of what follows the header."""
        self._is_first = True
        self._database: int | None = None
        self._last: tuple[int, bytes, int | None, Any] | None = None
        """(database, key, expiry time, value) of the last key, held back because more pieces of it may follow."""
        self.keys = self.libraries = self.reported = 0
        self.has_documents = False
        self._write(b"%c%b" % (rdb.AUXILIARY, encoded_strings([b"ctime", b"%d" % (stamp_ms // 1000)])))

    @property
    def header(self) -> bytes:
        """The first bytes of the file, which always have the same length."""
        return (b"VALKEY%03d" if self.version == VALKEY_9 else b"REDIS%04d") % self.version

    def start(self) -> bytes:
        """Return the bytes that precede a snapshot's: the header, if it is the first."""
        return self.header if self._is_first else b""

    def continued(self, stamp_ms: int) -> RdbWriter:
        """Go on with the snapshot of another shard, which has the same libraries."""
        if self._last is not None:
            self._write_key(*self._last)
        self._last, self._is_first, self.stamp_ms = None, False, stamp_ms
        return self

    def convert(self, chunk: bytes) -> bytes:
        """Take the next chunk; return the next bytes of the file."""
        parts, records = parts_and_records_of(chunk)
        for database, _slot, values, expiries, others in parts:
            for key, code, frozen in others or ():
                if self._last is not None and self._last[:2] == (database, key):
                    _form, items = frozen
                    self._last[3].extend(items)
                    del values[key]
                else:
                    values[key] = VALUE_TYPES_BY_CODE[code].thawed(frozen)
            for (key, value), expiry_ms in zip(values.items(), expiries or [None] * len(values), strict=True):
                if self._last is not None:
                    self._write_key(*self._last)
                self._last = database, key, expiry_ms, value
        for code, record in records if self._selection is None else ():
            if code == TABLE_FORMATS[IndexTable].code:
                self.reported += 1
                self._report(Refusal(None, record[0], NO_INDEXES))
            if code == TABLE_FORMATS[Libraries].code and self._is_first:
                self._write(b"%c%b" % (rdb.FUNCTIONS, encoded_strings([record[0]])))
                self.libraries += 1
                if self._format is not Format.VALKEY and VALKEY_LIBRARY.search(record[0]):
                    self.reported += 1
                    self._report(Refusal(None, library_name(record[0]), ONLY_FOR_VALKEY))
        return self._take()

    def finish(self) -> bytes:
        """Return the last key and the checksum."""
        if self._last is not None:
            self._write_key(*self._last)
        self._write(b"%c" % rdb.END)
        content = self._take()
        checksum: int = CRC_64.combine(crc64(self.header), self._checksum, self._size_bytes)
        return content + checksum.to_bytes(8, "little")

    def _write_key(self, database: int, key: bytes, expiry_ms: int | None, value: Any) -> None:
        head = b"" if database == self._database else b"%c%b" % (rdb.DATABASE, encoded_length(database))
        if expiry_ms is not None:
            expiry_ms = released(expiry_ms)
            if expiry_ms <= self.stamp_ms:
                return
            head += b"%c%b" % (rdb.EXPIRY_MS, expiry_ms.to_bytes(8, "little"))
        if type(value) is ExpiringHash:
            release_fields(value, held_ranks(value))
            value.remove_due(self.stamp_ms, len(value))
            if not len(value):
                return
        if self._selection is not None and not self._selection.takes(database, key):
            return
        self._database = database
        self.keys += 1
        if type(value) in STRING_TYPES:
            self._write(b"%b%c%b" % (head, STRING, encoded_strings([key, text_of(value)])))
            return
        if (body := packed_body(value)) is not None:
            self._write(b"%b%c%b%b" % (head, body[0], encoded_strings([key]), body[1:]))
            return
        pieces = filter(None, self._pieces(database, key, value))
        first = next(pieces)
        self.version = max(self.version, version_for(first[0]))
        # In an RDB record, the key goes between the type byte and the value.
        self._write(head + first[:1] + encoded_strings([key]) + first[1:])
        for piece in pieces:
            self._write(piece)

    def _pieces(self, database: int, key: bytes, value: Collection | Document) -> Iterator[bytes]:
        if isinstance(value, Document):
            self.has_documents = True
            return document_pieces(value)
        if isinstance(value, Stream) and self._format is not Format.REDIS and needs_redis_8(value):
            self.reported += 1
            self._report(Refusal(database, key, STREAM_LOSS))
            return stream_pieces(value, portable=True)
        if isinstance(value, ExpiringHash) and value.earliest_ms is not None:
            if self._format is Format.VALKEY:
                self.version = VALKEY_9
                return valkey_pieces(value)
            if self._format is Format.AOF:
                self._append_deadlines(database, key, value)
                value = value.fields
        return body_pieces(value, _LIMITS)

    def _append_deadlines(self, database: int, key: bytes, value: ExpiringHash) -> None:
        self._append(encode_command([b"SELECT", b"%d" % database]))
        deadlines = value.deadlines
        for first in range(0, len(deadlines), PIECE):
            for deadline_ms, items in groupby(deadlines.range(first, PIECE), key=itemgetter(1)):
                names = [name for name, _deadline_ms in items]
                fields = [b"FIELDS", b"%d" % len(names), *names]
                self._append(encode_command([b"HPEXPIREAT", key, b"%d" % deadline_ms, *fields]))

    def _take(self) -> bytes:
        content = b"".join(self._pending)
        self._pending.clear()
        self._checksum = crc64(content, self._checksum)
        self._size_bytes += len(content)
        return content


def converted(chunks: Iterable[tuple[ChunkHeader, bytes]], writer: RdbWriter) -> Iterator[bytes]:
    """Yield the bytes of the file for the next chunks of a snapshot, as its file stores them."""
    for header, stored in chunks:
        if header.kind != KIND_FOOTER:
            yield writer.convert(zstd.decompress(stored) if header.kind == KIND_ZSTD else stored)
