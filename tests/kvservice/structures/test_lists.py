"""Lists that change in every way stay like plain ones."""

from __future__ import annotations

import sys
from random import Random

import pytest

from kvservice.rdb.listpack import listpack_of
from kvservice.structures import List
from kvservice.structures.packed import fits_listpack
from tests.kvservice.structures.models import list_digest

TEXTS = [
    b"", b"0", b"-0", b"7", b"127", b"128", b"-1", b"01", b"-4096", b"4096", b"-4097", b"32767", b"-32769", b"8388607",
    b"-8388609", b"2147483647", b"2147483648", b"9223372036854775807", b"-9223372036854775808", b"9223372036854775808",
    b"99999999999999999999", b"x" * 63, b"x" * 64, b"y" * 124, b"y" * 125, b"y" * 254, b"y" * 255, b"z" * 4095,
    b"z" * 4096, b"z" * 16377, b"z" * 16378, b"-", b"a",
]  # fmt: skip


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("counts", [(0, 1, 2, 5, 70, 700), (0, 1, 2, 5)], ids=["large", "small"])
def test_list_type_matches_python_list_under_random_operations(counts: tuple[int, ...], seed: int) -> None:
    rng = Random(seed)
    texts = TEXTS if seed % 2 else TEXTS[:4]
    ours, plain = List(), list[bytes]()
    copies = []
    for step in range(200):
        left, count = rng.random() < 0.5, rng.choice(counts)
        roll = rng.randrange(8)
        if roll < 3:
            some = rng.choices(texts, k=count)
            ours.push(some, 0, left)
            plain = some[::-1] + plain if left else plain + some
        elif roll == 3:
            expected = plain[:count] if left else plain[::-1][:count]
            assert ours.pop(count, left) == expected
            plain = plain[count:] if left else plain[: max(0, len(plain) - count)]
        elif roll == 4:
            ours.drop(count, left)
            plain = plain[count:] if left else plain[: max(0, len(plain) - count)]
        elif roll == 5:
            text, reach = rng.choice(texts), rng.choice([0, 3, 100, 100_000])
            places = [at for at, other in enumerate(plain) if other == text]
            near = [at for at in places if at < reach] if left else [at for at in places if at >= len(plain) - reach]
            found = ours.find(text, count, reach, left)
            assert found == (near if left else near[::-1])[:count]
            ours.remove_at(sorted(found))
            plain = [other for at, other in enumerate(plain) if at not in found]
        elif roll == 6:
            at = rng.randint(0, len(plain))
            ours.insert(at, texts[0])
            plain.insert(at, texts[0])
        elif step % 5 == 0:
            copies.append((ours.copy(), plain.copy()))
        assert ours.items() == plain
        if step % 10 == 0 or len(plain) < 100:
            size_bytes = len(listpack_of(plain))
            assert (ours.listpack_bytes(), ours.digest()) == (size_bytes, list_digest(plain))
            assert (fits_listpack(ours, size_bytes), fits_listpack(ours, size_bytes - 1)) == (True, False)
    again = List()
    again.extend(plain)
    assert (again.digest(), again.listpack_bytes()) == (ours.digest(), ours.listpack_bytes())
    for copy, expected in copies:
        assert copy.items() == expected
        assert copy.listpack_bytes() == len(listpack_of(expected))
    ours.drop(len(plain), left=True)
    assert (len(ours), ours.items(), ours.listpack_bytes()) == (0, [], 7)
    assert ours.cost < 10_000, "what was dropped is not counted any more"


@pytest.mark.parametrize("text", TEXTS, ids=range(len(TEXTS)))
def test_list_keeps_elements_digest_and_listpack_size_while_it_outgrows_its_first_block(text: bytes) -> None:
    for eighths in (0, 3, 8):
        ours, plain = List(), list[bytes]()
        for number in range(70):
            for each in (ours, plain):
                each.insert(number * eighths // 8, text if number % 9 else b"%d" % number)
            size_bytes = len(listpack_of(plain))
            assert (ours.items(), ours.digest()) == (plain, list_digest(plain))
            assert (fits_listpack(ours, size_bytes), fits_listpack(ours, size_bytes - 1)) == (True, False)


@pytest.mark.parametrize("size", [1, 8, 9])
def test_short_list_releases_its_long_texts_however_they_are_removed(size: int) -> None:
    long = bytes(bytearray(b"n" * 300))
    before = sys.getrefcount(long)
    items = List()
    items.extend([long] * size)
    dropped, popped, sifted = items.copy(), items.copy(), items.copy()
    dropped.drop(size, left=True)
    popped.pop(size, left=False)
    sifted.remove_at([*range(1, size)])
    sifted.remove_at([0])
    del items
    assert sys.getrefcount(long) == before


@pytest.mark.parametrize("size", [1, 5, 32])
def test_small_list_takes_32_bytes_and_a_length_byte_for_each_element(size: int) -> None:
    items = List()
    items.extend([b"x" * 15] * size)
    assert items.cost == 32 + 16 * size
