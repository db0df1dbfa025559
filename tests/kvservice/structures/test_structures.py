"""Each collection is compared with a simple model under random operations."""

from __future__ import annotations

import sys
from random import Random
from typing import Any

import pytest

from kvservice.structures import SortedSet, packed
from tests.kvservice.structures.models import Rows, list_digest

LONG_TEXTS = [b"x" * 254, b"y" * 255, b"z" * 5000]
TEXTS = [b"", *LONG_TEXTS, *[b"%d" % number for number in range(6000)]]
SCORES = [float("-inf"), -1.5, 0.0, 0.5, *map(float, range(1, 40)), float("inf")]
ALL = 1 << 31


def new(name: str) -> Any:
    return getattr(packed, name)()


def free(collection: Any) -> None:
    while collection.free(2):
        pass


def some_value(rng: Random, name: str) -> tuple[Any, ...]:
    """Return what ``put`` takes besides the member."""
    if name == "SortedSet":
        return (rng.choice(SCORES),)
    return (rng.choice(TEXTS[:50]),) if name == "Hash" else ()


def some_items(name: str, count: int) -> list[Any]:
    """Return what ``extend`` takes."""
    texts = [b"%d" % number for number in range(count)]
    return {"Hash": [(text, b"") for text in texts], "SortedSet": [(text, 0.0) for text in texts]}.get(name, texts)


def check_table(ours: Any, model: Rows, name: str) -> None:
    """Compare all that a table can be asked."""
    items = model.items() if name != "Set" else model.keys
    assert ours.items() == items
    assert len(ours) == len(items)
    assert ours.items(len(items) // 2, 7) == items[len(items) // 2 :][:7]
    assert ours.items(len(items), 1) == []
    if items:
        assert ours.at(len(items) - 1) == items[-1]
    fresh = new(name)
    fresh.extend(items)
    assert fresh.digest() == ours.digest() == model.digest()
    if name == "SortedSet":
        in_order = sorted(model.items(), key=lambda row: (row[1], row[0]))
        assert ours.range(0, ALL) == in_order
        assert ours.range(7, 9) == in_order[7:16]
        assert ours.names(7, 9) == [key for key, _score in in_order[7:16]]
        backwards = [part for pair in in_order[7:207][::-1] for part in pair]
        assert packed.fill([], ours, 7, 200, names=True, values=True, backwards=True) == backwards


@pytest.mark.slow
@pytest.mark.parametrize("size", [3, 20, 140, 700])
@pytest.mark.parametrize("name", ["Hash", "Set", "SortedSet"])
def test_hashes_sets_and_sorted_sets_and_their_copies_match_reference_implementation(name: str, size: int) -> None:
    rng = Random(f"{name} {size}")
    ours, model = new(name), Rows()
    copies: list[tuple[Any, list[Any], int]] = []
    for step in range(size * 10):
        key = rng.choice(TEXTS[:size])
        if rng.random() < (0.3 if step // (size * 2) % 2 else 0.7):
            value = some_value(rng, name)
            assert ours.put(key, *value) == model.put(key, *value or [None])
        else:
            assert ours.remove(key) == model.remove(key)
        assert ours.get(key) == (key in model.values if name == "Set" else model.values.get(key))
        if step % (1 + size // 3) == 0:
            check_table(ours, model, name)
            copies.append((ours.copy(), ours.items(), ours.digest()))
            if len(copies) > 3:
                copy, items, digest = copies.pop(rng.randrange(4))
                assert copy.items() == items
                assert copy.digest() == digest
                for item in items[::3]:
                    assert copy.remove(item if name == "Set" else item[0])
                copy.put(b"more", *some_value(rng, name))
                free(copy)
                check_table(ours, model, name)


@pytest.mark.parametrize("count", [5, 100])
def test_hashes_sets_and_sorted_sets_support_bulk_put_get_and_remove(count: int) -> None:
    texts = [b"%d" % number for number in range(count)]
    args = [b"COMMAND", b"key", *texts, *texts[:4]]
    fields, members, scored = map(new, ("Hash", "Set", "SortedSet"))
    assert members.put_all(args, 2) == count
    assert members.put_all(args, 2) == 0
    assert members.items() == texts
    assert members.get_all([b"SMISMEMBER", b"key", b"1", b"none"], 2) == [True, False]
    pairs = [(text, text) for text in texts]
    assert fields.put_all([b"HSET", b"key", *[text for pair in pairs for text in pair], b"0", b"new"], 2) == count
    assert fields.items() == [(b"0", b"new"), *pairs[1:]]
    assert fields.get_all([b"HMGET", b"key", b"1", b"none"], 2) == [b"1", None]
    with_scores = [b"ZADD", b"key", *[text for pair in pairs for text in pair]]
    scored.put_all(with_scores, 3, [*map(float, range(count))])
    assert len(scored) == count
    scored.put_all(with_scores[:8], 3, [0.0, 7.0, 2.0])
    assert scored.get_all([b"ZMSCORE", b"key", b"1", b"none"], 2) == [7.0, None]
    for table in (fields, members, scored):
        assert table.remove_all([b"REMOVE", b"key", b"1", b"none", b"2", b"1"], 2) == 2
        assert len(table) == count - 2


@pytest.mark.slow
@pytest.mark.parametrize("name", ["Hash", "Set", "SortedSet"])
def test_large_hashes_sets_and_sorted_sets_match_reference_implementation(name: str) -> None:
    rng = Random(name)
    ours, model = new(name), Rows()
    for key in TEXTS:
        value = some_value(rng, name)
        ours.put(key, *value)
        model.put(key, *value or [None])
    copy, items = ours.copy(), ours.items()
    for key in rng.sample(TEXTS, 3000):
        assert ours.remove(key)
        model.remove(key)
    check_table(ours, model, name)
    assert copy.items() == items


@pytest.mark.parametrize("size", [3, 20, 140, 1500])
def test_lists_and_their_copies_match_reference_implementation(size: int) -> None:
    rng = Random(size)
    ours, model = new("List"), list[bytes]()
    copies: list[tuple[Any, list[bytes], int]] = []
    for step in range(size * 8):
        text, at = rng.choice(TEXTS[:60]), rng.choice([0, len(model), rng.randrange(len(model) + 1)])
        if len(model) < rng.randrange(size):
            ours.insert(at, text)
            model.insert(at, text)
        elif model:
            at = min(at, len(model) - 1)
            assert ours.remove(at) == model.pop(at)
        if at < len(model):
            assert ours.at(at) == model[at]
            assert ours.items(at, 5) == model[at : at + 5]
        if step % (1 + size // 3) == 0:
            assert ours.items() == model
            assert len(ours) == len(model)
            assert ours.items(len(model), 1) == []
            fresh = new("List")
            fresh.extend(model)
            assert fresh.digest() == ours.digest() == list_digest(model)
            copies.append((ours.copy(), model.copy(), ours.digest()))
            if len(copies) > 3:
                copy, items, digest = copies.pop(rng.randrange(4))
                assert copy.items() == items
                assert copy.digest() == digest
                copy.insert(len(items) // 2, b"more")
                free(copy)
                assert ours.items() == model


@pytest.mark.slow
@pytest.mark.parametrize("size", [10, 40, 3000])
def test_removing_rank_range_from_sorted_set_returns_the_removed_members(size: int) -> None:
    rng = Random(size)
    ours, model = new("SortedSet"), Rows()
    for key in TEXTS[:size]:
        score = rng.choice(SCORES)
        ours.put(key, score)
        model.put(key, score)
    copy, items = ours.copy(), ours.items()
    while model.keys:
        in_order = sorted(model.items(), key=lambda row: (row[1], row[0]))
        first, count = rng.choice([0, len(in_order) // 2, len(in_order) - 1]), rng.choice([1, 2, size // 5])
        assert ours.take(first, count) == in_order[first : first + count]
        for key, _score in in_order[first : first + count]:
            model.remove(key)
        check_table(ours, model, "SortedSet")
    assert copy.items() == items
    assert copy.range(0, ALL) == sorted(items, key=lambda row: (row[1], row[0]))


def test_sorted_set_counts_members_that_sort_before_given_score_and_name() -> None:
    for count in (10, 1000):
        ours = new("SortedSet")
        ours.extend([(b"%04d" % number, float(number % 7)) for number in range(count)])
        rows = [(score, member) for member, score in ours.range(0, ALL)]
        for score, member in rows[:: count // 10]:
            assert ours.below(score, member) == rows.index((score, member))
            assert ours.below(score, member, True) == rows.index((score, member)) + 1
            assert ours.below(score) == sum(other < score for other, _ in rows)
            assert ours.below(score, b"", True) == sum(other <= score for other, _ in rows)


@pytest.mark.parametrize("name", ["Hash", "List", "Set", "SortedSet"])
def test_collection_access_out_of_range_raises_index_error(name: str) -> None:
    ours = new(name)
    for size in (0, 1, 40):
        ours.extend(some_items(name, size))
        for position in (-1, len(ours), 1 << 40):
            with pytest.raises(IndexError):
                ours.at(position)


@pytest.mark.parametrize("name", ["Hash", "List", "Set", "SortedSet"])
def test_collection_copy_keeps_encoding_and_memory_cost(name: str) -> None:
    ours = new(name)
    empty = ours.cost
    ours.extend(some_items(name, 500))
    ours.encoding = 1
    copy = ours.copy()
    assert copy.encoding == 1
    assert copy.cost == ours.cost > empty + 500
    copy.encoding = 0
    assert ours.encoding == 1


def test_long_strings_are_released_with_last_collection_that_references_them() -> None:
    text = b"w" * 1000
    before = sys.getrefcount(text)
    fields, texts = new("Hash"), new("List")
    for number in range(100):
        fields.put(b"%d" % number, text)
        texts.insert(number // 2, text)
    fields.put(text, b"")
    copies = [fields.copy(), texts.copy()]
    for number in range(50):
        copies[0].remove(b"%d" % number)
        copies[0].put(b"%d" % (number + 50), b"short")
        copies[1].remove(number)
    assert sys.getrefcount(text) > before + 200
    while texts.free(1):
        pass
    del fields, texts, copies
    assert sys.getrefcount(text) == before


def test_sorted_set_copy_stays_valid_after_original_is_freed() -> None:
    members = SortedSet()
    for number in range(1000):
        members.put(b"%d" % number, float(number))
    for number in range(50):
        members = members.copy()
        members.put(b"new %d" % number, float(number))
        members.remove(b"%d" % number)
    assert [member for member, _ in members.range(0, 2000)] == [
        *(b"new %d" % number for number in range(50)),
        *(b"%d" % number for number in range(50, 1000)),
    ]


@pytest.mark.parametrize("name", ["Hash", "List", "Set", "SortedSet"])
def test_object_of_a_collection_takes_32_bytes(name: str) -> None:
    # A C method would add a pointer, and the allocator would round that up to 48.
    assert getattr(packed, name).__basicsize__ == 32


@pytest.mark.parametrize("size", [5, 40, 600])
def test_members_that_are_moved_between_tables_keep_their_long_names_alive_and_no_longer(size: int) -> None:
    long = bytes(bytearray(b"n" * 300))
    before = sys.getrefcount(long)
    names, scored, joined, placed, copied = new("Set"), new("SortedSet"), new("Scores"), new("SortedSet"), new("Set")
    names.extend([long, *TEXTS[4 : size + 4]])
    scored.extend([(text, 0.0) for text in [*TEXTS[6 : size + 6], long]])
    for source in (scored, names):
        packed.combine(joined, [(source, 2.0)], 0, ALL, in_all=True, is_counted=False, join=0)
    packed.extend_from(placed, names, 0, ALL, joined)
    packed.extend_from(copied, joined, 0, ALL)
    assert placed.items() == [(text, 2.0) for text in names.items()]
    assert sorted(copied.items()) == sorted([long, *TEXTS[4 : size + 6]])
    assert sys.getrefcount(long) == before + 5
    del names, scored, joined, placed, copied, source
    assert sys.getrefcount(long) == before
