"""Brings the changes of keys into one index, in the order that gives each view the keys of its instant.

    a write              marks its key as *dirty*, before a hash changes in place
    background work      *captures* the values of some dirty keys into the queue
    a query              captures all dirty keys without a pause, and queues its view behind them
    the job              works the queue off: it stores rows, and opens views. Whoever waits for it may advance it.

A script needs no undo here: taking back its writes marks the same keys again. If it only pauses, they are
*withdrawn* instead (state_machine/draft_indexes).

Invariants (``check_invariants``): once the index is built, a key whose row is not up to date is dirty, withdrawn or
in the queue.
The old value of a changed key is kept only if a view existed when it changed, and then counts in ``kept_bytes``. So a
backlog without queries holds only keys.
Leaves to the caller: closing each view, and reporting changes for as long as there is one.
"""

from __future__ import annotations

from collections import deque
from typing import Final
from zlib import crc32

from msgspec import Struct, msgpack

from kvservice.keyspace import pausing
from kvservice.keyspace.database import Database, TimestampNeeded
from kvservice.search.content import Index, Indexed, Memory, View
from kvservice.search.definitions import Definition
from kvservice.search.work import UNITS_PER_MS, Work
from kvservice.structures import Document, ExpiringHash, Hash, SortedSet
from kvservice.structures.untracked import untracked

CAPTURED_KEYS: Final = 200
"""How many keys background work captures at a time."""
STEPS_PER_PIECE: Final = 3
"""Another client's write waits for a step in each of its turns, on several nodes."""
SAMPLE_KEYS: Final = 512
"""The work for a key is estimated from about so many recent ones."""
UNITS_PER_KEY_MIN: Final = 15
WAITING_KEY_BYTES: Final = 100
"""What a dirty key takes beside its name."""
KEPT_HASH_BYTES_MAX: Final = 256 * 1024
"""The copy of a large hash shares most of its memory with the key, until that is deleted or replaced."""


class _Captured(Struct, gc=False):
    """A key as it was at one instant."""

    key: bytes
    value: Indexed | None
    expiry_ms: int | None
    kept_bytes: int
    """The memory of the value before this one, if a view may need that."""
    expired: tuple[ExpiringHash, int] | None = None
    """A copy of the hash that ``value`` belongs to, and the time up to which fields are to be removed from it."""
    is_outdated: bool = False


class Updater:
    """An index, and the changes that it has yet to take."""

    def __init__(self, definition: Definition) -> None:
        self.definition = definition
        self.id = crc32(msgpack.encode(definition))
        """The same on all nodes. Two indexes with one id would only slow each other's writers."""
        self.index = Index(definition)
        self.dirty: dict[bytes, int] = untracked({})
        """Each with the memory of its old value, if that is kept."""
        self.withdrawn: dict[bytes, None] = {}
        """The keys whose rows may be those of a paused script. Nothing is captured meanwhile, unless another client
        needs a view, which first makes them dirty."""
        self.unbuilt: list[bytes] = untracked([])
        """The keys that the scan has found, and that are not captured yet."""
        self.views: dict[View, None] = {}
        """Those in the queue and the open ones, the oldest first."""
        self.scanning_queries = 0
        """The queries that advance the scan, and have no view yet."""
        self.is_scanned = self.is_built = False
        self.dropped_bytes: int | None = None
        """Once the index is dropped: the memory that its views still keep."""
        self.failure = ""
        """Why the index was given up, so that its queries must end."""
        self.found_bytes = self.read_bytes = 0
        """The size of the values that the scan has found, and of those that the job has read."""
        self.steps = 0
        self.wants_words = True
        self._has_dropped_words = False
        self._queue: deque[_Captured | View] = deque()
        self._newest: dict[bytes, _Captured] = {}
        """The last item of each key that is in the queue, or is being stored."""
        self.field_expiry = SortedSet()
        """The hashes with fields that expire, by the earliest such time when they were captured."""
        self._job = pausing.Sliced(lambda: True)
        self._work = Work(parts=STEPS_PER_PIECE)
        self._is_paused = False
        self._dirty_bytes = self._old_value_bytes = 0
        self._sample_keys = self._sample_began_units = 0

    @property
    def is_in_query(self) -> bool:
        """Whether a query uses the index."""
        return bool(self.views or self.scanning_queries or self.withdrawn)

    # -- what is left to do -------------------------------------------------------------------------------------------

    @property
    def waiting_keys(self) -> int:
        """How many known keys have yet to be stored."""
        return len(self.dirty) + len(self._newest) + len(self.unbuilt)

    @property
    def key_ms(self) -> float:
        """An estimate of the time for storing one key."""
        units = (self._work.units - self._sample_began_units) / (1 + self._sample_keys)
        return max(UNITS_PER_KEY_MIN, units) / UNITS_PER_MS

    @property
    def backlog_ms(self) -> int:
        """An estimate of the time for the waiting keys."""
        return int(self.waiting_keys * self.key_ms)

    @property
    def has_work(self) -> bool:
        """Whether ``advance`` would do anything, after ``capture_some``."""
        if self.withdrawn:
            return self._has_job
        return bool(self.dirty or self.unbuilt) or self._has_job or self.is_scanned != self.is_built

    @property
    def _has_job(self) -> bool:
        are_words_as_wanted = self.index.has_words if self.wants_words else self._has_dropped_words
        return bool(self._queue) or self._is_paused or self.index.can_reclaim or not are_words_as_wanted

    @property
    def kept_bytes(self) -> int:
        """The memory of the old values and rows that were kept for views."""
        return self._old_value_bytes + self.index.retired_bytes + (self.dropped_bytes or 0)

    def memory(self) -> Memory:
        """Estimate the memory, without ``kept_bytes``."""
        memory = self.index.memory()
        word_bytes = memory.word_bytes if self.wants_words else 0
        return Memory(memory.counted_bytes, memory.extra_bytes + self._dirty_bytes + self.field_expiry.cost, word_bytes)

    # -- writes -------------------------------------------------------------------------------------------------------

    def mark(self, key: bytes) -> None:
        """Note that a key changes which is not dirty yet, and stop sharing its value. Hot path."""
        captured, old = self._newest.get(key), None
        if captured is not None:
            captured.value = old = self._for_views(captured.value)
            captured.is_outdated = not self.views
        else:
            number = self.index.number_of(key)
            if number is not None:
                self.index.values[number] = old = self._for_views(self.index.values[number])
        kept_bytes = 0
        if old is not None:
            kept_bytes = old.cost if isinstance(old, Document) else min(old.cost, KEPT_HASH_BYTES_MAX)
            self._old_value_bytes += kept_bytes
        self.dirty[key] = kept_bytes
        self._dirty_bytes += WAITING_KEY_BYTES + len(key)

    def takes_expiry(self, key: bytes, expiry_ms: int | None) -> bool:
        """Note a new expiry time without reading the key again; return False if the key has to be marked instead."""
        if key in self.dirty or key in self.withdrawn:
            return True
        if self.views or key in self._newest:
            return False
        number = self.index.number_of(key)
        if number is not None:
            self.index.set_expiry(number, expiry_ms)
        return True

    def mark_withdrawn(self) -> None:
        """Give up the rows of a paused script."""
        for key in self.withdrawn:
            if key not in self.dirty:
                self.mark(key)
        self.withdrawn = {}

    def _for_views(self, value: Indexed | None) -> Indexed | None:
        if not self.views:
            return None
        return value.copy() if isinstance(value, Hash) else value

    # -- capturing ----------------------------------------------------------------------------------------------------

    def capture_some(self, db: Database) -> None:
        """Fill the queue if it is empty."""
        if not self._queue:
            self.capture(db, CAPTURED_KEYS)

    def capture(self, db: Database, count: int) -> None:
        """Capture up to so many keys of the scan, and as many dirty ones."""
        if self.withdrawn:
            return
        for _ in range(min(count, len(self.unbuilt))):
            key = self.unbuilt.pop()
            if key not in self.dirty:
                self._capture(db, key, 0)
        if not self.dirty:
            return
        for _ in range(min(count, len(self.dirty))):
            key, kept_bytes = self.dirty.popitem()
            self._dirty_bytes -= WAITING_KEY_BYTES + len(key)
            self._capture(db, key, kept_bytes)
        if not self.dirty:
            self.dirty.clear()  # Only this frees its table.

    def _capture(self, db: Database, key: bytes, kept_bytes: int) -> None:
        """Hot path."""
        stored = db.table.object_at(key)
        value: Indexed | None = None
        if self.field_expiry:
            self.field_expiry.remove(key)
        if self.definition.is_on_json:
            if isinstance(stored, Document):
                value = stored
        elif isinstance(stored, Hash):
            value = stored
        elif isinstance(stored, ExpiringHash):
            value = stored.fields
            if stored.earliest_ms is not None:
                self.field_expiry.put(key, float(stored.earliest_ms))
        captured = _Captured(key, value, db.stored_expiry(key), kept_bytes)
        self._newest[key] = captured
        self._queue.append(captured)

    def due_hashes(self, db: Database) -> int:
        """Return how many hashes with expired fields ``add_view`` would look at."""
        if not self.field_expiry:
            return 0
        # Times are whole numbers, so this includes the bound.
        return int(self.field_expiry.below(db.clock.due_by(db.clock.now_ms) + 0.5))

    def add_view(self, db: Database) -> View:
        """Return a view of this instant, which may not be open yet. This never pauses. Raise TimestampNeeded."""
        assert self.is_scanned
        view = View(self.index, db)
        if self.withdrawn:
            self.mark_withdrawn()
        if self.dirty or self.unbuilt:
            self.capture(db, self.waiting_keys)
        for key, copy in self._with_expired_fields(db, view).items():
            # The key stays dirty, because the next query may see an earlier time if this one's script is stopped.
            self.mark(key)
            self._capture(db, key, 0)
            captured = self._newest[key]
            captured.value, captured.expired = copy.fields, (copy, view.expired_ms)
        self.views[view] = None
        if self._queue or self._is_paused:
            self._queue.append(view)
        else:
            self._open(view)
        return view

    def _with_expired_fields(self, db: Database, view: View) -> dict[bytes, ExpiringHash]:
        """Return copies of the hashes whose expired fields the log has yet to remove."""
        copies = {}
        for key in self.field_expiry.names(0, self.due_hashes(db)):
            value = db.peek(key)
            assert isinstance(value, ExpiringHash), "every change is captured"
            if value.count_due(view.due_ms) > value.count_due(view.expired_ms):
                raise TimestampNeeded
            copies[key] = value.copy()
        return copies

    def close(self, view: View) -> None:
        """Let the index reuse the rows that only this view sees."""
        del self.views[view]
        if self.index.open_views.pop(view, None) is None and view in self._queue:
            self._queue.remove(view)

    # -- the job, which alone changes rows and postings ---------------------------------------------------------------

    def advance(self) -> None:
        """Run the job up to its next pause, which takes about half a millisecond."""
        was_paused, self._is_paused = self._is_paused, False
        self._is_paused = self._job.resume() if was_paused else self._job.begin(self._work_off)
        if self.is_scanned and not (self.unbuilt or self._queue):
            self.is_built = True

    def _work_off(self) -> None:
        index, queue = self.index, self._queue
        self._work.begin_piece()
        # The job ends now and then, so that more dirty keys are captured.
        for _ in range(len(queue) or CAPTURED_KEYS):
            if index.retired_bytes and index.can_reclaim:
                index.reclaim(self._work)
            if not (self.wants_words and index.has_words):
                self._follow_wanted_words()
            if queue:
                item = queue.popleft()
                if isinstance(item, View):
                    self._open(item)
                else:
                    self._store(item)
            elif not self._has_job:
                return
            self._sample_keys += 1
            if self._sample_keys == SAMPLE_KEYS:
                self._sample_keys //= 2
                self._sample_began_units = (self._sample_began_units + self._work.units) // 2

    def _follow_wanted_words(self) -> None:
        if self.wants_words:
            self._has_dropped_words = False
            self.index.restore_words(self._work)
        elif not self._has_dropped_words:
            self._has_dropped_words = True
            self.index.drop_words()

    def _open(self, view: View) -> None:
        self.is_built = True
        self.index.open(view)

    def _store(self, captured: _Captured) -> None:
        """Hot path."""
        if captured.expired is not None:
            fields, expired_ms = captured.expired
            while fields.remove_due(expired_ms, pausing.PIECE) == pausing.PIECE:
                self._work.spend(pausing.PIECE)
            if not len(fields.fields):
                # The key goes with its last field. As an empty row, it would match every negation.
                captured.value = None
        if not captured.is_outdated:
            value = captured.value
            if value is not None:
                self.read_bytes += value.cost
                if isinstance(value, Hash):
                    value = value.copy()  # The key may change during a pause.
            number = self.index.store(captured.key, value, captured.expiry_ms, captured.kept_bytes, self._work)
            if number is not None:
                self.index.values[number] = captured.value
        self._old_value_bytes -= captured.kept_bytes
        if self._newest[captured.key] is captured:
            del self._newest[captured.key]

    def abandon(self) -> None:
        """Abort the job. The index must not be used again."""
        self._job.abandon()

    def check_invariants(self, db: Database) -> None:
        """Assert how keys, dirty keys and rows relate. While the job is paused, or before the build, little holds."""
        index = self.index
        assert index.open_views.keys() <= self.views.keys()
        assert self._dirty_bytes == sum(WAITING_KEY_BYTES + len(key) for key in self.dirty)
        if self._is_paused or not self.is_built:
            return
        index.check_invariants()
        queued = [item for item in self._queue if isinstance(item, _Captured)]
        assert self._newest == {item.key: item for item in queued}
        assert self._old_value_bytes == sum(self.dirty.values()) + sum(item.kept_bytes for item in queued)
        covered = {key for key in db.table if key.startswith(self.definition.prefixes)}
        keys = (covered | {index.keys[number] for number in index.current}) - self.dirty.keys() - self._newest.keys()
        keys -= self.withdrawn.keys()
        fresh = Updater(self.definition)
        fresh.unbuilt += sorted(keys)
        while fresh.has_work:
            fresh.capture_some(db)
            fresh.advance()
        for key in sorted(keys):
            assert _known_of(index, key) == _known_of(fresh.index, key), f"the row of {key!r} is out of date"


def _known_of(index: Index, key: bytes) -> object:
    """Return all that an index has of a key."""
    number = index.number_of(key)
    if number is None:
        return index.invalid.get(key), index.unreadable.get(key)
    value = index.value_of(number)
    return (
        value.text if isinstance(value, Document) else dict(value.items()),
        index.cells[number],
        index.expiry_times[number] if number in index.expiring else None,
        [vectors.packed[number] for vectors in index.vectors.values()],
        [number in rows for rows in index.missing.values()],
    )
