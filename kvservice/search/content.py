"""The content of the indexes, which each node derives from its own keys.

A write only notes its key as *dirty*. Rows and postings catch up in the background (dispatch/slicing/indexing), and
always before a query reads them. So a script needs no undo here: taking back its writes marks the same keys again.

The *postings* of a field are a sorted set that names the rows with a value. They only choose which rows a query tests,
so they may name too many. Those of a TEXT field are large, and are built only once a query could have used them.

Guarantees: everything is held in the collections of kvservice/structures, which know their cost and are freed in
slices. An index for which the node has no memory is given up, and never left incomplete.
Leaves to the caller: not changing an index while ``is_in_use``, because a query that has paused is reading it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import compress
from typing import Any, Final, NamedTuple, cast

from msgspec import msgpack

from kvservice.errors import SearchError
from kvservice.keyspace.database import Database, TimestampNeeded
from kvservice.keyspace.slots import SLOTS
from kvservice.protocol.name_indexes import PrefixIndex
from kvservice.search.definitions import GEO, NUMERIC, TAG, TEXT, VECTOR, Definition
from kvservice.search.rows import STEM, TERM, InvalidValueError, Row, Schema, UnreadableError
from kvservice.search.work import IndexLimits, Work
from kvservice.structures import Hash, Set, SortedSet

NUMBER_BYTES: Final = 5
"""Postings end with the number of their row, which is shorter than its key."""
POSTED_TERM_BYTES: Final = 200
POSTED_ROW_BYTES: Final = 16 * 1024
"""Changing postings cannot pause, so the long cells of a longer row have only the posting LONG_CELL."""
LONG_CELL: Final = STEM
"""No other posting begins like this. Every query on the field tests these rows."""
LARGE_KEY_UNITS: Final = 100_000
LAG_ROW_BYTES: Final = 2048
SCANNED_KEYS: Final = 1000
MEASURED_BYTES: Final = 16 * 1024
"""Memory is checked whenever rows of this size have been added."""
SMALL_BYTES: Final = 256 * 1024
"""Giving up a smaller index would not help the node."""

pack: Final = msgpack.Encoder().encode
unpack: Final[Callable[[bytes], Row]] = msgpack.Decoder().decode


def numbers_in(cell: float | bytes | None) -> Any:
    """Return the sequence of the numbers in a NUMERIC or GEO cell."""
    return (cell,) if isinstance(cell, float) else memoryview(cell or b"").cast("d")


def _posted_cells(row: Row, size_bytes: int) -> Row:
    if size_bytes <= POSTED_ROW_BYTES:
        return row
    return [LONG_CELL if type(cell) is bytes and len(cell) * len(row) > POSTED_ROW_BYTES else cell for cell in row]


def _postings_of(kind: str, cell: Any) -> dict[bytes, float]:
    if cell is LONG_CELL:
        return {LONG_CELL: 0.0}
    if kind in (TAG, TEXT):
        terms = cell.replace(STEM, TERM).split(TERM) if cell else ()
        return {(term + TERM)[:POSTED_TERM_BYTES]: 0.0 for term in terms if term}
    # A place is posted by its latitude.
    return {b"%d" % at: number for at, number in enumerate(numbers_in(cell)[1::2] if kind == GEO else numbers_in(cell))}


class Index:
    """The content for one definition."""

    def __init__(self, definition: Definition) -> None:
        self.schema = schema = Schema(definition)
        self.prefixes = definition.prefixes
        self.numbers = Hash()
        """The number of each key's row."""
        self.rows = Hash()
        searched = {column: field.kind for column, field in schema.fields.items() if "NOINDEX" not in field.flags}
        self.postings = {column: SortedSet() for column, kind in searched.items() if kind in (TAG, NUMERIC, GEO)}
        self.vectors = {column: Hash() for column, field in schema.fields.items() if field.kind == VECTOR}
        """By key. They are apart from the rows, so that other queries need not unpack them."""
        self.invalid, self.unreadable = Hash(), Hash()
        """The keys that have no row, with the reason."""
        self.dirty = Set()
        self.is_built = False
        self.added_bytes = 0
        self.version = 0
        """Changes whenever background work that has paused must not store its result."""
        self.large_key: bytes | None = None
        """A key on which a query has run out of time. Queries leave it to the background work, which has no limit."""
        self._posted_bytes = sum([each.cost for each in self.postings.values()])
        self._taken = Set()
        """The dirty keys that are being worked off. A script marks its keys anew at each of its pauses."""
        self._next_slot = 0
        self._unscanned: list[bytes] = []
        self._last_number = 0
        self._word_cursors: dict[int, int] = {}
        """For each TEXT field whose postings were asked for: below which position rows may still lack them."""
        self.words_dropped_s: float | None = None
        """When these postings were dropped for lack of memory."""

    def collections(self) -> list[Any]:
        """Return all that the index holds."""
        return [*self._apart_from_postings(), *self.postings.values()]

    def _apart_from_postings(self) -> list[Any]:
        return [self.numbers, self.rows, self.invalid, self.unreadable, self.dirty, self._taken, *self.vectors.values()]

    @property
    def word_bytes(self) -> int:
        """The memory of the postings of TEXT fields."""
        return sum([self.postings[column].cost for column in self._word_cursors if column in self.postings])

    @property
    def cost(self) -> int:
        """The memory of the rest. Only this counts towards ``maxmemory``, because a query must not cause evictions."""
        return int(sum([each.cost for each in self._apart_from_postings()])) + self._posted_bytes

    @property
    def changed_keys(self) -> int:
        """The part of the backlog that writes have caused."""
        return len(self.dirty) + (len(self._taken) if self.is_built else 0)

    @property
    def lag(self) -> int:
        """``changed_keys``, where each counts several times if the rows are large."""
        changed = self.changed_keys
        return changed and changed * (1 + self.cost // (LAG_ROW_BYTES * (len(self.rows) + changed)))

    def backlog(self, db: Database) -> int:
        """Estimate how many keys have yet to be looked at; 0 only if the index is up to date."""
        in_slots = 1 + db.key_count * (SLOTS - self._next_slot) // SLOTS if self._next_slot < SLOTS else 0
        return len(self.dirty) + len(self._taken) + len(self._unscanned) + in_slots

    # -- catching up --------------------------------------------------------------------------------------------------

    def next_key(self, db: Database) -> bytes | None:
        """Return a taken key, which stays taken until ``store``. If there is none, look for more and return None."""
        if count := len(self._taken):
            return self._taken.at(count - 1)
        if self._unscanned:
            self._taken.put_all([key for key in self._unscanned[-SCANNED_KEYS:] if key.startswith(self.prefixes)], 0)
            del self._unscanned[-SCANNED_KEYS:]
        elif self._next_slot < SLOTS:
            slots = range(self._next_slot, min(SLOTS, self._next_slot + 1 + SLOTS * SCANNED_KEYS // (1 + db.key_count)))
            for slot in compress(slots, db.values[slots.start : slots.stop]):
                self._unscanned += db.values[slot]
            self._next_slot = slots.stop
        return None

    @property
    def has_taken_keys(self) -> bool:
        """Whether ``next_key`` has more to do. At first, all keys of the database count as taken."""
        return bool(len(self._taken) or self._unscanned or self._next_slot < SLOTS)

    def take_dirty(self) -> None:
        """Take the keys that are dirty now. The earlier ones must be done."""
        self._taken, self.dirty, self.is_built = self.dirty, Set(), True

    def read(self, key: bytes, value: object, is_expired: Callable[[int], bool], work: Work) -> Row | Exception | None:
        """Return a key's row, or why it has none; None if it has another type. This may pause, and changes nothing."""
        # This also counts the removal of its old postings.
        work.spend(5 + min(len(self.rows.get(self.numbers.get(key) or b"") or b""), POSTED_ROW_BYTES) // 4)
        try:
            return self.schema.row_of(key, value, is_expired, work) if type(value) in self.schema.types else None
        except (InvalidValueError, UnreadableError) as error:
            return type(error)(*error.args)  # without the traceback, which holds the value
        except (SearchError, TimestampNeeded):
            raise
        except Exception as error:
            # Otherwise a bug, such as one of the stemmer, would let one key stop every node at every start.
            return UnreadableError(f"internal error ({type(error).__name__})")

    def store(self, key: bytes, found: Row | Exception | None) -> None:
        """Replace what the index has of a key by a result of ``read``."""
        for each in (self._taken, self.invalid, self.unreadable):
            each.remove(key)
        if key == self.large_key:
            self.large_key = None
        if isinstance(found, Exception):
            (self.unreadable if isinstance(found, UnreadableError) else self.invalid).put(key, str(found).encode())
            found = None
        for column, vectors in self.vectors.items():
            if found and found[column]:
                vectors.put(key, found[column])
                self.added_bytes += len(found[column])
                found[column] = True
            else:
                vectors.remove(key)
        number = self.numbers.get(key)
        old, new = number and self.rows.get(number), pack(found) if found else None
        self.added_bytes += len(new or key)
        if old == new:
            return
        if number is None:
            self._last_number += 1
            self.numbers.put(key, number := self._last_number.to_bytes(NUMBER_BYTES))
        if new is None:
            self.rows.remove(number)
            self.numbers.remove(key)
        else:
            self.rows.put(number, new)
        before = old and _posted_cells(unpack(old), len(old))
        after = found and new and _posted_cells(found, len(new))
        for column in self.postings:
            self._post(column, number, before and before[column], after and after[column])

    def _post(self, column: int, number: bytes, before: object, after: object) -> None:
        if before != after:
            postings, kind = self.postings[column], self.schema.fields[column].kind
            old_bytes = postings.cost
            for start in () if before is None else _postings_of(kind, before):
                postings.remove(start + number)
            for start, score in _postings_of(kind, after).items():
                postings.put(start + number, score)
            self._posted_bytes += 0 if kind == TEXT else postings.cost - old_bytes

    # -- the postings of TEXT fields ----------------------------------------------------------------------------------

    def complete_postings(self, column: int) -> SortedSet | None:
        """Return the postings of a field. If they are not complete, have them built and return None."""
        if column not in self.postings and column not in self._word_cursors:
            self.postings[column], self._word_cursors[column] = SortedSet(), len(self.rows)
        return None if self._word_cursors.get(column) else self.postings.get(column)

    @property
    def lacks_words(self) -> bool:
        """Whether ``post_words`` has more to do."""
        return any(self._word_cursors.values())

    def post_words(self) -> None:
        """Post the words of one more row."""
        for column, cursor in self._word_cursors.items():
            # A removal moves rows only to lower positions, so going downwards misses none.
            position = min(cursor, len(self.rows)) - 1
            self._word_cursors[column] = max(0, position)
            if position >= 0:
                number, row = self.rows.at(position)
                self.added_bytes += len(row)
                self._post(column, number, None, _posted_cells(unpack(row), len(row))[column])

    def drop_words(self, db: Database, now_s: float) -> None:
        """Do without the postings of TEXT fields. Queries then test all rows."""
        db.free_lazily([self.postings.pop(column) for column in self._word_cursors if column in self.postings])
        self._word_cursors = dict.fromkeys(self._word_cursors, 0)
        self.words_dropped_s = now_s

    def allow_words(self) -> None:
        """Let queries ask again for the postings that were dropped."""
        self._word_cursors = {column: at for column, at in self._word_cursors.items() if column in self.postings}
        self.words_dropped_s = None


class GivenUp(NamedTuple):
    """The circumstances in which an index found no memory."""

    index_bytes: int
    key_bytes: int
    at_s: float


class Indexes:
    """All indexes over the keys of one database. They stay with these keys if databases are swapped."""

    def __init__(self) -> None:
        self.by_definition: dict[Definition, Index] = {}
        self.given_up: dict[Definition, GivenUp] = {}
        self.is_in_use = False
        self._by_prefix: PrefixIndex[list[Index]] = PrefixIndex()

    @staticmethod
    def of(db: Database) -> Indexes:
        """Return the indexes of a database, which notes its changes from now on."""
        return cast("Indexes", db.indexes or db.attach_indexes(Indexes()))

    def index(self, definition: Definition) -> Index | None:
        """Return an index, which may be new and empty; None if it was given up."""
        if definition not in self.by_definition and definition not in self.given_up:
            self.by_definition[definition] = index = Index(definition)
            for prefix in index.prefixes:
                self._by_prefix.setdefault(prefix, []).append(index)
        return self.by_definition.get(definition)

    def drop(self, db: Database, definition: Definition) -> None:
        """Free an index."""
        index = self.by_definition.pop(definition)
        index.version += 1
        for prefix in index.prefixes:
            self._by_prefix[prefix].remove(index)
            if not self._by_prefix[prefix]:
                del self._by_prefix[prefix]
        db.free_lazily(index.collections())

    # -- for the database (keyspace/listeners) ------------------------------------------------------------------------

    def touch(self, key: bytes) -> None:
        """Note that a key changes. Hot path."""
        for prefix in self._by_prefix.prefixes_of(key):
            for index in self._by_prefix.by_prefix[prefix]:
                index.dirty.put(key)

    @property
    def cost(self) -> int:
        """The memory that counts towards ``maxmemory``."""
        return sum([index.cost for index in self.by_definition.values()])

    def cost_of(self, key: bytes) -> int:
        """Estimate the memory of a key's rows."""
        return sum([each.cost // len(each.rows) for each in self.by_definition.values() if each.numbers.get(key)])

    def forget(self, key: bytes) -> None:
        """Free the rows of a deleted key now."""
        for index in () if self.is_in_use else self.by_definition.values():
            index.store(key, None)

    def drop_all(self, db: Database) -> None:
        """Free all indexes."""
        for definition in [*self.by_definition]:
            self.drop(db, definition)

    # -- catching up --------------------------------------------------------------------------------------------------

    def step(self, db: Database, definition: Definition, limits: IndexLimits, work: Work) -> bool:
        """Do a little background work on an index; return False if it has none."""
        if (index := self.by_definition.get(definition)) is None:
            return False
        if index.has_taken_keys:
            # Expired fields stay in the row until the log removes them. Each query leaves them out for itself.
            self._update_next(db, index, lambda _deadline_ms: False, work)
        elif len(index.dirty) or not index.is_built:
            index.take_dirty()
        elif index.lacks_words:
            index.post_words()
        else:
            return False
        self._keep_within(db, index, limits)
        return True

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Reserve the indexes for one query."""
        self.is_in_use = True
        try:
            yield
        finally:
            self.is_in_use = False

    def catch_up(self, db: Database, index: Index, limits: IndexLimits, work: Work) -> bool:
        """Bring an index up to date, while ``in_use``; return False if it was given up instead."""
        definition = index.schema.definition
        index.version += 1
        if not definition.is_on_json and (due := db.expiring_hashes.below(db.clock.due_by(db.clock.now_ms) + 0.5)):
            hashes = db.expiring_hashes.copy()
            for first in range(0, due, SCANNED_KEYS):
                keys = hashes.names(first, min(SCANNED_KEYS, due - first))
                index.dirty.put_all([key for key in keys if key.startswith(index.prefixes)], 0)
                work.spend(len(keys) // 4)
        for takes_dirty in (True, False):
            while index.has_taken_keys:
                key = self._update_next(db, index, db.is_expired, work)
                if key is not None and db.has_expired_fields(key):
                    # The next query may see an earlier time, if this one belongs to a script that is stopped.
                    index.dirty.put(key)
                self._keep_within(db, index, limits)
                if definition in self.given_up:
                    return False
            if takes_dirty:
                index.take_dirty()
        return True

    def _update_next(self, db: Database, index: Index, is_expired: Callable[[int], bool], work: Work) -> bytes | None:
        version, units = index.version, work.units
        if (key := index.next_key(db)) is None:
            work.spend(SCANNED_KEYS // 20)
            return None
        try:
            found = index.read(key, db.peek(key), is_expired, work)
        except SearchError:
            index.large_key = key if work.units - units > LARGE_KEY_UNITS else None
            raise
        if version == index.version:
            index.store(key, found)
        return key

    def _keep_within(self, db: Database, grown: Index, limits: IndexLimits) -> None:
        if grown.added_bytes < MEASURED_BYTES:
            return
        grown.added_bytes = 0
        indexes = self.by_definition.values()
        if sum([each.word_bytes for each in indexes]) > limits.word_bytes_max():
            max(indexes, key=lambda each: each.word_bytes).drop_words(db, limits.now_s())
        if limits.room_bytes() < 0 and (large := [each for each in indexes if each.cost > SMALL_BYTES]):
            # A new index must not displace one that programs depend on already.
            index = max(large, key=lambda each: (not each.is_built, each.cost))
            self.given_up[index.schema.definition] = GivenUp(index.cost, db.bytes_used, limits.now_s())
            self.drop(db, index.schema.definition)
