"""Keys in order: whatever comes and goes, they are those of a sorted list."""

from __future__ import annotations

import random

import pytest

from kvservice.structures import sorted_keys
from kvservice.structures.sorted_keys import SortedKeys, UnsortedKeys, unpacked


def check(ours: SortedKeys, model: set[bytes], rng: random.Random) -> None:
    """Compare everything, and some ranges from both ends."""
    whole = sorted(model)
    assert [key for block in ours.blocks for key in unpacked(block)] == whole
    assert all(0 < len(unpacked(block)) <= sorted_keys.BLOCK_KEYS_MAX for block in ours.blocks)
    assert len(ours.blocks) <= 1 + 4 * len(whole) // sorted_keys.BLOCK_KEYS_MAX * 2 + 1, "blocks are not left empty"
    for _ in range(5):
        first, end = some_key(rng), rng.choice([None, some_key(rng)])
        count = rng.choice([1, 3, 10_000])
        inside = [key for key in whole if first <= key and (end is None or key < end)]
        assert ours.from_first(first, end, count) == inside[:count]
        assert ours.from_last(first, end, count) == inside[::-1][:count]


def some_key(rng: random.Random) -> bytes:
    number = b"%d" % rng.randrange(900)
    return rng.choice([b"", b"\xff", number, number + b"\x00", number.ljust(600, b".")])


@pytest.mark.parametrize("seed", range(10))
def test_sorted_key_index_matches_sorted_python_list_under_random_operations(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sorted_keys, "BLOCK_KEYS_MAX", 8)
    monkeypatch.setattr(sorted_keys, "BLOCK_KEYS_MIN", 2)
    rng = random.Random(seed)
    ours, model = SortedKeys(), set[bytes]()
    for turn in range(60):
        grows = turn % 20 < 10
        for _ in range(rng.randrange(40)):
            key = some_key(rng)
            if rng.random() < (0.8 if grows else 0.2):
                ours.add(key)
                model.add(key)
            else:
                ours.discard(key)
                model.discard(key)
        if turn % 7 == 0:
            start = rng.randrange(900)
            gone = [key for key in sorted(model) if key >= b"%d" % start][: rng.randrange(60)]
            ours.discard_all(gone)
            model.difference_update(gone)
        check(ours, model, rng)


def test_sorted_key_index_does_not_copy_long_keys() -> None:
    ours, unsorted = SortedKeys(), UnsortedKeys()
    old, new = bytes(1000), bytes(1000)
    for key in (b"b", old, b"", b"a"):
        unsorted.append(key)
    ours.append(unsorted.in_order())
    ours.add(new)
    found = ours.from_first(b"", None, 10)
    assert found == [b"", old, b"a", b"b"]
    assert found[1] is old


def test_sorted_key_index_fills_its_blocks_completely_when_keys_are_added_in_order() -> None:
    ours = SortedKeys()
    for number in range(10 * sorted_keys.BLOCK_KEYS_MAX):
        ours.add(b"%09d" % number)
    assert len(ours.blocks) == 10
