"""A running digest of the replicated state. Nodes whose digests differ after the same entry have diverged.

The digest is a 64-bit hash chain with two inputs. Every entry adds its index, term, timestamp, a checksum of its
payload, the number of its writes that failed, and the replies of the others. When the timestamp enters a new second,
the keys that this entry names and the next few keys in a rotation are hashed with their values and expiry times. So
nodes compare their data and not only their logs, and over time they compare all of it.

Guarantees: the digest depends only on the entries since index 0, whether the node proposed or replayed them, or loaded
a snapshot in between. Expired keys do not count, whether a node has removed them or not. Nor does the order of keys
within a slot, which depends on that. A rotation step reads about ``ROTATION_KEYS`` keys or ``ROTATION_SLOTS`` slots at
most, and only a sample of a long value. It also passes the expired keys in between, at about 20 ms for a million.
Leaves to the caller: sending checkpoints to peers, and comparing them (dispatch/execution/divergence).
Cost (one core): 0.8 us per entry; 0.04 us per integer and 0.3 us per string in the reply of a write; 0.4 ms per
checkpoint that reads keys, at most once a second.
Reference: etcd's ``corruption check``, which hashes all keys instead of keeping a chain.
"""

from __future__ import annotations

from binascii import crc32
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import chain
from math import inf
from struct import Struct
from typing import Final, NamedTuple

import google_crc32c
import hiredis
import msgspec

from kvservice.errors import RedanError
from kvservice.keyspace.database import Database
from kvservice.keyspace.key_table import PLACES, SLOT_PLACES
from kvservice.keyspace.paged_string import PagedString
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.keyspace.value_types import VALUE_TYPES, content_of, type_of
from kvservice.keyspace.values import Value
from kvservice.protocol.origins import end_of_origin_header
from kvservice.protocol.payload import logged_database
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.behaviour_levels import DIGEST_SKIPS_LONG_LISTS
from kvservice.state_machine.released_keys import keys_at_level_2
from kvservice.state_machine.reply_hash import with_replies
from kvservice.state_machine.tables.registry import StateTables
from kvservice.state_machine.tables.request_ids import RequestIdTable
from kvservice.structures import Document

CHECKPOINTS_MAX: Final = 600
"""Ten minutes with writes in every second. A peer that is further behind is sent a snapshot anyway."""
ROTATION_KEYS: Final = 256
ROTATION_SLOTS: Final = 512
"""At 16 or more writes a second, a rotation takes half a minute with no keys, and about an hour with a million."""
ROTATION_ENTRIES: Final = 16
ROTATION_SECONDS: Final = 10
"""Keys are read only after this many entries or seconds. Otherwise, replaying a log with one write a second would spend
more time on its checkpoints than on its writes."""
NAMED_KEYS_MAX: Final = 32
NAMED_PAYLOAD_BYTES_MAX: Final = 64 * 1024
"""How many of an entry's keys a checkpoint reads, and the longest payload that is parsed for them."""
SAMPLE_BYTES: Final = 64 * 1024
"""A longer value is sampled: its ends, and a window that moves with the index."""

LISTS: Final = 1 << 16
"""Within a slot, the rotation is ordered by the upper half of each key's CRC-32. Keys that share it form a list."""
LIST_PLACES: Final = SLOT_PLACES // LISTS
LIST_KEYS_MAX: Final = 4096
"""From feature level 8 on, a database's list with more live keys ends the step, and is not hashed.
Only keys that are chosen to collide make one. It must exceed ``ROTATION_KEYS`` by more than two buckets."""
BYTEARRAY_CODE: Final = VALUE_TYPES[bytearray].code
FORMULA: Final = 2
"""Increase it whenever the computation changes: chains of different formulas cannot be compared."""
MASK: Final = (1 << 64) - 1
FACTOR: Final = 0x9E3779B97F4A7C15
"""2^64 divided by the golden ratio, and odd: multiplying by it spreads a one-bit difference over many bits."""

Found = tuple[bytes, Value, int]
"""Key, value and expiry time in ms, or 0 for none."""

_ENTRY: Final = Struct("<QQQIIQ").pack
_CHECKPOINT: Final = Struct("<QQQQ").pack
_KEY: Final = Struct("<QIIII").pack
_pack: Final = msgspec.msgpack.Encoder().encode
_crc: Final[Callable[[bytes], int]] = google_crc32c.value
_extend: Final[Callable[[int, bytes], int]] = google_crc32c.extend


class ChainState(NamedTuple):
    """The state of the hash chain in a snapshot, from which it continues as if the earlier entries had been applied."""

    high: int
    low: int
    rotation: int
    read_index: int
    read_second: int
    formula: int = 1
    """The FORMULA that computed the chain. Snapshots of formula 1 do not store it."""


class StateDigests:
    """The chain of one machine, and its newest checkpoints."""

    def __init__(
        self,
        databases: Sequence[Database],
        request_ids: RequestIdTable,
        tables: StateTables,
        find: Callable[[bytes], CommandSpec | None],
    ) -> None:
        self._databases = databases
        self._request_ids = request_ids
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
        """How many writes of the current entry have failed so far."""
        self._answers = 0
        """Sum of the hashed replies of its other writes."""
        self._rotation = 0
        """Where the rotation continues: the slot in the high bits, the list within the slot in the low bits."""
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
        """Return whether a peer's checkpoint matches ours; None if we have none at that index."""
        ours = self._checkpoints.get(index)
        return None if ours is None else ours == digest

    # -- entries ------------------------------------------------------------------------------------------------------

    def answered(self, replies: Sequence[Reply]) -> None:
        """Add the replies of writes of the current entry. Hot path."""
        self._answers = with_replies(self._answers, replies)

    def add(self, index: int, term: int, stamp_ms: int, payload: bytes) -> None:
        """Add an applied entry to the chain. Hot path."""
        entry = _ENTRY(index, term, stamp_ms, _crc(payload), self.failures, self._answers)
        self.failures = self._answers = 0
        self._high = _extend(self._high, entry)
        self._low = crc32(entry, self._low)
        if stamp_ms // 1000 != self._second:
            self._second = stamp_ms // 1000
            self._check(index, stamp_ms, payload)

    def _check(self, index: int, stamp_ms: int, payload: bytes) -> None:
        if index - self._read_index >= ROTATION_ENTRIES or abs(self._second - self._read_second) >= ROTATION_SECONDS:
            self._read_index = index
            self._read_second = self._second
            reading = Reading(self._databases, stamp_ms, index)
            self._rotation = reading.rotate(self._rotation, self._tables.level)
            for db, key in self._keys_named(payload):
                reading.take_named(db, key)
            # Keys with a TTL are not counted: nodes differ in how many expired keys they have removed.
            kept = sum([(db.key_count - db.expiry_count) * (FACTOR + 2 * db.index) for db in self._databases])
            beside = self._request_ids.digest + self._tables.digest
            found = _CHECKPOINT(reading.total & MASK, self._rotation, kept & MASK, beside & MASK)
            self._high = _extend(self._high, found)
            self._low = crc32(found, self._low)
        self._note(index)

    def mark(self, index: int) -> None:
        """Make the last entry, at ``index``, a checkpoint. Without writes, no checkpoint would be created."""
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
            # Too long, empty, or an entry that carries no commands.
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
                db = logged_database(args)
            else:
                with suppress(RedanError):
                    # The formula has not changed since that release, so that the chain goes on through an upgrade.
                    named += [(db, key) for key in keys_at_level_2(spec.keys_of, args)]
        return named[:NAMED_KEYS_MAX]

    # -- snapshots ----------------------------------------------------------------------------------------------------

    def state(self) -> ChainState | None:
        """Return the state of the chain for a snapshot; None if it is not known."""
        if not self.is_known:
            return None
        return ChainState(self._high, self._low, self._rotation, self._read_index, self._read_second, FORMULA)

    def stand_at(self, stamp_ms: int, state: ChainState | None) -> None:
        """Continue the chain from a snapshot, and forget all checkpoints."""
        self._forget()
        self._checkpoints.clear()
        self._newest = None
        self._second = stamp_ms // 1000
        self.is_known = state is not None and state.formula == FORMULA
        if state is not None:
            self._high, self._low, self._rotation, self._read_index, self._read_second, _formula = state


class Reading:
    """Hashes some keys for one checkpoint. ``total`` is the sum of their digests, so their order does not matter."""

    __slots__ = ("_databases", "_index", "_stamp_ms", "total")

    def __init__(self, databases: Sequence[Database], stamp_ms: int, index: int) -> None:
        self._databases = databases
        self._stamp_ms = stamp_ms
        self._index = index
        self.total = 0

    def rotate(self, start: int, level: int) -> int:
        """Hash keys from position ``start`` of the rotation; return the position for the next checkpoint.

        The order is (slot, list within the slot, database). A step ends after the list in which it reaches
        ``ROTATION_KEYS`` live keys, wherever the buckets of this node's tables end.
        """
        end_slot = start // LISTS + ROTATION_SLOTS
        used = [db for db in self._databases if db.key_count]
        keys_max = LIST_KEYS_MAX if level >= DIGEST_SKIPS_LONG_LISTS else inf
        left = ROTATION_KEYS
        end_place = end_slot * SLOT_PLACES
        for first, end in ((start * LIST_PLACES, min(end_place, PLACES)), (0, end_place - PLACES)):
            place = first
            while used and place < end:
                # Whole lists with fewer keys than are left, as a rule. A list that has more comes alone.
                stop = end
                for db in used:
                    stop = db.table.advance(place, stop, left // (len(used) + 1), self._stamp_ms)
                stop = max(stop - stop % LIST_PLACES, place + LIST_PLACES)
                live = [(db.index, self._live_between(db, place, stop, keys_max)) for db in used]
                count = sum([len(found) for _db_index, found in live])
                if count >= left:
                    return (self._take_lists(live, left, keys_max) + 1) % (SLOTS * LISTS)
                for db_index, found in live:
                    self._take(db_index, found)
                left -= count
                place = stop
        return end_slot % SLOTS * LISTS

    def _take_lists(self, live: list[tuple[int, list[Found]]], count: int, keys_max: float) -> int:
        """Hash the first lists among some keys, until they had ``count`` keys; return the number of the last."""
        numbers = [[slot_of(key) * LISTS + crc32(key) // LISTS for key, _value, _ms in found] for _, found in live]
        last = sorted(chain.from_iterable(numbers))[count - 1]
        for (db_index, found), its_numbers in zip(live, numbers, strict=True):
            if len(found) <= keys_max:
                self._take(db_index, [one for one, number in zip(found, its_numbers, strict=True) if number <= last])
        return last

    def take_named(self, db_index: int, key: bytes) -> None:
        """Hash one key, or the fact that it does not exist."""
        db = self._databases[db_index]
        value, due_ms = db.stored(key), db.stored_expiry(key) or 0
        if value is not None and (due_ms == 0 or due_ms > self._stamp_ms):
            self._take(db_index, [(key, value, due_ms)])
        else:
            self.total += crc32(key) * FACTOR

    def _live_between(self, db: Database, first: int, end: int, keys_max: float) -> list[Found]:
        """Return the keys of a span that have not expired. Stop early once there are more than ``keys_max``."""
        found: list[Found] = []
        while first < end and len(found) <= keys_max:
            stop = db.table.advance(first, end, ROTATION_KEYS, self._stamp_ms)
            values, times = db.table.entries_in(first, stop, None, self._stamp_ms)
            due = [due_ms or 0 for due_ms in times] if times else [0] * len(values)
            found += zip(values, values.values(), due, strict=True)
            first = stop
        return found

    def _take(self, db_index: int, found: list[Found]) -> None:
        total = 0
        for key, value, due_ms in found:
            if type(value) is bytes:
                code, text = 0, value
            elif type(value) is int:
                code, text = 1, b"%d" % value
            elif type(value) is bytearray or type(value) is PagedString:
                code, text = BYTEARRAY_CODE, value  # type: ignore[assignment]
            elif type(value) is Document:
                code, text = type_of(value).code, value.text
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
