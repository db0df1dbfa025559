"""A set that stores its members as integers behaves like any other set."""

from __future__ import annotations

import sys
from random import Random

import pytest

from kvservice.structures import Set, packed
from tests.kvservice.structures.models import Rows

ALL = 1 << 31
NEAR_INTEGERS = [b"", b"-", b"-0", b"01", b"+1", b" 1", b"1.0", b"%d" % (1 << 63), b"%d" % (-(1 << 63) - 1), b"1" * 255]
EDGES = [sign * (1 << bits) + step for bits in (15, 31) for sign in (1, -1) for step in (-1, 0)]
NUMBERS = {
    "short": [*range(-300, 400)],
    "same lowest byte": [*range(-1 << 15, 1 << 15, 256), 1, 257],
    "same halves": [high << 32 | low for high in range(-12, 13) for low in range(25)],
    "widening": [*range(150), *EDGES, (1 << 63) - 1, -(1 << 63)],
}


def texts_of(numbers) -> list[bytes]:
    return [b"%d" % number for number in numbers]


def set_of(texts: list[bytes]) -> Set:
    members = Set()
    members.extend(texts)
    return members


def check(ours: Set, model: Rows) -> None:
    assert (ours.items(), len(ours), ours.digest()) == (model.keys, len(model.keys), model.digest())
    assert ours.items(3, 20) == model.keys[3:23]
    assert [ours.at(at) for at in range(len(ours))] == model.keys
    assert ours.get_all(NEAR_INTEGERS, 0) == [text in model.values for text in NEAR_INTEGERS]
    if model.values.keys().isdisjoint(NEAR_INTEGERS):
        ascending = sorted(model.keys, key=int)
        assert packed.fill([], ours, 2, ALL, names=True, values=False, backwards=False) == ascending[2:]


@pytest.mark.parametrize("size", [4, 20, 140, 700])
@pytest.mark.parametrize("kind", NUMBERS)
def test_set_of_integers_and_its_copies_match_reference_implementation(kind: str, size: int) -> None:
    rng = Random(f"{kind} {size}")
    texts = texts_of(rng.sample(NUMBERS[kind], min(size, len(NUMBERS[kind]))))
    ours, model = Set(), Rows()
    for step in range(size * 12):
        text = rng.choice(texts)
        if rng.random() < (0.2 if step // (size * 3) % 2 else 0.9):
            assert ours.put(text) == model.put(text, None)
        else:
            assert ours.remove(text) == model.remove(text)
        other = rng.choice(texts)
        assert ours.get(other) == (other in model.values)
        if step % (1 + size // 2) == 0:
            ours, old = ours.copy(), ours
            old.remove_all(texts[::2], 0)
            check(ours, model)


@pytest.mark.parametrize("size", [0, 1, 15, 16, 17, 128, 129, 511, 512])
def test_set_of_integers_keeps_order_and_digest_when_it_gets_a_wider_member_or_a_text(size: int) -> None:
    for added in [*NEAR_INTEGERS, *texts_of([*EDGES, (1 << 63) - 1, -(1 << 63)])]:
        ours, model = Set(), Rows()
        for each, value in ((ours, ()), (model, (None,))):
            for text in texts_of(range(size - 9, -10, -1)):
                each.put(text, *value)
            each.remove(b"-9")
            assert each.put(added, *value)
            each.remove(b"-8")
        check(ours, model)
        assert all(ours.get_all(model.keys, 0))


def test_emptied_set_that_had_a_long_text_does_not_take_integers_for_references() -> None:
    long = bytes(bytearray(b"n" * 300))
    before = sys.getrefcount(long)
    members = set_of([long])
    members.remove(long)
    members.extend(texts_of(range(-1, -40, -1)))
    assert members.copy().items() == texts_of(range(-1, -40, -1))
    assert members.cost < 200
    assert sys.getrefcount(long) == before


@pytest.mark.parametrize("size", [5, 300, 600])
def test_sets_of_integers_are_combined_with_each_other_and_with_texts(size: int) -> None:
    evens, thirds = texts_of(range(0, 2 * size, 2)), texts_of(range(0, 3 * size, 3))
    for others in (thirds, [b"word", *thirds]):
        union, common, scores = set_of(evens), Set(), packed.Scores()
        packed.extend_from(union, set_of(others), 0, ALL)
        packed.extend_from(common, set_of(evens), 0, ALL, set_of(others))
        sources = [(set_of(evens), 2.0), (set_of(others), 3.0)]
        packed.combine(scores, [*sources], 0, ALL, in_all=True, is_counted=False, join=0)
        assert union.items() == [*dict.fromkeys(evens + others)]
        assert union.digest() == set_of(union.items()).digest()
        assert common.items() == [text for text in evens if text in others]
        assert scores.items() == [(text, 5.0) for text in common.items()]


@pytest.mark.parametrize(("first", "width"), [(-500, 2), (10_000_000, 4), (1 << 60, 8)])
@pytest.mark.parametrize("size", [1, 5, 100, 512])
def test_integer_in_a_small_set_takes_the_bytes_that_the_widest_needs(size: int, first: int, width: int) -> None:
    rows_bytes = set_of(texts_of(range(first, first + size))).cost - Set.__basicsize__
    assert 0 <= rows_bytes - (4 + size * width) < (16 if rows_bytes <= 512 else 128)
