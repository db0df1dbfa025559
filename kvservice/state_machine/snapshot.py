"""Encodes the state as a snapshot while commands keep running, and loads a snapshot.

A walk encodes the keys bucket by bucket (keyspace/key_table), copy-on-write: before a bucket that it has not reached
changes, it is saved. So the snapshot shows the state at the start of the walk, and the first write to a bucket takes
a few microseconds longer. Short strings and integers are encoded at once, and then need less memory than in the table.
Other values are copied (state_machine/snapshot_values).

Layout of a chunk: msgpack [parts, answers, end]. A part is [database, slot, {key: int | bytes | nil}, expiries,
others]: ``expiries`` is nil or one expiry time (ms) or nil for each key in order, ``others`` holds [key, type code,
frozen value] for each nil. A large collection comes in pieces, each alone in a part: if the part before had the
same key, the items are appended to that collection. From feature level 4 on, a paged string comes in pieces too.
A slot can have many parts, and parts come in no order of slots or databases.
Chunks with answers (the replies stored for request ids, oldest first) follow those with parts.
``end`` is nil except in the last chunk, where it is [{database: number of keys}, state of the digest's chain or nil].
Chunks with records of tables (state_machine/tables/registry) come last and have a fourth element: [[code, record], …].
Version 1 wrote [parts, {database: number of keys} or nil]; that is read too.

Guarantees: loading gives the same keys. A chunk is at most a little over 256 KiB, unless a single string or answer is
larger. FLUSHALL or SWAPDB during the walk does not affect it.
Leaves to the caller: calling ``save_before`` ahead of every change; checksums and compression (persistence/snapshot).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

import google_crc32c
import msgspec

from kvservice.keyspace.database import Database, TooFewDatabases
from kvservice.keyspace.key_table import SLOT_PLACES, KeyTable, Walk
from kvservice.keyspace.slots import SLOTS
from kvservice.keyspace.value_types import VALUE_TYPES_BY_CODE
from kvservice.keyspace.values import Value
from kvservice.state_machine.digest import ChainState
from kvservice.state_machine.snapshot_values import CHUNK_BYTES, Other, Plain, ValueCopies
from kvservice.state_machine.tables.registry import CLASSES_BY_CODE, Record, StateTables
from kvservice.state_machine.tables.request_ids import Answer, RequestIdTable
from kvservice.structures.untracked import untracked
from replication.feature_level import NEWEST_LEVEL

MANY_BUCKETS: Final = 128
"""Less than a hundredth of the data."""

ARRAY: Final = b"\xdd\x00\x00\x00\x00"
"""An array whose length is filled in when the chunk is closed."""
OPENING: Final = b"\x93" + ARRAY
"""The msgpack header of an array of three, and that of its first element."""
OPENING_1: Final = 0x92
"""First byte of a chunk of version 1: an array of two."""
OPENING_TABLES: Final = 0x94
"""First byte of a chunk with records of tables: an array of four."""

DIGEST_MASK: Final = (1 << 64) - 1

Part = tuple[int, int, Plain, list[int | None] | None, list[Other] | None]

End = tuple[dict[int, int], ChainState | None]

_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(tuple[list[Part], list[Answer], End | None])
_decoder_tables: Final = msgspec.msgpack.Decoder(tuple[list[Part], list[Answer], End | None, list[tuple[int, Any]]])
_decoder_1: Final = msgspec.msgpack.Decoder(tuple[list[Part], dict[int, int] | None])


class SnapshotDataDamaged(Exception):  # noqa: N818 - says what is the case
    """A chunk is malformed, or chunks are missing."""


class SnapshotDataTooNew(SnapshotDataDamaged):
    """A chunk contains data that only a newer version can read."""


def parts_of(chunk: bytes) -> Iterator[tuple[int, dict[bytes, Value], Sequence[int | None]]]:
    """Yield (database, values by key, expiry time in ms or None for each key) for each part of a chunk.

    A large value comes in consecutive pieces, each alone in its part. A part whose key and database are those of
    the previous part, in this chunk or the one before, continues that value. Only the first piece has the expiry
    time; the others have None.
    """
    for index, _slot, plain, expiries, others in _decoder.decode(chunk)[0]:
        for key, code, frozen in others or ():
            plain[key] = VALUE_TYPES_BY_CODE[code].thawed(frozen)
        values: dict[bytes, Value] = plain  # type: ignore[assignment]  # no nil is left
        yield index, values, expiries if expiries is not None else [None] * len(values)


def parts_and_records_of(chunk: bytes) -> tuple[list[Part], list[tuple[int, Record]]]:
    """Return the parts of a chunk, with their values still frozen, and its table records."""
    if chunk[0] == OPENING_TABLES:
        parts, _answers, _end, records = _decoder_tables.decode(chunk)
        return parts, records
    return _decoder.decode(chunk)[0], []


class SnapshotWalk:
    """Encodes the state of one moment in chunks: databases, request-id replies, tables and the digest chain."""

    def __init__(
        self,
        databases: Sequence[Database],
        answers: Sequence[Answer] = (),
        chain: ChainState | None = None,
        tables: Sequence[tuple[int, Iterable[Record]]] = (),
        level: int = NEWEST_LEVEL,
    ) -> None:
        # tables: the records of each, by its code. level: the feature level of those who read the chunks.
        self._level = level
        self._answers = deque(answers)
        self._chain = chain
        self._records = ((code, record) for code, records in tables for record in records)
        self._next_record = next(self._records, None)
        self._walks = [(db.index, Walk(db.table)) for db in databases if db.key_count]
        """Those that are not done. Each keeps its table from lazy free if that is flushed."""
        self._exposed = self._walks
        """Those whose tables can still change. Both lists are replaced, never changed."""
        self._databases = {db.index: db for db in databases}
        self._is_saved = bytearray(SLOTS)
        """1 for the slots that a write has found saved in all databases."""
        self._copied_buckets = 0
        self._kept: deque[tuple[int, bytes] | ValueCopies] = deque()
        """What is saved, but in no chunk yet: encoded parts with their numbers of keys, and copies."""
        self._scratch = bytearray()
        self._key_counts = {index: 0 for index, _walk in self._walks}
        self.is_finished = self.is_abandoned = False
        self.on_many_copied: Callable[[], None] = lambda: None
        """Called again and again while writes copy buckets faster than they are encoded; never by ``next_slice``."""
        self.encoded_bytes = 0
        self.digest = 0
        """Sum of the CRC-32C of all chunks, modulo 2^64."""

    @property
    def items(self) -> int:
        """Return how many keys are saved so far."""
        return sum(self._key_counts.values())

    def save_before(self, slot: int, key: bytes) -> None:
        """Copy a key and its neighbours unless it is saved already; call it before the key changes. Hot path."""
        if self._is_saved[slot]:
            return
        is_saved = True
        for index, walk in self._exposed:
            span = walk.take_around(key)
            if span and walk.table.count_in_slot(slot) and self._save(index, walk.table, *span):
                self._copied_buckets += 1
                if self._copied_buckets % MANY_BUCKETS == 0:
                    self._after_many_copied()
                    if self.is_abandoned:
                        return
            is_saved = is_saved and walk.is_done_with(slot)
        self._is_saved[slot] = is_saved

    def _after_many_copied(self) -> None:
        # A retired table never changes again, so writes to its successor need not copy it. It is not enough that no
        # database has the table: a script's flush only moves it aside, and may be undone (state_machine/journal).
        retired = {id(table) for db in self._databases.values() for table in db.retired}
        self._exposed = [(index, walk) for index, walk in self._exposed if id(walk.table) not in retired]
        if len(self._kept) > 2 * len(self._walks):
            self.on_many_copied()

    def _save(self, index: int, table: KeyTable, first: int, end: int) -> bool:
        """Save the keys of a span that has at most one bucket; return whether there are any."""
        others: list[Any] = []
        values, times = table.entries_in(first, end, others)
        slot = (end - 1) // SLOT_PLACES
        if values:
            # ``encode`` would return an object with room to spare.
            _encoder.encode_into((index, slot, values, times, None), self._scratch)
            self._kept.append(untracked((len(values), bytes(self._scratch))))
        if others:
            self._kept.append(ValueCopies(index, slot, others, self._level))
        count = len(values) + len(others) // 3
        self._key_counts[index] += count
        return count > 0

    def abandon(self) -> None:
        """Free the old values and keep no more, even within a command. ``next_slice`` then raises MemoryError."""
        self.is_abandoned = True
        self._kept.clear()
        self._walks = self._exposed = []

    def next_slice(self, budget_keys: int) -> bytes | None:
        """Return the next chunk after encoding about ``budget_keys`` keys at most, or None after the last one."""
        if self.is_abandoned:
            raise MemoryError("the old values of the keys that have changed do not fit into process_memory_max")
        if self.is_finished:
            return None
        chunk = bytearray(OPENING)
        parts = 0
        budget = budget_keys
        while budget > 0 and len(chunk) < CHUNK_BYTES:
            # What writes have saved comes first, so that its memory is freed soon.
            if self._kept:
                budget -= self._add_part(budget, chunk)
                parts += 1
            elif self._walks:
                self._save_next()
                budget -= not self._kept
            else:
                break
        chunk[2:6] = parts.to_bytes(4, "big")
        # A chunk holds parts, or else what follows the keys: the answers and then the table records.
        answers = [] if parts else self._some_answers(budget)
        has_all_keys = not self._walks and not self._kept
        records = self._some_records(budget) if has_all_keys and not parts and not self._answers else b""
        self.is_finished = has_all_keys and not self._answers and self._next_record is None
        _encoder.encode_into([answer.record for answer in answers], chunk, -1)
        _encoder.encode_into((self._key_counts, self._chain) if self.is_finished else None, chunk, -1)
        if records:
            chunk[0] = OPENING_TABLES
            chunk += records
        encoded = bytes(chunk)
        self.encoded_bytes += len(encoded)
        self.digest = (self.digest + int(google_crc32c.value(encoded))) & DIGEST_MASK
        return encoded

    def _save_next(self) -> None:
        """Save the next bucket that no write has saved."""
        index, walk = self._walks[0]
        if not walk.is_done:
            self._save(index, walk.table, *walk.take_next(1))
        if walk.is_done:
            self._walks = self._walks[1:]
            self._exposed = [each for each in self._exposed if each[1] is not walk]

    def _some_answers(self, budget: int) -> list[Answer]:
        """Return the next answers, once all keys are encoded."""
        answers: list[Answer] = []
        if not self._walks and not self._kept:
            size = 0
            while self._answers and len(answers) < budget and size < CHUNK_BYTES:
                answers.append(self._answers.popleft())
                size += answers[-1].cost
        return answers

    def _some_records(self, budget: int) -> bytes:
        """Return the next records of tables, encoded as an array; nothing if there are none."""
        encoded = bytearray(ARRAY)
        count = 0
        while self._next_record is not None and count < budget and len(encoded) < CHUNK_BYTES:
            _encoder.encode_into(self._next_record, encoded, -1)
            self._next_record = next(self._records, None)
            count += 1
        encoded[1 : len(ARRAY)] = count.to_bytes(4, "big")
        return bytes(encoded) if count else b""

    def _add_part(self, budget: int, chunk: bytearray) -> int:
        """Add the next part of what is saved to a chunk; return how many keys and elements it has."""
        kept = self._kept[0]
        if isinstance(kept, tuple):
            self._kept.popleft()
            chunk += kept[1]
            return kept[0]
        values, times, others, elements = kept.next_part(budget)
        _encoder.encode_into((kept.db, kept.slot, values, times, others), chunk, -1)
        if kept.done:
            self._databases[kept.db].free_lazily(kept.done)
            kept.done.clear()
        if not kept:
            self._kept.popleft()
        return elements


class SnapshotLoader:
    """Loads the chunks of a snapshot, in order, into empty databases and tables."""

    def __init__(self, databases: Sequence[Database], request_ids: RequestIdTable, tables: StateTables) -> None:
        self._databases = databases
        self._request_ids = request_ids
        self._tables = tables
        self.is_finished = False
        """Whether the last chunk was loaded."""
        self.chain: ChainState | None = None
        """State of the digest's chain, once finished; None if the snapshot does not carry it."""
        self._digest = 0

    def load(self, chunk: bytes) -> bool:
        """Load a chunk; return whether it was the last.

        Raise SnapshotDataDamaged if it is malformed or keys are missing at the end, or TooFewDatabases.
        """
        self._digest = (self._digest + int(google_crc32c.value(chunk))) & DIGEST_MASK
        answers: list[Answer] = []
        records: list[tuple[int, Record]] = []
        end: End | None = None
        try:
            if self.is_finished:
                raise SnapshotDataDamaged("a chunk follows the last one")
            if chunk[:1] == bytes((OPENING_1,)):
                parts, counts = _decoder_1.decode(chunk)
                end = (counts, None) if counts is not None else None
            elif chunk[:1] == bytes((OPENING_TABLES,)):
                parts, answers, end, records = _decoder_tables.decode(chunk)
            else:
                parts, answers, end = _decoder.decode(chunk)
        except msgspec.MsgspecError as error:
            raise SnapshotDataDamaged(f"not a chunk of a snapshot: {error}") from None
        self.load_parts(parts)
        for answer in answers:
            if self._request_ids.knows(answer.request_id):
                raise SnapshotDataDamaged("a request id occurs twice")
            self._request_ids.load(answer)
        for code, record in records:
            if code not in CLASSES_BY_CODE:
                raise SnapshotDataTooNew(f"holds a table with the code {code}, which this version does not know")
            try:
                self._tables.load(code, record)
            except (TypeError, ValueError) as error:
                raise SnapshotDataDamaged(f"invalid table record: {error}") from error
        if end is not None:
            counts, self.chain = end
            self._check_counts(counts)
            self.is_finished = True
        return self.is_finished

    def load_parts(self, parts: list[Part]) -> None:
        """Load parts of slots that have no other keys. Raise SnapshotDataDamaged or TooFewDatabases."""
        for index, slot, values, expiries, others in parts:
            if index >= len(self._databases):
                raise TooFewDatabases(index, len(self._databases))
            if not (index >= 0 and 0 <= slot < SLOTS):
                raise SnapshotDataDamaged(f"there is no database {index}, slot {slot}")
            _load_part(self._databases[index], slot, values, expiries, others)

    def _check_counts(self, counts: dict[int, int]) -> None:
        for index, count in counts.items():
            found = self._databases[index].key_count if 0 <= index < len(self._databases) else 0
            if found != count:
                raise SnapshotDataDamaged(f"database {index} has {found} keys of {count}")

    def check(self, item_count: int, digest: bytes) -> None:
        """Raise SnapshotDataDamaged unless the loaded data matches the snapshot's footer."""
        if not self.is_finished:
            raise SnapshotDataDamaged("the last chunk is missing")
        found = sum(db.key_count for db in self._databases)
        if found != item_count:
            raise SnapshotDataDamaged(f"{found} keys were found, but the footer says {item_count}")
        if digest != self._digest.to_bytes(8, "big"):
            raise SnapshotDataDamaged("the digest of the content does not match")


def _load_part(
    db: Database, slot: int, plain: Plain, expiries: list[int | None] | None, others: list[Other] | None
) -> None:
    for key, code, frozen in others or ():
        if code not in VALUE_TYPES_BY_CODE:
            raise SnapshotDataTooNew(f"holds values of the kind {code}, which this version does not know")
        try:
            if key in db.table:
                db.load_piece(key, frozen)
                return
            plain[key] = VALUE_TYPES_BY_CODE[code].thawed(frozen)
        except (ArithmeticError, TypeError, ValueError) as error:
            raise SnapshotDataDamaged(f"invalid value of type {code}: {error}") from error
    try:
        db.load_slot(slot, plain, expiries)  # type: ignore[arg-type]  # every None is replaced by now
    except (ArithmeticError, TypeError, ValueError) as error:
        raise SnapshotDataDamaged(f"invalid keys of slot {slot}: {error}") from error
