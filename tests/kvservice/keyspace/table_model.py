"""Random operations on a table of keys and on a dict, with every answer compared. For its tests and its fuzzer."""

from __future__ import annotations

import sys
from binascii import crc32
from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from random import Random
from typing import Any, Final
from unittest.mock import patch

from kvservice.commands.generic.key_selection import Selection
from kvservice.keyspace import key_table
from kvservice.keyspace.database import Clock
from kvservice.keyspace.key_table import NO_TIME, PLACES, SLOT_PLACES, KeyTable, Walk
from kvservice.keyspace.slots import SLOTS, key_in_slot, slot_of
from kvservice.keyspace.values import cost_of
from tests.harness.colliding_keys import colliding_key

NEVER_MS: Final = (1 << 63) - 1
SHORT_KEY_BYTES_MAX: Final = 240
SHORT_VALUE_BYTES_MAX: Final = 255
REAL_LIMITS: Final = (key_table.BUCKET_KEYS_MAX, key_table.CHILDREN_MAX)
LIMITS: Final = (REAL_LIMITS, (2, 4), (3, 4), (8, 5), (128, 4))
"""The keys of a bucket, and the children of a branch."""
INTEGERS: Final = tuple(sign * (1 << bits) + by for sign in (1, -1) for bits in range(7, 72, 8) for by in (-1, 0))
"""Both sides of each limit of 1 to 9 bytes."""
TIMES: Final = (NO_TIME + 1, -1, 0, NEVER_MS - 1, NEVER_MS)

Entry = tuple[Any, int]
"""A value and its expiry time."""


NAMES: Final[dict[str, Callable[[int], bytes]]] = {
    "many slots": lambda number: b"%d" % number if number else b"",
    "one slot": lambda number: b"{tag}%d" % number,
    "slots at the edges of branches": lambda number: (
        b"{%s}%d" % (key_in_slot((0, 1, 15, 16, 511, 512, SLOTS - 1)[number % 7]), number)
    ),
    "longest short keys": lambda number: (b"{tag}%d" % number).ljust(SHORT_KEY_BYTES_MAX - 1 + number % 3, b"\0"),
    "one CRC": lambda number: colliding_key(number, b"{tag}" + bytes(SHORT_KEY_BYTES_MAX * (number % 9 == 0))),
}


@contextmanager
def limited(limits: tuple[int, int]) -> Iterator[None]:
    """Give the tables that are made meanwhile other limits."""
    with patch.multiple(key_table, BUCKET_KEYS_MAX=limits[0], CHILDREN_MAX=limits[1]):
        yield


def entries_of(
    table: KeyTable, first: int = 0, end: int = PLACES, others: list[Any] | None = None
) -> dict[bytes, Entry]:
    """Return the keys of a span as the model has them."""
    values, times = table.entries_in(first, end, others)
    assert times is None or any(each is not None for each in times)
    return {
        key: (value, NO_TIME if time_ms is None else time_ms)
        for (key, value), time_ms in zip(values.items(), times or [None] * len(values), strict=True)
    }


class Opaque:
    """A value that the table can only refer to."""

    cost = 1234


def is_inline(value: object) -> bool:
    """Return whether the table stores a value without its object."""
    if type(value) is int:
        return -(1 << 63) <= value < 1 << 63
    return type(value) is bytes and len(value) <= SHORT_VALUE_BYTES_MAX


def directly(change: Callable[..., object], *arguments: object) -> None:
    """Make a change of the table."""
    change(*arguments)


class Model:
    """A table and a dict that get the same changes. A walk and an iteration go on meanwhile."""

    def __init__(self, rng: Random, keys: list[bytes], objects: list[object], limits: tuple[int, int]) -> None:
        self.rng, self.keys, self.objects, self.limits = rng, keys, objects, limits
        with limited(limits):
            self.table = KeyTable()
        self.plain: dict[bytes, Entry] = {}
        self.call = directly
        self._begin_walk()
        self._begin_iteration()

    def run(self, steps: int) -> None:
        """Fill and empty the table in turn."""
        rng, phase_steps = self.rng, max(1, steps // 6)
        for step in range(steps):
            key = rng.choice(self.keys)
            # The table recognizes the object of its last lookup.
            key = key if step % 3 else bytes(bytearray(key))
            for _ in range(rng.choice((1, 1, 3))):
                self._change(key, (0.95, 0.5, 0.03)[step // phase_steps % 3])
                self._check_key(rng.choice((key, key, rng.choice(self.keys))))
            if rng.random() < 0.2:
                self._walk_on()
                self._iterate_on()
            if rng.random() < 0.02:
                self._load()
            if rng.random() < 0.002:
                self._free(rng.choice((0, 1, 20)))
            if rng.random() < 30 / steps:
                self.check()
        self.check()

    # -- changes

    def _value(self) -> Any:
        rng = self.rng
        match rng.randrange(5):
            case 0:
                return rng.choice(self.objects)
            case 1:
                return rng.choice(INTEGERS)
            case 2:
                return rng.randrange(-(1 << 63), 1 << 63) >> rng.randrange(64)
            case 3:
                return rng.randbytes(SHORT_VALUE_BYTES_MAX + rng.randint(-1, 1))
        return rng.randbytes(rng.randrange(10))

    def _time(self) -> int:
        return self.rng.choice(TIMES) if self.rng.random() < 0.05 else self.rng.randrange(1000)

    def _change(self, key: bytes, growth: float) -> None:
        old = self.plain.get(key)
        self._changing(key)
        if self.rng.random() > growth:
            if old is not None:
                self.call(self.table.remove, key)
                del self.plain[key]
                self._staying.discard(key)
        elif old is not None and self.rng.random() < 0.6:
            time_ms = NO_TIME if self.rng.random() < 0.3 else self._time()
            self.call(self.table.set_time, key, time_ms)
            self.plain[key] = old[0], time_ms
        else:
            value = self._value()
            self.call(self.table.put, key, value)
            self.plain[key] = value, NO_TIME if old is None else old[1]

    def _load(self) -> None:
        rng = self.rng
        drawn = rng.choices(self.keys, k=rng.choice((1, 2, 3, 8, 9, 40)))
        values = {key: self._value() for key in drawn if key not in self.plain and slot_of(key) == slot_of(drawn[0])}
        times = rng.choice((None, [rng.choice((None, self._time())) for _ in values]))
        for key in values:
            self._changing(key)
        self.call(self.table.load, values, times)
        for (key, value), time_ms in zip(values.items(), times or [None] * len(values), strict=True):
            self.plain[key] = value, NO_TIME if time_ms is None else time_ms

    def _free(self, count: int) -> None:
        objects = self.table.free(count)
        gone = self.plain.keys() - set(self.table)
        assert min(count, len(self.plain)) <= len(gone) < count + self.limits[0]
        values = [self.plain.pop(key)[0] for key in gone]
        assert sorted(map(id, objects)) == sorted(id(value) for value in values if not is_inline(value))
        self._staying -= gone
        self._begin_walk()

    # -- the walk, which must see the keys of its start, and the iteration

    def _begin_walk(self) -> None:
        self._walk, self._unseen, self._places_left = Walk(self.table), dict(self.plain), PLACES
        self._taken: list[tuple[int, int]] = []

    def _read(self, first: int, end: int) -> int:
        self._places_left -= end - first
        self._taken.append((first, end))
        found = entries_of(self.table, first, end)
        assert found == {key: self._unseen.pop(key, None) for key in found}
        assert self._walk.is_done == (self._places_left == 0)
        return len(found)

    def _changing(self, key: bytes) -> None:
        if (span := self._walk.take_around(key)) is not None:
            assert span[0] <= self.table.place_of(key) < span[1]
            assert self._read(*span) <= self.limits[0]
        assert key not in self._unseen

    def _walk_on(self) -> None:
        count = self.rng.choice((0, 1, 1, 10, 200))
        assert self._read(*self._walk.take_next(count)) <= count + self.limits[0]
        slot = slot_of(self.rng.choice(self.keys))
        first, end = slot * SLOT_PLACES, (slot + 1) * SLOT_PLACES
        taken = sum(min(high, end) - max(low, first) for low, high in self._taken if low < end and first < high)
        assert self._walk.is_done_with(slot) == (taken == SLOT_PLACES)
        if self._walk.is_done:
            assert not self._unseen
            self._begin_walk()

    def _begin_iteration(self) -> None:
        self._iterator, self._staying, self._listed = iter(self.table), set(self.plain), set[bytes]()

    def _iterate_on(self) -> None:
        for _ in range(10):
            if (key := next(self._iterator, None)) is None:
                assert self._staying <= self._listed
                self._begin_iteration()
                return
            assert key not in self._listed
            self._listed.add(key)

    # -- questions

    def _check_key(self, key: bytes) -> None:
        table, (value, time_ms) = self.table, self.plain.get(key, (None, NO_TIME))
        found = table.get(key)
        assert (type(found), found, table.time_of(key)) == (type(value), value, time_ms)
        assert table.object_at(key) is (None if is_inline(value) else value)
        assert (key in table, table.slot_of(key), len(table)) == (value is not None, slot_of(key), len(self.plain))
        assert table.cost_at(key) == (-1 if value is None else cost_of(value))
        assert value is None or table[key] == value

    def check(self) -> None:
        """Compare all that the table can tell."""
        self.table.check_invariants()
        assert entries_of(self.table) == self.plain
        self.table.prefetch_keys(self.rng.choices(self.keys, k=self.rng.choice((0, 1, 2, 64, 200))), 0, 2)
        # The search for expired keys corrects bounds, so other operations must also meet uncorrected ones.
        if self.rng.random() < 0.5:
            self._check_times()
        self._check_spans()
        self._check_ranks()
        self._check_scan()
        self.table.check_invariants()

    def _check_times(self) -> None:
        table, rng = self.table, self.rng
        times = {key: time_ms for key, (_value, time_ms) in self.plain.items() if time_ms != NO_TIME}
        now_ms, limit = min(self._time(), NEVER_MS - 1), rng.choice((0, 1, 10, 10**6))
        due = {key for key, time_ms in times.items() if time_ms <= now_ms}
        slot = slot_of(rng.choice(self.keys))
        assert table.count_due_in_slot(slot, now_ms) == sum(slot_of(key) == slot for key in due)
        estimate = table.estimate_due(now_ms)
        assert estimate == len(due) if len(times) < 256 else 0 <= estimate <= len(times)
        # Each call corrects 256 bounds.
        for _ in range(len(times) // 64 + 1):
            found = table.due(now_ms, limit)
            assert len(due.intersection(found)) == len(found) <= limit
        assert len(found) == min(limit, len(due))
        earliest_ms = min(times.values(), default=NEVER_MS)
        for _ in range(len(times) // 64 + 1):
            bound_ms = table.earliest_ms()
            assert (NEVER_MS if bound_ms is None else bound_ms) <= earliest_ms
        assert bound_ms == (None if earliest_ms == NEVER_MS else earliest_ms)

    def _check_spans(self) -> None:
        table, rng = self.table, self.rng
        placed = sorted((table.place_of(key), key) for key in self.plain)
        assert all(place >> 27 == slot_of(key) << 22 | crc32(key) >> 10 for place, key in placed)
        edges = [table.place_of(key) + rng.randrange(2) for key in rng.choices(self.keys, k=4)]
        first, end = sorted(rng.sample([0, PLACES, rng.randrange(PLACES), *edges], 2))
        inside = sorted(key for _, key in placed[bisect_left(placed, (first,)) : bisect_left(placed, (end,))])
        assert sorted(table.keys_in(first, end)) == sorted(entries_of(table, first, end)) == inside
        assert table.keys_in(end, first) == []
        others: list[Any] = []
        short = entries_of(table, first, end, others)
        assert list(short) == [key for key in table.keys_in(first, end) if self._is_short(key)]
        rest = zip(others[::3], others[1::3], others[2::3], strict=True)
        listed = [*short.items(), *((key, (value, NO_TIME if due is None else due)) for key, value, due in rest)]
        assert sorted(listed) == [(key, self.plain[key]) for key in inside]
        spans = list(table.spans(first, end))
        assert all(one <= other for one, other in pairwise([first, *(edge for span in spans for edge in span), end]))
        assert all(low // SLOT_PLACES == (high - 1) // SLOT_PLACES for low, high in spans)
        buckets = [table.keys_in(*span) for span in spans]
        assert sorted(key for keys in buckets for key in keys) == inside
        assert max(map(len, buckets), default=0) <= self.limits[0]
        count = rng.choice((0, 1, 300))
        stop = table.advance(first, end, count)
        assert first < stop <= end or first == stop == end
        assert len(table.keys_in(first, stop)) <= count + self.limits[0]
        assert stop == end or len(table.keys_in(first, stop)) >= count - self.limits[0]
        slot = min(first // SLOT_PLACES, SLOTS - 1)
        in_slot = [self.plain[key][1] for place, key in placed if place // SLOT_PLACES == slot]
        assert table.count_in_slot(slot) == len(in_slot)
        assert table.count_in_slot(slot, True) == len(in_slot) - in_slot.count(NO_TIME)
        later = placed[bisect_left(placed, (slot * SLOT_PLACES,)) :]
        assert table.next_slot(slot) == (later[0][0] // SLOT_PLACES if later else SLOTS)

    def _is_short(self, key: bytes) -> bool:
        return len(key) <= SHORT_KEY_BYTES_MAX and is_inline(self.plain[key][0])

    def _check_ranks(self) -> None:
        for expiring in (False, True):
            keys = {key for key, (_value, time_ms) in self.plain.items() if time_ms != NO_TIME or not expiring}
            assert len(keys) == (self.table.expiry_count if expiring else len(self.table))
            assert {self.table.key_at(rank, expiring) for rank in range(len(keys))} == keys
            if keys:
                rank = self.rng.randrange(len(keys))
                around = self.table.keys_around(rank, expiring)
                assert self.table.key_at(rank, expiring) in around
                assert len(keys.intersection(around)) == len(around) <= self.limits[0]

    def _check_scan(self) -> None:
        clock, count = Clock(500, 500), self.rng.choice((3, 10, 1000))
        live = sorted(key for key, (_value, time_ms) in self.plain.items() if time_ms == NO_TIME or time_ms > 500)
        whole, paged = (Selection(self.table, clock, None, None, None) for _ in range(2))
        whole.take(0, PLACES)
        cursor = 0
        while following := paged.scan(cursor, count, SLOTS):
            assert following > cursor
            cursor = following
        assert sorted(whole.found) == sorted(paged.found) == live


def exercise(
    seed: object, names: str, count: int, limits: tuple[int, int], steps: int, call: Callable[..., None] = directly
) -> None:
    """Run a model, and check that it gives back every reference."""
    if names == "one CRC":
        # Among a few thousand of these keys, two have the same place in one process of a hundred.
        limits = max(limits[0], 4), limits[1]
    rng = Random(str(seed))
    keys = [NAMES[names](number) for number in range(count)]
    objects: list[object] = [Opaque(), Opaque(), bytearray(b"short"), rng.randbytes(300), rng.getrandbits(99) << 64]
    counted = [*objects, *(key for key in keys if len(key) > 1)]
    before = list(map(sys.getrefcount, counted))
    model = Model(rng, keys, objects, limits)
    model.call = call
    model.run(steps)
    if rng.random() < 0.5:
        while len(model.table):
            model.table.free(1)
        model.table.check_invariants()
        assert model.table.branch_bytes == 0 or call is not directly
    del model
    assert list(map(sys.getrefcount, counted)) == before
