"""Reads the keys of a running server with SCAN and DUMP, which need neither replication nor administrative commands.

The source holds the replies of a pipeline in its memory, so values are measured first, and pipelines keep to the limits
of migration/source_memory. A value of unknown size is read alone. If the source has too little room for the values to
grow in between, strings are read with GETRANGE, whose reply cannot be larger than was asked for.

Guarantees: only reads are sent. A key that exists throughout a scan is found, whatever INFO counts. No reply is
outstanding while the caller has control. Memory use is that of one batch, or a few times the largest payload.
Leaves to the caller: keys that change meanwhile.
"""

from __future__ import annotations

import re
from bisect import bisect
from collections.abc import Iterator, Sequence
from contextlib import suppress
from io import BytesIO
from itertools import accumulate, groupby
from typing import Any, Final, NamedTuple

from kvservice.commands.generic.dump import FOOTER_BYTES
from kvservice.migration.buffer import Buffer
from kvservice.migration.errors import MigrationError
from kvservice.migration.rdb_reader import KEY_METADATA, Library, Part, RdbReader, Refusal, can_read
from kvservice.migration.source import CHANGES, CLOSED, Pipeline, RefusedError, Source, change_count, check_server
from kvservice.migration.source_memory import SourceMemory
from kvservice.rdb import file as rdb
from kvservice.rdb.strings import encoded_length
from kvservice.rdb.versions import VALKEY_9, unknown_in
from kvservice.settings.printable import quoted

SCAN_KEYS: Final = 1000
"""The source takes about a millisecond for this many."""
FIRST_KEYS: Final = 2
"""How many names are asked for, or values measured, while nothing is known about them. The number then doubles."""
BATCH_BYTES, BATCH_PIPELINES = 4 * 1024 * 1024, 32
"""A batch ends at either, so that the sizes of its values and the source's free memory are recent."""
FRAMING_BYTES: Final = 64
"""What the replies about a key take besides its value."""
RECENT_KEYS: Final = 100_000
"""SCAN repeats keys when the table shrinks. They are those just before the cursor, so only the latest are kept."""
PROBED_DATABASES, DATABASES_MAX = 16, 65536
"""How many databases are looked into in one round trip, and in all. Later ones are found only by INFO."""
NO_DATABASE: Final = 2**31 - 1
"""No server has this many databases."""
NOTHING: Final = [b"0", []]
"""The reply to SCAN in an empty database."""
INEXACT_MS: Final = 1000
"""How far an expiry time may be off that is computed from TIME and PTTL."""
KEYSPACE: Final = re.compile(r"db(\d+):keys=(\d+)(?:,expires=(\d+))?")
ANY_KEY: Final = b"\0"
"""No key pattern of an ACL but * covers this name."""
STRING_HEAD, STRING_FOOTER = b"\0", (9).to_bytes(2, "little") + bytes(8)
"""What surrounds a string in a payload of Redis 6. Nothing here reads the checksum."""
HEADER_VERSION_MAX: Final = 999
NO_KEY, NO_EXPIRY = -2, -1


class Dump(NamedTuple):
    """What the source has under a name."""

    key: bytes
    payload: bytes | None
    """None if there is no such key."""
    expiry_ms: int | None


class _Measured(NamedTuple):
    """A key, shortly before it is read."""

    key: bytes
    size_bytes: int | None
    """None if the source does not tell."""
    is_string: bool


class KeyReader:
    """One connection to the source. Its methods raise MigrationError and OSError."""

    def __init__(self, source: Source, memory: SourceMemory) -> None:
        self.pipeline = Pipeline(source)
        self._memory = memory
        self._database = 0
        self._batch_keys = FIRST_KEYS
        try:
            check_server(source, self.info())
            # Reading every key would otherwise spoil the source's choice of keys to evict.
            with suppress(RefusedError):
                self.pipeline.ask("CLIENT NO-TOUCH ON")
            self.inexact_ms = 0 if self._allows([b"PEXPIRETIME", ANY_KEY]) else INEXACT_MS  # Redis 6
            """How far the expiry times may be off."""
            self._measures_any = self._allows(_memory_usage(ANY_KEY))
            self._measures_strings = self._allows(
                [b"TYPE", ANY_KEY], [b"STRLEN", ANY_KEY], [b"GETRANGE", ANY_KEY, b"0", b"0"]
            )
            # Fail now if keys cannot be read, before the caller changes anything. SCAN hides nothing from a user who
            # may read only some keys, but tracking would.
            self.pipeline.ask("SCAN", b"0", b"COUNT", b"1")
            self.pipeline.ask("DUMP", ANY_KEY)
            self._expiry_of(self.pipeline.replies(self._expiry_commands(ANY_KEY)))
            if not self._measures_any:
                memory.warn_of_unknown_sizes()
        except BaseException:
            self.close()
            raise

    def _allows(self, *commands: list[bytes]) -> bool:
        return not any(_is_refusal(reply) for reply in self.pipeline.replies(commands))

    def close(self) -> None:
        """Close the connection."""
        self.pipeline.close()

    def info(self) -> dict[str, str]:
        """Return the fields of INFO, which also update the limits."""
        fields = self.pipeline.info()
        self._memory.note(fields)
        return fields

    def time_ms(self) -> int:
        """Return the source's time."""
        return _time_ms(self.pipeline.ask("TIME"))

    def select(self, database: int) -> None:
        """Select a database. A server that has only one may lack SELECT."""
        if database != self._database:
            self.pipeline.ask("SELECT", b"%d" % database)
            self._database = database

    def databases(self) -> set[int]:
        """Return the databases that have keys. Each is looked into, because INFO may count none, as that of Kvrocks."""
        counted = set(key_counts(self.info()))
        self.select(0)
        found = set() if self.pipeline.ask("SCAN", b"0", b"COUNT", b"1") == NOTHING else {0}
        if self._allows([b"SELECT", b"%d" % NO_DATABASE]):
            self._database = NO_DATABASE
            return found | counted  # it ignores SELECT, and would show the same keys under every number
        refusal = self._probe(found)
        counted.update(key_counts(self.info()))
        if refusal is not None and refusal.text.startswith("NOPERM") and found and not counted:
            raise refusal  # nothing shows what the other databases have
        for database in counted - found:
            self.select(database)  # a missing permission should show before anything is copied
        return found | counted

    def _probe(self, found: set[int]) -> RefusedError | None:
        """Add the databases after 0 that have keys, and return the error for the first that cannot be selected."""
        for first in range(1, DATABASES_MAX, PROBED_DATABASES):
            numbers = range(first, first + PROBED_DATABASES)
            pairs = (([b"SELECT", b"%d" % number], [b"SCAN", b"0", b"COUNT", b"1"]) for number in numbers)
            replies = self.pipeline.replies([command for pair in pairs for command in pair])
            refusal = None
            for number, selected, scanned in zip(numbers, replies[::2], replies[1::2], strict=True):
                if isinstance(selected, RefusedError):
                    refusal = refusal or selected
                    continue
                self._database = number
                if scanned != NOTHING:
                    found.add(number)
            if refusal is not None:
                return refusal
        return None

    def scan(self, database: int) -> Iterator[list[bytes]]:
        """Yield the names of a database's keys in batches. Other calls may come between two batches."""
        cursor, count, longest, total = b"0", FIRST_KEYS, 0, 0
        recent: set[bytes] = set()
        older: set[bytes] = set()
        before = self.info()
        while True:
            self.select(database)
            cursor, found = self.pipeline.ask("SCAN", cursor, b"COUNT", b"%d" % count)
            keys = [key for key in dict.fromkeys(found) if key not in recent and key not in older]
            recent.update(keys)
            if len(recent) > RECENT_KEYS:
                older, recent = recent, set()
            total += len(keys)
            yield keys
            if cursor == b"0":
                _check_count(database, total, before, self.info())
                return
            # Names cannot be measured, but they come in the order of their hashes, so those so far are a fair sample.
            longest = max(longest, max(map(len, found), default=0))
            fitting = self._memory.replies_bytes_max // (longest + FRAMING_BYTES)
            count = max(1, min(fitting, 2 * count, SCAN_KEYS))

    def dumps(self, database: int, keys: Sequence[bytes]) -> Iterator[list[Dump]]:
        """Yield the values and expiry times of keys, in batches of a bounded size."""
        first = 0
        while first < len(keys):
            some = keys[first : first + self._batch_keys]
            # A source that is paused keeps the commands, which have the names.
            some = some[: max(1, bisect([*accumulate(map(len, some))], self._memory.replies_bytes_max))]
            batch = self._batch(database, some)
            first += len(batch)
            # What was measured but not read is measured again, which takes long for a large collection.
            most = len(batch) if len(batch) < len(some) else max(self._batch_keys, 2 * len(batch))
            self._batch_keys = min(most, SCAN_KEYS)
            yield batch

    def _batch(self, database: int, keys: Sequence[bytes]) -> list[Dump]:
        """Measure keys, and read the first of them: at least one."""
        self.select(database)
        self.info()
        measured = self._measure(keys)
        in_ranges = self._memory.dumps_max < len(keys)
        batch: list[Dump] = []
        batch_bytes = 0
        for _ in range(BATCH_PIPELINES):
            some = self._fitting(measured[len(batch) :], in_ranges=in_ranges)
            try:
                dumps = self._read(some, in_ranges=in_ranges) if len(some) > 1 else [self._read_one(some[0])]
            except ConnectionResetError:
                raise ConnectionAbortedError(
                    f"{CLOSED} while db{database} {quoted(some[0].key[:100])} was read; its log says why "
                    "(client-output-buffer-limit?)"
                ) from None
            for each, dump in zip(some, dumps, strict=True):
                batch += [dump] if dump else self._batch(database, [each.key])
                batch_bytes += len(batch[-1].payload or b"")
            if len(batch) == len(keys) or batch_bytes > BATCH_BYTES:
                break
        return batch

    def _measure(self, keys: Sequence[bytes]) -> list[_Measured]:
        kinds = self.pipeline.replies([[b"TYPE", key] for key in keys]) if self._measures_strings else [b""] * len(keys)
        commands = {
            key: [b"STRLEN", key] if kind == b"string" else _memory_usage(key)
            for key, kind in zip(keys, kinds, strict=True)
            if kind == b"string" or (self._measures_any and kind != b"none")
        }
        sizes = dict(zip(commands, self.pipeline.replies([*commands.values()]), strict=True))
        return [
            # A key that does not exist is read like an empty string, in case that it has been created since.
            _Measured(key, 0, True)
            if kind == b"none"
            else _Measured(key, size if isinstance(size := sizes.get(key), int) else None, kind == b"string")
            for key, kind in zip(keys, kinds, strict=True)
        ]

    def _fitting(self, measured: list[_Measured], *, in_ranges: bool) -> list[_Measured]:
        """Return the first keys that may be read in one pipeline: at least one."""
        bytes_left, dumps_left = self._memory.replies_bytes_max, self._memory.dumps_max
        for count, (_key, size_bytes, is_string) in enumerate(measured):
            bytes_left -= _range_bytes(bytes_left if size_bytes is None else size_bytes) + FRAMING_BYTES
            dumps_left -= not (in_ranges and is_string)
            if bytes_left < 0 or dumps_left < 0:
                return measured[: max(1, count)]
        return measured

    def _read(self, measured: list[_Measured], *, in_ranges: bool) -> Sequence[Dump | None]:
        """Read keys in one pipeline. None stands for a string that has changed, and must be measured again."""
        commands: list[list[bytes]] = []
        for key, size_bytes, is_string in measured:
            # The value comes last, because Redis evicts before a command, and may have sent the reply by the next one.
            commands += self._expiry_commands(key)
            is_range = in_ranges and is_string
            commands.append(
                [b"GETRANGE", key, b"0", b"%d" % _range_bytes(size_bytes or 0)] if is_range else [b"DUMP", key]
            )
        replies, step = self.pipeline.replies(commands), len(commands) // len(measured)
        dumps: list[Dump | None] = []
        for end, (key, size_bytes, is_string) in zip(range(step - 1, len(replies), step), measured, strict=True):
            expiry_ms, value = self._expiry_of(replies[end - step + 1 : end]), replies[end]
            if expiry_ms == NO_KEY:
                value = None
            elif in_ranges and is_string:
                # GETRANGE does not tell an empty string from a deleted one.
                if not (isinstance(value, bytes) and 0 < len(value) <= _range_bytes(size_bytes or 0)):
                    dumps.append(None)
                    continue
                value = _payload_of([value])
            elif isinstance(value, RefusedError):
                raise value
            dumps.append(Dump(key, value, None if value is None or expiry_ms == NO_EXPIRY else expiry_ms))
        return dumps

    def _read_one(self, measured: _Measured) -> Dump | None:
        key, size_bytes, is_string = measured
        if size_bytes is not None:
            if is_string and size_bytes > self._memory.value_bytes_max and (dump := self._read_long(key, size_bytes)):
                return dump
            self._memory.admit(f"reading db{self._database} {quoted(key[:100])}", size_bytes)
        return self._read([measured], in_ranges=False)[0]

    def _read_long(self, key: bytes, size_bytes: int) -> Dump | None:
        """Read a string in pieces, twice. Return None if it has changed, because the pieces may not belong together."""
        step = self._memory.replies_bytes_max
        # The last range reaches beyond the end, so that a string which has grown is noticed.
        ranges = [[b"GETRANGE", key, b"%d" % at, b"%d" % (at + step - 1)] for at in range(0, size_bytes + 1, step)]
        pieces = [self.pipeline.replies([command])[0] for command in ranges]
        expiry_ms = self._expiry_of(self.pipeline.replies(self._expiry_commands(key)))
        if expiry_ms == NO_KEY or sum(len(piece) for piece in pieces if isinstance(piece, bytes)) != size_bytes:
            return None
        if any(self.pipeline.replies([command]) != [piece] for command, piece in zip(ranges, pieces, strict=True)):
            return None
        return Dump(key, _payload_of(pieces), None if expiry_ms == NO_EXPIRY else expiry_ms)

    def _expiry_commands(self, key: bytes) -> list[list[bytes]]:
        return [[b"TIME"], [b"PTTL", key]] if self.inexact_ms else [[b"PEXPIRETIME", key]]

    def _expiry_of(self, replies: list[Any]) -> int:
        """Return the expiry time, NO_KEY or NO_EXPIRY from the replies to ``_expiry_commands``."""
        for reply in replies:
            if isinstance(reply, RefusedError):
                raise reply
        time_ms: int = replies[-1]
        return time_ms + _time_ms(replies[0]) if self.inexact_ms and time_ms >= 0 else time_ms

    def libraries(self) -> list[Library | Refusal]:
        """Return the function libraries, or a refusal if the server may have some but does not show them."""
        try:
            names = [fields[fields.index(b"library_name") + 1] for fields in self.pipeline.ask("FUNCTION LIST")]
            # One at a time, because their code can have any size.
            listed = [each for name in names for each in self.pipeline.ask("FUNCTION LIST WITHCODE LIBRARYNAME", name)]
        except RefusedError as error:
            if error.is_temporary:
                raise
            # A server without functions has no such field, and one that has disabled them counts none.
            count = self.pipeline.info(b"memory").get("number_of_libraries")
            if count == "0" or (count is None and not error.text.startswith("NOPERM")):
                return []
            return [Refusal(None, b"FUNCTION LIST", f"the source's libraries cannot be read: {error.text}")]
        # LIBRARYNAME ignores case, so a library may be listed twice.
        return [*dict.fromkeys(Library(fields[fields.index(b"library_code") + 1]) for fields in listed)]


def _is_refusal(reply: object) -> bool:
    return isinstance(reply, RefusedError) and not reply.text.startswith("WRONGTYPE")


def _memory_usage(key: bytes) -> list[bytes]:
    # A sample would miss one long element. Visiting all of them is still faster than the DUMP that follows.
    return [b"MEMORY", b"USAGE", key, b"SAMPLES", b"0"]


def _range_bytes(size_bytes: int) -> int:
    """Return how long a value may have become and still be read, so that a small change costs no further round trip."""
    return size_bytes + size_bytes // 8 + 16


def _payload_of(pieces: list[bytes]) -> bytes:
    return b"".join([STRING_HEAD, encoded_length(sum(map(len, pieces))), *pieces, STRING_FOOTER])


def _check_count(database: int, found: int, before: dict[str, str], after: dict[str, str]) -> None:
    """Raise MigrationError if a scan has found fewer keys than INFO shows to have been there all the time."""
    name = f"db{database}"
    if CHANGES not in before or change_count(before) != change_count(after):
        return
    lines = [KEYSPACE.match(f"{name}:{fields.get(name)}") for fields in (before, after)]
    lasting = min(int(line[2]) - int(line[3]) if line and line[3] else 0 for line in lines)
    if found < lasting:
        raise MigrationError(f"SCAN finds {found:,} keys in {name}, but INFO counts {lasting:,} that do not expire")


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
        header = (b"VALKEY%03d" if version >= VALKEY_9 else b"REDIS%04d") % min(version, HEADER_VERSION_MAX)
        content: list[bytes | memoryview] = [header, b"%c%b" % (rdb.DATABASE, encoded_length(database))]
        for key, payload, expiry_ms in group:
            if payload[0] == KEY_METADATA:
                yield Refusal(database, key, "a module has attached data to the key; Redan has no modules")
                continue
            if not can_read(payload[0], version):
                yield Refusal(database, key, f"it has {unknown_in(payload[0], version)}")
                continue
            if expiry_ms is not None:
                content.append(b"%c%b" % (rdb.EXPIRY_MS, expiry_ms.to_bytes(8, "little")))
            # In a record, the key goes between the type byte and the value.
            content += (payload[:1], encoded_length(len(key)), key, memoryview(payload)[1:-FOOTER_BYTES])
        content.append(b"%c%b" % (rdb.END, bytes(8)))  # no checksum
        yield from RdbReader(Buffer(BytesIO(b"".join(content)).read)).parts()
