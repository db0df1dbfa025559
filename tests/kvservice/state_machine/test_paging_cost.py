"""Reading a value or a table page by page takes work in proportion to its size: no page starts from the beginning."""

from __future__ import annotations

import builtins
import tracemalloc
from itertools import chain

import pytest

from kvservice.commands.base.sliced_reads import at_once
from kvservice.commands.generic.dump import dumped
from kvservice.commands.internal import importing, leases
from kvservice.commands.internal.held_deadlines import HOLD_MS, held_field
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.keyspace.slots import slot_of
from kvservice.state_machine import debug_digest, parcels
from kvservice.state_machine.behaviour_levels import HELD_EXPIRY_IS_RELEASED_BY_SLOT
from kvservice.state_machine.snapshot_values import CHUNK_BYTES, ValueCopies
from kvservice.state_machine.tables.leases import LeaseTable
from kvservice.structures import COLLECTIONS, List, paging, streams
from replication.feature_level import NEWEST_LEVEL
from tests.harness.inprocess import START_MS, InProcess
from tests.harness.work import steps_of

PAGE = 4
SHAPES = {
    "list": ["RPUSH k element{0}{1}"],
    "hash": ["HSET k field{0} {1}"],
    "expiring hash": ["HSETEX k EX 100 FIELDS 1 field{0} {1}"],
    "set": ["SADD k member{0}{1}"],
    "sorted set": ["ZADD k {0} member{0}{1}"],
    "entries": ["XADD k * f {1}"],
    "groups": ["XGROUP CREATE k g{0} 0 MKSTREAM"],
    "consumers": ["XGROUP CREATE k g 0 MKSTREAM", "XGROUP CREATECONSUMER k g c{0}"],
    "pending entries": ["XGROUP CREATE k g 0 MKSTREAM", "XADD k * f v", "XREADGROUP GROUP g c STREAMS k >"],
    "producers": ["XADD k IDMP p{0} id * f v"],
}


def value_of(shape: str, count: int):
    node = InProcess()
    for number in range(count):
        for line in SHAPES[shape]:
            node.say(line.format(number, "x" * 200))
    return node.databases[0].get(b"k")


def snapshot(value, elements_max: int = PAGE):
    copies, pieces = ValueCopies(0, 0, [b"k", value, None], NEWEST_LEVEL), []
    while copies:
        pieces.append(copies.next_part(elements_max).others[0][2][1])
    return pieces


READERS = {
    "snapshot": snapshot,
    "slot move": lambda value: [*parcels._pieces_of(value, NEWEST_LEVEL)],
    "digest": lambda value: at_once(debug_digest.digesting(value, has_expiry=False)),
    "dump and export": lambda value: dumped(value, EncodingLimits({})),
}


def test_every_collection_type_has_a_test_for_cost_of_reading_it_in_pages() -> None:
    assert {type(value_of(shape, 1)) for shape in SHAPES} == COLLECTIONS


@pytest.mark.parametrize("shape", SHAPES)
def test_cost_of_saving_moving_checksumming_or_dumping_collection_is_linear_in_its_size(
    shape: str, monkeypatch
) -> None:
    monkeypatch.setattr(parcels, "PIECE", PAGE)
    monkeypatch.setattr(debug_digest, "PIECE", PAGE)
    # A sort counts as one step, unless its input passes through Python.
    monkeypatch.setattr(builtins, "sorted", lambda items, sort=sorted, **how: sort((each for each in items), **how))
    # With these sizes, both lists drop all but their last element while they are read.
    small, large = (value_of(shape, rounds * PAGE * paging.LIST_PAGES + 1) for rounds in (2, 8))
    assert [*chain.from_iterable(snapshot(large))] == large.items()
    for name, read in READERS.items():
        assert steps_of(lambda read=read: read(large)) < 5 * steps_of(lambda read=read: read(small)), name


def test_snapshot_encodes_each_oversized_stream_entry_only_once(monkeypatch) -> None:
    stream, encoded, encode = streams.Stream(), [], streams._id_bytes
    for entry_id in range(1, 41):
        stream.add(entry_id, [b"f", bytes(CHUNK_BYTES)])
    monkeypatch.setattr(streams, "_id_bytes", lambda number: encoded.append(number) or encode(number))
    stream.items()
    once = len(encoded)
    assert [*map(len, snapshot(stream, 500))] == [1] * 41
    assert len(encoded) == 2 * once


def test_paging_through_list_never_seeks_far_from_its_head(monkeypatch) -> None:
    """A list walks over its blocks to find a position."""
    positions = []

    class WatchedList:
        def __init__(self, inner: List) -> None:
            self.inner, self.drop = inner, inner.drop

        def __len__(self) -> int:
            return len(self.inner)

        def copy(self) -> WatchedList:
            return WatchedList(self.inner.copy())

        def items(self, first: int, count: int) -> list[bytes]:
            positions.append(first)
            return self.inner.items(first, count)

    monkeypatch.setattr(paging, "List", WatchedList)
    value, texts = List(), [b"%d" % number for number in range(5 * PAGE * paging.LIST_PAGES + 1)]
    value.extend(texts)
    assert [*chain.from_iterable(paging.pages_of(WatchedList(value), PAGE))] == texts == value.items()
    assert max(positions) < PAGE * paging.LIST_PAGES


def test_freeing_stream_with_many_groups_takes_linear_work() -> None:
    def work(count: int) -> int:
        stream = value_of("groups", count)
        for entry_id in range(1, count):
            stream.add(entry_id, [b"f", b"v"], 1)
        return steps_of(lambda: [*iter(lambda: stream.free(1), False)])

    assert work(400) < 5 * work(100)


def test_listing_one_page_of_leases_does_not_copy_all_leases() -> None:
    node = InProcess()
    table = node.context.tables.of(LeaseTable)
    numbers = [table.grant(1000, START_MS).number for _ in range(20_000)]
    table.end(numbers.pop(102), START_MS)
    page = [leases.LIST, b"%d" % numbers[99], b"250"]
    tracemalloc.start()
    try:
        assert node.table.spec_for(page).run(node.context, page) == numbers[100:350]
        assert tracemalloc.get_traced_memory()[1] < 4 * len(numbers)
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(("level", "passes"), [(HELD_EXPIRY_IS_RELEASED_BY_SLOT - 1, 6), (NEWEST_LEVEL, 1)])
def test_ttls_paused_during_import_are_reactivated_in_one_pass_per_slot_on_upgraded_cluster(
    level: int, passes: int, monkeypatch
) -> None:
    monkeypatch.setattr(importing, "RELEASED_KEYS_MAX", 10)
    node, slot = InProcess(level=level), slot_of(b"t")
    for number in range(30):
        node.say(f"SET {{t}}{number} v PXAT {HOLD_MS + START_MS + 500}")
        node.say(f"HSETEX t PXAT {held_field(START_MS + 500)} FIELDS 1 {number} v")
    replies = [importing.release(node.context, [importing.RELEASE, b"%d" % slot]) for _ in range(passes)]
    assert [reply > slot for reply in replies] == [False] * (passes - 1) + [True]
    for number in range(30):
        assert (node.say(f"PTTL {{t}}{number}"), node.say(f"HPTTL t FIELDS 1 {number}")) == (500, [500])
