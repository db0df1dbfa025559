"""Converts snapshot chunks (state_machine/snapshot) to an RDB file of version 10, which Redis 7.0 and later load.

A snapshot is ordered by slot, so the file may select the same database many times, which Redis accepts.
Guarantees: the file has the function libraries and the keys that were unexpired at the snapshot's time. Memory use is
one chunk plus the largest collection, whose length must be written before its elements.
"""

from __future__ import annotations

from typing import Any, Final

from kvservice.commands.generic.dump import VERSION_WRITTEN, crc64
from kvservice.commands.internal.importing import released
from kvservice.keyspace.value_types import VALUE_TYPES_BY_CODE
from kvservice.keyspace.values import STRING_TYPES, text_of
from kvservice.rdb import file as rdb
from kvservice.rdb.collections import body_pieces
from kvservice.rdb.strings import encoded_length, encoded_strings
from kvservice.rdb.values import STRING
from kvservice.state_machine.snapshot import parts_and_records_of
from kvservice.state_machine.tables.cluster_settings import ClusterSettings
from kvservice.state_machine.tables.libraries import Libraries
from kvservice.state_machine.tables.registry import TABLE_FORMATS

_LIMITS: Final = ClusterSettings().thresholds


class RdbWriter:
    """Produces the bytes of one RDB file."""

    def __init__(self, stamp_ms: int) -> None:
        self._pending: list[bytes] = []
        self._write = self._pending.append
        self.stamp_ms = stamp_ms
        self._checksum = 0
        self._database: int | None = None
        self._last: tuple[int, bytes, int | None, Any] | None = None
        """(database, key, expiry time, value) of the last key, held back because more pieces of it may follow."""
        self.keys = self.libraries = 0
        self._write(b"REDIS%04d%c" % (VERSION_WRITTEN, rdb.AUXILIARY))
        self._write(encoded_strings([b"ctime", b"%d" % (stamp_ms // 1000)]))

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
        for code, record in records:
            if code == TABLE_FORMATS[Libraries].code:
                self._write(b"%c%b" % (rdb.FUNCTIONS, encoded_strings([record[0]])))
                self.libraries += 1
        return self._take()

    def finish(self) -> bytes:
        """Return the last key and the checksum."""
        if self._last is not None:
            self._write_key(*self._last)
        self._write(b"%c" % rdb.END)
        return self._take() + self._checksum.to_bytes(8, "little")

    def _write_key(self, database: int, key: bytes, expiry_ms: int | None, value: Any) -> None:
        head = b"" if database == self._database else b"%c%b" % (rdb.DATABASE, encoded_length(database))
        if expiry_ms is not None:
            expiry_ms = released(expiry_ms)
            if expiry_ms <= self.stamp_ms:
                return
            head += b"%c%b" % (rdb.EXPIRY_MS, expiry_ms.to_bytes(8, "little"))
        self._database = database
        self.keys += 1
        if type(value) in STRING_TYPES:
            self._write(b"%b%c%b" % (head, STRING, encoded_strings([key, text_of(value)])))
            return
        pieces = filter(None, body_pieces(value, _LIMITS))
        first = next(pieces)
        # In an RDB record, the key goes between the type byte and the value.
        self._write(head + first[:1] + encoded_strings([key]) + first[1:])
        for piece in pieces:
            self._write(piece)

    def _take(self) -> bytes:
        content = b"".join(self._pending)
        self._pending.clear()
        self._checksum = crc64(content, self._checksum)
        return content
