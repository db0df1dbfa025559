"""The digest of the replicated state: a number that two nodes have in common after the same entry, or they differ.

Two parts make one chain of 64 bits. Every entry adds its position, stamp, a checksum of its payload, how many of its
writes failed and what the others answered. And when the stamp enters a new second, the keys that this entry names and
the next few in rotation are read, with values and deadlines: so what a node has, and not only what it was told, is
compared, bit by bit all of it.

Guarantees: a pure function of the entries since index 0, not of the node: it may have proposed or replayed them, or
loaded a snapshot in between. Expired keys do not count, whether a node has removed them already or not; nor does the
order of keys within a slot, which depends on that. The rotation takes bounded work: ``ROTATION_KEYS`` keys or
``ROTATION_SLOTS`` empty slots, and of a long value a sample.
Leaves to the caller: telling others of checkpoints, and comparing (dispatch/divergence).
Cost (one core): 0.8 us an entry, 0.04 us a number and 0.3 us a text that a write answers; 0.4 ms a checkpoint that
reads keys, at most one a second.
Reference: etcd's ``corruption check``; the chain instead of a pass over all keys is our own.
"""

from __future__ import annotations

from binascii import crc32
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import compress
from struct import Struct
from typing import Final, NamedTuple

import google_crc32c
import hiredis
import msgspec

from kvservice.errors import RedanError
from kvservice.keyspace.database import Database
from kvservice.keyspace.large_slots import LIST_BITS, LISTS, LargeSlot
from kvservice.keyspace.pausing import each
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.keyspace.sparse_string import SparseString
from kvservice.keyspace.value_types import VALUE_TYPES, content_of, type_of
from kvservice.keyspace.values import Value
from kvservice.protocol.origins import end_of_origin_header
from kvservice.protocol.reply import OK, ErrorReply, Reply, Status
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.tables.registry import StateTables
from kvservice.state_machine.tables.request_ids import RequestIdTable
from persistence.compiled import load

CHECKPOINTS_MAX: Final = 600
"""Ten minutes of seconds in which something was written: a peer further behind takes a snapshot anyway."""
ROTATION_KEYS: Final = 256
ROTATION_SLOTS: Final = 512
"""Under 16 writes a second or more an empty keyspace is passed in half a minute, one million keys in about an hour."""
ROTATION_ENTRIES: Final = 16
ROTATION_SECONDS: Final = 10
"""Keys are read when so many entries came, or so much time went by, since the last time: an hour of one write a second
must not take longer to replay for its checkpoints than for its writes."""
NAMED_KEYS_MAX: Final = 32
NAMED_PAYLOAD_BYTES_MAX: Final = 64 * 1024
"""Keys read of the entry at a checkpoint, and the longest payload that is parsed for them."""
SAMPLE_BYTES: Final = 64 * 1024
"""A longer value is sampled: its ends, and a window that moves with the index."""

LIST_MASK: Final = LISTS - 1
PLACES: Final = SLOTS << LIST_BITS
"""Within a slot the rotation goes by the upper half of the CRC-32 of keys, as keyspace/large_slots does."""
BYTEARRAY_CODE: Final = VALUE_TYPES[bytearray].code
FORMULA: Final = 2
"""Grows with every change of what an entry adds: a chain that began by another one is not comparable."""
MASK: Final = (1 << 64) - 1
FACTOR: Final = 0x9E3779B97F4A7C15
"""An odd number whose bits are spread (2^64 divided by the golden ratio): keys that differ in one bit do so in many."""

Found = tuple[bytes, Value, int]
"""Key, value and deadline in ms, 0 for none."""

_ENTRY: Final = Struct("<QQQIIQ").pack
_CHECKPOINT: Final = Struct("<QQQQ").pack
_KEY: Final = Struct("<QIIII").pack
_compiled: Final = load("kvservice.state_machine.digest_compiled")
_pack: Final = msgspec.msgpack.Encoder().encode
_crc: Final[Callable[[bytes], int]] = google_crc32c.value
_extend: Final[Callable[[int, bytes], int]] = google_crc32c.extend


class ChainState(NamedTuple):
    """What of the chain a snapshot carries: the chain goes on from it as if the entries before had been applied."""

    high: int
    low: int
    rotation: int
    read_index: int
    read_second: int
    formula: int = 1
    """By which it was computed; the first was not written down."""


class StateDigests:
    """The chain of one machine, and its newest checkpoints."""

    def __init__(
        self,
        databases: Sequence[Database],
        once: RequestIdTable,
        tables: StateTables,
        find: Callable[[bytes], CommandSpec | None],
    ) -> None:
        self._databases = databases
        self._once = once
        self._tables = tables
        self._find = find
        self.is_known = True
        """False after a snapshot of an earlier version: it carries no chain, or one of another formula."""
        self._checkpoints: dict[int, int] = {}
        """Digest by index; the newest last."""
        self._newest: tuple[int, int] | None = None
        self._second = 0
        self._forget()

    def _forget(self) -> None:
        self._high = self._low = 0
        self.failures = 0
        """Writes of the entry that is being applied that have failed so far."""
        self._answers = 0
        """Sum of what the others answered."""
        self._rotation = 0
        """Where the rotation goes on: slot and, below it, the list within the slot."""
        self._read_index = 0
        self._read_second = 0

    @property
    def value(self) -> int:
        """The chain after the last entry, 64 bits."""
        return self._high << 32 | self._low

    def checkpoint(self) -> tuple[int, int] | None:
        """Return (index, digest) of the newest checkpoint; None if there is none since the start."""
        return self._newest

    def compare(self, index: int, digest: int) -> bool | None:
        """Tell whether a peer's checkpoint is ours too; None if ours is not known, not yet or no more."""
        ours = self._checkpoints.get(index)
        return None if ours is None else ours == digest

    # -- entries ------------------------------------------------------------------------------------------------------

    def answered(self, replies: Sequence[Reply]) -> None:
        """Take in what writes of the entry that is being applied have answered; hot.

        A sum, and OK counts for nothing: a node runs one by one what another one runs as a group.
        """
        for reply in replies:
            if type(reply) is int:
                self._answers += reply
            elif reply is not OK:
                self._answers += _sum_of(reply) if _compiled is None else _compiled.sum_of(reply, _sum_of)

    def add(self, index: int, term: int, stamp_ms: int, payload: bytes) -> None:
        """Take in an entry that was applied; hot."""
        entry = _ENTRY(index, term, stamp_ms, _crc(payload), self.failures, self._answers & MASK)
        self.failures = self._answers = 0
        self._high = _extend(self._high, entry)
        self._low = crc32(entry, self._low)
        if stamp_ms // 1000 > self._second:
            self._second = stamp_ms // 1000
            self._check(index, stamp_ms, payload)

    def _check(self, index: int, stamp_ms: int, payload: bytes) -> None:
        if index - self._read_index >= ROTATION_ENTRIES or self._second - self._read_second >= ROTATION_SECONDS:
            self._read_index = index
            self._read_second = self._second
            reading = Reading(self._databases, stamp_ms, index)
            self._rotation = reading.rotate(self._rotation)
            for db, key in self._keys_named(payload):
                reading.take_named(db, key)
            # Keys with a deadline are not counted: nodes differ in how many expired ones they have removed.
            kept = sum([(db.key_count - db.expiry_count) * (FACTOR + 2 * db.index) for db in self._databases])
            beside = self._once.digest + self._tables.digest
            found = _CHECKPOINT(reading.total & MASK, self._rotation, kept & MASK, beside & MASK)
            self._high = _extend(self._high, found)
            self._low = crc32(found, self._low)
        self._note(index)

    def mark(self, index: int) -> None:
        """Make the last entry, at ``index``, a checkpoint: nothing else does while nothing is written."""
        if index and (self._newest is None or index > self._newest[0]):
            self._note(index)

    def _note(self, index: int) -> None:
        if self.is_known:
            self._newest = (index, self.value)
            self._checkpoints[index] = self.value
            if len(self._checkpoints) > CHECKPOINTS_MAX:
                del self._checkpoints[next(iter(self._checkpoints))]

    def _keys_named(self, payload: bytes) -> list[tuple[int, bytes]]:
        """Return (database, key) of the first keys that an entry names."""
        named: list[tuple[int, bytes]] = []
        if len(payload) > NAMED_PAYLOAD_BYTES_MAX or payload[:1] != b"*":
            # Too long, empty, or of an entry that carries something else than commands.
            return named
        reader = hiredis.Reader()
        start = end_of_origin_header(payload)
        reader.feed(payload, start, len(payload) - start)
        db = 0
        args: Args
        while len(named) < NAMED_KEYS_MAX and (args := reader.gets()) is not False:
            spec = self._find(args[0])
            assert spec is not None, f"the log holds the unknown command {args[0]!r}"
            if spec.name == "select":
                db = int(args[1])
            else:
                with suppress(RedanError):
                    named += [(db, key) for key in spec.keys_of(args)]
        return named[:NAMED_KEYS_MAX]

    # -- snapshots ----------------------------------------------------------------------------------------------------

    def state(self) -> ChainState | None:
        """Return what a snapshot carries of the chain; None if it is not known."""
        if not self.is_known:
            return None
        return ChainState(self._high, self._low, self._rotation, self._read_index, self._read_second, FORMULA)

    def stand_at(self, stamp_ms: int, state: ChainState | None) -> None:
        """Go on from a snapshot; no checkpoint is known then."""
        self._forget()
        self._checkpoints.clear()
        self._newest = None
        self._second = stamp_ms // 1000
        self.is_known = state is not None and state.formula == FORMULA
        if state is not None:
            self._high, self._low, self._rotation, self._read_index, self._read_second, _formula = state


class Reading:
    """One look at some keys. ``total`` is the sum of their digests: their order does not matter."""

    __slots__ = ("_databases", "_index", "_stamp_ms", "total")

    def __init__(self, databases: Sequence[Database], stamp_ms: int, index: int) -> None:
        self._databases = databases
        self._stamp_ms = stamp_ms
        self._index = index
        self.total = 0

    def rotate(self, start: int) -> int:
        """Read keys from a place of the rotation on; return the place where the next reading goes on.

        The places are (slot, list within the slot, database); a reading ends behind the list with which it has
        ``ROTATION_KEYS`` live keys. That holds for every path below, as nodes may come along different ones.
        """
        first_slot, first_list = start >> LIST_BITS, start & LIST_MASK
        end_slot = first_slot + ROTATION_SLOTS
        used = [db for db in self._databases if db.key_count]
        left = ROTATION_KEYS
        for first, end in ((first_slot, min(end_slot, SLOTS)), (0, end_slot - SLOTS)):
            for slot in _filled_slots(used, first, end):
                filled = [db for db in used if db.values[slot]]
                is_crowded = any(slot in db.large_slots for db in filled)
                read = self._read_lists if is_crowded else self._read_slot
                left, end_list = read(filled, slot, first_list if slot == first_slot else 0, left)
                if left <= 0:
                    return ((slot << LIST_BITS) + end_list) % PLACES
        return end_slot % SLOTS << LIST_BITS

    def take_named(self, db_index: int, key: bytes) -> None:
        """Read one key, or that it is not there."""
        slot = slot_of(key)
        live = self._live(self._databases[db_index], slot, [key])
        if live:
            self._take(db_index, live)
        else:
            self.total += crc32(key) * FACTOR

    def _read_slot(self, filled: list[Database], slot: int, first_list: int, left: int) -> tuple[int, int]:
        """Read a slot of not very many keys; return how many are left to read, and the list to go on with."""
        live = [(db.index, self._live(db, slot, list(db.values[slot]))) for db in filled]
        if first_list == 0 and sum([len(found) for _db, found in live]) < left:
            for db_index, found in live:
                self._take(db_index, found)
                left -= len(found)
            return left, LISTS
        lists: dict[int, list[tuple[int, Found]]] = {}
        for db_index, found in live:
            for one in found:
                number = crc32(one[0]) >> LIST_BITS
                if number >= first_list:
                    lists.setdefault(number, []).append((db_index, one))
        for number in sorted(lists):
            for db_index, one in lists[number]:
                self._take(db_index, [one])
            left -= len(lists[number])
            if left <= 0:
                return left, number + 1
        return left, LISTS

    def _read_lists(self, filled: list[Database], slot: int, first_list: int, left: int) -> tuple[int, int]:
        """Do what ``_read_slot`` does where a database has an index of the slot; nothing is sorted."""
        indexes = [
            (db, db.large_slots[slot] if slot in db.large_slots else LargeSlot(db.values[slot])) for db in filled
        ]
        for number in range(first_list, LISTS):
            for db, index in indexes:
                keys = index.lists.get(number)
                if keys:
                    found = self._live(db, slot, keys)
                    self._take(db.index, found)
                    left -= len(found)
            if left <= 0:
                return left, number + 1
        return left, LISTS

    def _live(self, db: Database, slot: int, keys: list[bytes]) -> list[Found]:
        """Return those of some keys that are there and have not expired, with values and deadlines."""
        values, deadlines = db.values[slot], db.expires[slot]
        if not deadlines:
            return [(key, values[key], 0) for key in keys if key in values]
        stamp_ms = self._stamp_ms
        return [
            (key, values[key], due_ms)
            for key in keys
            if key in values and ((due_ms := deadlines.get(key, 0)) == 0 or due_ms > stamp_ms)
        ]

    def _take(self, db_index: int, found: list[Found]) -> None:
        total = 0
        for key, value, due_ms in found:
            if type(value) is bytes:
                code, text = 0, value
            elif type(value) is int:
                code, text = 1, b"%d" % value
            elif type(value) is bytearray or type(value) is SparseString:
                code, text = BYTEARRAY_CODE, value  # type: ignore[assignment]
            else:
                code, text = type_of(value).code, _pack(content_of(value))
            if len(text) > SAMPLE_BYTES:
                text = self._sample(text)
            elif code == BYTEARRAY_CODE:
                text = bytes(text)
            content = _extend(_crc(key), text)
            about = crc32(_KEY(due_ms, len(key), len(text), db_index, code), content)
            total += (content << 32 | about) * FACTOR
        self.total += total

    def _sample(self, text: bytes) -> bytes:
        window = SAMPLE_BYTES // 4
        start = self._index * window % len(text)
        return b"%d" % len(text) + text[:window] + text[start : start + window] + text[-window:]


class Uncounted(list[Reply]):
    """The reply of a command that is made of others, each of which is taken in by itself."""

    __slots__ = ()


def _sum_of(reply: Reply) -> int:
    """Return a number that says what a write answered; 0 for OK, and for errors, which are counted."""
    if isinstance(reply, Uncounted):
        return 0
    if isinstance(reply, Status):
        return 0 if reply == OK else crc32(reply.text)
    if isinstance(reply, ErrorReply):
        return 0
    if isinstance(reply, list):
        return sum([place * _sum_of(one) for place, one in enumerate(each(reply), 1)])
    return crc32(reply if isinstance(reply, bytes) else repr(reply).encode())


def _filled_slots(databases: Sequence[Database], first: int, end: int) -> list[int]:
    """Return the slots of a range in which a database has keys, in order. Fast where most are empty."""
    if first >= end:
        return []
    found = [list(compress(range(first, end), db.values[first:end])) for db in databases]
    return found[0] if len(found) == 1 else sorted(set().union(*found))
