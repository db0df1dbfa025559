"""All indexes over the keys of one database, and their memory. They stay with these keys if databases are swapped.

Rows count towards ``maxmemory``. The postings of words, and some bytes for each row, have a share of the node's budget
instead. Beyond that share, an index first does without the postings of words, and then the excess counts too.

Guarantees: an index for which the node has no memory is given up, and never left incomplete. An idle index costs no
time, except that each distinct length of a prefix costs every write one lookup.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple, cast

from kvservice.keyspace.database import Database
from kvservice.protocol.name_indexes import PrefixIndex
from kvservice.search.content import Memory, View
from kvservice.search.definitions import Definition
from kvservice.search.sampling import expected_bytes
from kvservice.search.scan import Scan
from kvservice.search.updates import CAPTURED_KEYS, Updater
from kvservice.search.work import IndexLimits
from replication.wiring import unconnected

SMALL_BYTES: Final = 256 * 1024
"""Giving up a smaller index would not help the node."""
MEASURED_STEPS: Final = 4
"""The memory of a busy index is measured after so many steps."""
SAMPLE_ROWS: Final = 16
"""The size of an index is projected once it has so many rows."""
SPARE_DIRTY_KEYS: Final = 100_000
NO_MEMORY: Final = "this node has too little memory for the index; drop an index, delete keys or add memory"
FAILED: Final = "internal error while this node updated the index; it will be built again"


class GivenUp(NamedTuple):
    """The circumstances in which an index, or its postings of words, were given up."""

    size_bytes: int
    key_bytes: int
    at_s: float
    reason: str = NO_MEMORY


class Indexes:
    """The indexes of one database."""

    def __init__(self) -> None:
        self.by_definition: dict[Definition, Updater] = {}
        self.given_up: dict[Definition, GivenUp] = {}
        self.without_words: dict[Updater, GivenUp] = {}
        self.busy: dict[Updater, None] = {}
        """Every index that has work is here."""
        self.scan = Scan()
        self.compared_at: int | None = None
        """``IndexTable.changes`` when each index here was last known to be in the table, and the other way round."""
        self.on_backlog: Callable[[], object] = unconnected()
        self.cost = 0
        """The memory that counts towards ``maxmemory``."""
        self.projected_bytes = 0
        """By how much that will probably grow until all indexes are built."""
        self.projected_at: int | None = None
        """``IndexTable.changes`` when that last covered every index that has yet to be built."""
        self._expected: dict[Definition, int] = {}
        """The sizes that a sample of the keys gives, until a build knows its own."""
        self.memory = Memory()
        self._extra_bytes_max = 0
        self._measured: dict[Updater, tuple[Memory, int]] = {}
        """The part that each index has in ``memory`` and in ``projected_bytes``."""
        self._key_bytes = 0
        self._by_prefix: PrefixIndex[list[Updater]] = PrefixIndex()

    @staticmethod
    def of(db: Database) -> Indexes:
        """Return the indexes of a database, which notes its changes from now on."""
        return cast("Indexes", db.indexes or db.attach_indexes(Indexes()))

    def updater(self, definition: Definition) -> Updater | None:
        """Return an index, which may be new and empty; None if it was given up."""
        updater = self.by_definition.get(definition)
        if updater is None and definition not in self.given_up:
            self.by_definition[definition] = updater = Updater(definition)
            self.compared_at = None
            if definition not in self._expected:
                self.projected_at = None
            self.scan.add(updater)
            for prefix in definition.prefixes:
                self._by_prefix.setdefault(prefix, []).append(updater)
        return updater

    def covering(self, key: bytes) -> list[Updater]:
        """Return the indexes whose prefixes a key has."""
        found: list[Updater] = []
        for prefix in self._by_prefix.prefixes_of(key):
            found += self._by_prefix.by_prefix[prefix]
        return found

    def backlog(self, db: Database, updater: Updater) -> int:
        """Estimate how many keys an index has yet to look at; 0 only if it is up to date."""
        return updater.waiting_keys + len(updater.withdrawn) + self.scan.keys_left(db, updater)

    # -- dropping -----------------------------------------------------------------------------------------------------

    def drop(self, db: Database, updater: Updater, value_bytes: int = 0) -> None:
        """Free an index once its views are closed. Until then they keep it, and perhaps the values of its keys."""
        del self.by_definition[updater.definition]
        self.compared_at = self.projected_at = None
        self.busy.pop(updater, None)
        self.scan.ends.pop(updater, None)
        self.without_words.pop(updater, None)
        self._account(updater, Memory(), 0)
        del self._measured[updater]
        self._expected.pop(updater.definition, None)
        updater.dropped_bytes = sum(updater.memory()) + value_bytes
        if not updater.views:
            self._discard(db, updater)

    def _discard(self, db: Database, updater: Updater) -> None:
        for prefix in updater.definition.prefixes:
            self._by_prefix[prefix].remove(updater)
            if not self._by_prefix[prefix]:
                del self._by_prefix[prefix]
        self.busy.pop(updater, None)
        updater.abandon()
        updater.index.discard(updater.dirty, updater.unbuilt, updater.field_expiry)
        _free_unused(db, updater)

    def close(self, db: Database, updater: Updater, view: View) -> None:
        """End a view."""
        updater.close(view)
        self.note_work(updater)
        if updater.dropped_bytes is not None and not updater.views:
            self._discard(db, updater)

    @property
    def is_in_query(self) -> bool:
        """Whether a query needs to know of changes, perhaps on an index that is dropped."""
        return any(updater.is_in_query for updaters in self._by_prefix.values() for updater in updaters)

    # -- for the database (keyspace/listeners) ------------------------------------------------------------------------

    def touch(self, key: bytes) -> None:
        """Note that a key changes. Hot path."""
        for prefix in self._by_prefix.prefixes_of(key):
            for updater in self._by_prefix.by_prefix[prefix]:
                if key not in updater.dirty and key not in updater.withdrawn:
                    updater.mark(key)
                    self.busy[updater] = None
                    if len(updater.dirty) == CAPTURED_KEYS:
                        self.on_backlog()

    def touch_expiry(self, key: bytes, expiry_ms: int | None) -> None:
        """Note a key's new expiry time. Hot path."""
        for updater in self.covering(key):
            if not updater.takes_expiry(key, expiry_ms):
                self.touch(key)
                return

    def cost_of(self, key: bytes) -> int:
        """Estimate the memory of a key's rows."""
        return sum([updater.index.weight_of(number) for updater, number in self._rows_of(key)])

    def forget(self, keys: list[bytes]) -> None:
        """Stop counting the rows of deleted keys, before the jobs reach them."""
        affected: dict[Updater, None] = {}
        for key in keys:
            for updater, number in self._rows_of(key):
                updater.index.stop_counting(number)
                affected[updater] = None
        for updater in affected:
            self._measure(updater)

    def _rows_of(self, key: bytes) -> list[tuple[Updater, int]]:
        numbers = [(each, each.index.number_of(key)) for each in self.covering(key) if each.dropped_bytes is None]
        return [(updater, number) for updater, number in numbers if number is not None]

    def drop_all(self, db: Database) -> None:
        """Free all indexes. If any has views, the values of the keys must never change again."""
        for updater in [*self.by_definition.values()]:
            self.drop(db, updater, min(self._key_bytes, updater.read_bytes))

    # -- catching up --------------------------------------------------------------------------------------------------

    def note_work(self, updater: Updater) -> None:
        """Let background work attend to an index, if it has any."""
        if updater.dropped_bytes is None and updater.has_work:
            self.busy[updater] = None

    def scan_some(self, db: Database) -> None:
        """Find more keys of the indexes that are new."""
        self.busy |= self.scan.step(db, self.covering)

    def step(self, db: Database, updater: Updater, limits: IndexLimits) -> None:
        """Advance the job of an index, and keep all indexes within the node's memory."""
        try:
            updater.advance()
        except Exception as error:
            # The job has ended halfway, so rows and postings may disagree.
            self._give_up(db, updater, limits, FAILED)
            limits.on_defect(error)
        _free_unused(db, updater)
        updater.steps += 1
        if updater.dropped_bytes is not None or (updater.steps % MEASURED_STEPS and updater.has_work):
            return
        before = self.memory
        self._extra_bytes_max, self._key_bytes = limits.extra_bytes_max(), db.bytes_used
        self._measure(updater)
        if len(updater.dirty) > db.key_count + len(updater.index.current) + SPARE_DIRTY_KEYS:
            # Keys that come and go would leave dirty keys without bound. A new build is also less work.
            self.drop(db, updater)
        elif sum(self.memory) > max(SMALL_BYTES, sum(before)):
            self._keep_within(db, limits)

    # -- memory -------------------------------------------------------------------------------------------------------

    def project(self, db: Database, definitions: Iterable[Definition]) -> None:
        """Make ``projected_bytes`` cover these indexes, also those whose builds have not begun."""
        unbuilt = [
            each
            for each in dict.fromkeys(definitions)
            if each not in self.given_up and not (each in self.by_definition and self.by_definition[each].is_built)
        ]
        unknown = [each for each in unbuilt if each not in self._expected]
        known = self._expected | (expected_bytes(db, unknown) if unknown else {})
        self._expected = {each: known[each] for each in unbuilt}
        for definition in unknown:
            if self.by_definition.get(definition) in self._measured:
                self._measure(self.by_definition[definition])
        unmeasured = [each for each in unbuilt if self.by_definition.get(each) not in self._measured]
        self.projected_bytes = sum([self._expected[each] for each in unmeasured])
        self.projected_bytes += sum([projected_bytes for _memory, projected_bytes in self._measured.values()])

    def _measure(self, updater: Updater) -> None:
        memory, projected_bytes = updater.memory(), 0
        scanned = 1 - self.scan.share_left(updater)
        if not updater.is_built and scanned and len(updater.index.current) >= SAMPLE_ROWS:
            unread_bytes = max(0, updater.found_bytes / scanned - updater.read_bytes)
            projected_bytes = int(unread_bytes * memory.counted_bytes / updater.read_bytes)
        if not updater.is_built and (scanned < 1 or len(updater.index.current) < SAMPLE_ROWS):
            projected_bytes = max(projected_bytes, self._expected.get(updater.definition, 0) - memory.counted_bytes)
        self._account(updater, memory, projected_bytes)

    def _account(self, updater: Updater, memory: Memory, projected_bytes: int) -> None:
        # Until it is first measured, an index is projected at its expected size.
        unmeasured = Memory(), self._expected.get(updater.definition, 0)
        old_memory, old_projected_bytes = self._measured.get(updater, unmeasured)
        self._measured[updater] = memory, projected_bytes
        self.memory = Memory(
            *[total + new - old for total, new, old in zip(self.memory, memory, old_memory, strict=True)]
        )
        self.projected_bytes += projected_bytes - old_projected_bytes
        self.cost = self.memory.counted_bytes + max(0, self.memory.extra_bytes - self._extra_bytes_max)

    def room_for_words(self, limits: IndexLimits) -> int:
        """Return by how much the postings of words may grow. They may also use the room that keys and rows leave."""
        return max(limits.extra_bytes_max(), limits.room_bytes()) - self.memory.extra_bytes - self.memory.word_bytes

    def _keep_within(self, db: Database, limits: IndexLimits) -> None:
        if self.memory.word_bytes > SMALL_BYTES and self.room_for_words(limits) < 0:
            word_bytes = {updater: memory.word_bytes for updater, (memory, _projected) in self._measured.items()}
            largest = max(word_bytes, key=word_bytes.__getitem__)
            self.without_words[largest] = GivenUp(word_bytes[largest], db.bytes_used, limits.now_s())
            largest.wants_words = False
            self.busy[largest] = None
            self._measure(largest)
        if limits.room_bytes() < 0:
            sizes = {updater: sum(memory) for updater, (memory, _projected) in self._measured.items()}
            large = [updater for updater, size_bytes in sizes.items() if size_bytes > SMALL_BYTES]
            if large:
                # A new index must not displace one that programs depend on already.
                self._give_up(db, max(large, key=lambda each: (not each.is_built, sizes[each])), limits, NO_MEMORY)

    def _give_up(self, db: Database, updater: Updater, limits: IndexLimits, reason: str) -> None:
        updater.failure = reason
        if updater.dropped_bytes is None:
            cost = self.cost
            self.drop(db, updater)
            self.given_up[updater.definition] = GivenUp(cost - self.cost, db.bytes_used, limits.now_s(), reason)

    def restore_words(self, updater: Updater) -> None:
        """Have the postings of words built again."""
        del self.without_words[updater]
        updater.wants_words = True
        self.busy[updater] = None


def _free_unused(db: Database, updater: Updater) -> None:
    if updater.index.unused:
        db.free_lazily(updater.index.unused)
        updater.index.unused.clear()
