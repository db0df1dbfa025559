"""Reads the keys of a running server with SCAN and DUMP, which need neither replication nor administrative commands.

Guarantees: only reads are sent. A key that exists throughout a scan is found. Memory use is that of one batch, or a few
times the payload of the largest key.
Leaves to the caller: keys that change meanwhile, and reading each iterator to its end before the next call.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from io import BytesIO
from itertools import groupby
from typing import Final, NamedTuple

from kvservice.commands.generic.dump import FOOTER_BYTES
from kvservice.migration.buffer import Buffer
from kvservice.migration.rdb_reader import KEY_METADATA, Library, Part, RdbReader, Refusal
from kvservice.migration.source import Pipeline, RefusedError, Source
from kvservice.rdb import file as rdb
from kvservice.rdb.strings import encoded_length
from kvservice.rdb.versions import VALKEY_9

SCAN_KEYS: Final = 1000
"""The source takes about a millisecond for this many."""
PIPELINE_KEYS_MIN, PIPELINE_BYTES = 4, 4 * 1024 * 1024
"""The source buffers the replies of a pipeline, so its length follows the size of the latest payloads."""
RECENT_KEYS: Final = 100_000
"""SCAN repeats keys when the table shrinks. They are those just before the cursor, so only the latest are kept."""
INEXACT_MS: Final = 1000
"""How far an expiry time may be off that is computed from TIME and PTTL."""
KEYSPACE: Final = re.compile(r"db(\d+):keys=(\d+)")
NO_KEY, NO_EXPIRY = -2, -1


class Dump(NamedTuple):
    """What the source has under a name."""

    key: bytes
    payload: bytes | None
    """None if there is no such key."""
    expiry_ms: int | None


class KeyReader:
    """One connection to the source. Its methods raise MigrationError and OSError."""

    def __init__(self, source: Source) -> None:
        self.pipeline = Pipeline(source)
        self._database = 0
        self._pipeline_keys = PIPELINE_KEYS_MIN
        self.inexact_ms = 0
        """How far the expiry times may be off."""
        try:
            # Reading every key would otherwise spoil the source's choice of keys to evict.
            with suppress(RefusedError):
                self.pipeline.ask("CLIENT NO-TOUCH ON")
            self._check_commands()
        except BaseException:
            self.close()
            raise

    def _check_commands(self) -> None:
        """Fail now if keys cannot be read, before the caller changes anything."""
        try:
            self.pipeline.ask("PEXPIRETIME", b"")
        except RefusedError as error:
            if error.is_temporary:
                raise
            self.inexact_ms = INEXACT_MS  # Redis 6
        self.pipeline.ask("SCAN", b"0", b"COUNT", b"1")
        # SCAN hides nothing from a user who may read only some keys, but tracking would. No pattern but * covers this.
        list(self.dumps(0, [b"\0"]))

    def close(self) -> None:
        """Close the connection."""
        self.pipeline.close()

    def time_ms(self) -> int:
        """Return the source's time."""
        return _time_ms(self.pipeline.ask("TIME"))

    def select(self, database: int) -> None:
        """Select a database. A server that has only one may lack SELECT."""
        if database != self._database:
            self.pipeline.ask("SELECT", b"%d" % database)
            self._database = database

    def scan(self, database: int) -> Iterator[list[bytes]]:
        """Yield the names of a database's keys in batches. Other calls may come between two batches."""
        cursor = b"0"
        recent: set[bytes] = set()
        older: set[bytes] = set()
        while True:
            self.select(database)
            cursor, found = self.pipeline.ask("SCAN", cursor, b"COUNT", b"%d" % SCAN_KEYS)
            keys = [key for key in dict.fromkeys(found) if key not in recent and key not in older]
            recent.update(keys)
            if len(recent) > RECENT_KEYS:
                older, recent = recent, set()
            yield keys
            if cursor == b"0":
                return

    def dumps(self, database: int, keys: Sequence[bytes]) -> Iterator[list[Dump]]:
        """Yield the values and expiry times of keys, in batches of a bounded size."""
        self.select(database)
        first = 0
        while first < len(keys):
            some = keys[first : first + self._pipeline_keys]
            first += len(some)
            self.pipeline.send([command for key in some for command in self._commands_for(key)])
            batch: list[Dump] = []
            batch_bytes = total_bytes = 0
            for key in some:
                batch.append(dump := self._receive(key))
                batch_bytes += len(dump.payload or b"")
                if batch_bytes > PIPELINE_BYTES:
                    yield batch
                    batch, batch_bytes, total_bytes = [], 0, total_bytes + batch_bytes
            fitting = len(some) * PIPELINE_BYTES // (total_bytes + batch_bytes + 1)
            self._pipeline_keys = max(PIPELINE_KEYS_MIN, min(fitting, 2 * self._pipeline_keys, SCAN_KEYS))
            yield batch

    def _commands_for(self, key: bytes) -> list[list[bytes]]:
        if self.inexact_ms:
            return [[b"DUMP", key], [b"TIME"], [b"PTTL", key]]
        return [[b"DUMP", key], [b"PEXPIRETIME", key]]

    def _receive(self, key: bytes) -> Dump:
        reply_to = self.pipeline.reply_to
        payload = reply_to("DUMP")
        base_ms = _time_ms(reply_to("TIME")) if self.inexact_ms else 0
        time_ms = reply_to("PTTL" if self.inexact_ms else "PEXPIRETIME")
        if time_ms == NO_KEY:
            return Dump(key, None, None)
        return Dump(key, payload, None if time_ms == NO_EXPIRY else base_ms + time_ms)

    def libraries(self) -> list[Library | Refusal]:
        """Return the function libraries, or a refusal if the server may have some but does not show them."""
        try:
            listed = self.pipeline.ask("FUNCTION LIST WITHCODE")
        except RefusedError as error:
            if error.is_temporary:
                raise
            # A server without functions has no such field, and one that has disabled them counts none.
            count = self.pipeline.info(b"memory").get("number_of_libraries")
            if count == "0" or (count is None and not error.text.startswith("NOPERM")):
                return []
            return [Refusal(None, b"FUNCTION LIST", f"the source's libraries cannot be read: {error.text}")]
        return [Library(fields[fields.index(b"library_code") + 1]) for fields in listed]


def _time_ms(reply: list[bytes]) -> int:
    return int(reply[0]) * 1000 + int(reply[1]) // 1000


def key_counts(fields: dict[str, str]) -> dict[int, int]:
    """Return how many keys each database has that is not empty, from the fields of INFO."""
    found = (KEYSPACE.match(f"{name}:{value}") for name, value in fields.items() if name.startswith("db"))
    return {int(each[1]): int(each[2]) for each in found if each and int(each[2])}


def parts_of(database: int, dumps: Sequence[Dump]) -> Iterator[Part]:
    """Yield the keys that exist as the parts of an RDB file, in which a large collection is divided."""
    existing = [(key, payload, expiry_ms) for key, payload, expiry_ms in dumps if payload]
    for version, group in groupby(existing, lambda dump: int.from_bytes(dump[1][-FOOTER_BYTES:-8], "little")):
        header = (b"VALKEY%03d" if version >= VALKEY_9 else b"REDIS%04d") % version
        content: list[bytes | memoryview] = [header, b"%c%b" % (rdb.DATABASE, encoded_length(database))]
        for key, payload, expiry_ms in group:
            if payload[0] == KEY_METADATA:
                yield Refusal(database, key, "a module has attached data to the key; Redan has no modules")
                continue
            if expiry_ms is not None:
                content.append(b"%c%b" % (rdb.EXPIRY_MS, expiry_ms.to_bytes(8, "little")))
            # In a record, the key goes between the type byte and the value.
            content += (payload[:1], encoded_length(len(key)), key, memoryview(payload)[1:-FOOTER_BYTES])
        content.append(b"%c%b" % (rdb.END, bytes(8)))  # no checksum
        yield from RdbReader(Buffer(BytesIO(b"".join(content)).read)).parts()
