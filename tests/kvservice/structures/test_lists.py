"""Lists that change in every way stay like plain ones."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.rdb.listpack import listpack_of
from kvservice.structures import List

TEXTS = [
    b"", b"0", b"-0", b"7", b"127", b"128", b"-1", b"01", b"-4096", b"4096", b"-4097", b"32767", b"-32769", b"8388607",
    b"-8388609", b"2147483647", b"2147483648", b"9223372036854775807", b"-9223372036854775808", b"9223372036854775808",
    b"99999999999999999999", b"x" * 63, b"x" * 64, b"y" * 124, b"y" * 125, b"y" * 254, b"y" * 255, b"z" * 4095,
    b"z" * 4096, b"z" * 16377, b"z" * 16378, b"-", b"a",
]  # fmt: skip


@pytest.mark.parametrize("seed", range(6))
def test_list_type_matches_python_list_under_random_operations(seed: int) -> None:
    rng = Random(seed)
    texts = TEXTS if seed % 2 else TEXTS[:4]
    ours, plain = List(), list[bytes]()
    copies = []
    for step in range(200):
        left, count = rng.random() < 0.5, rng.choice([0, 1, 2, 5, 70, 700])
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
        if step % 10 == 0:
            assert ours.listpack_bytes() == len(listpack_of(plain))
    again = List()
    again.extend(plain)
    assert (again.digest(), again.listpack_bytes()) == (ours.digest(), ours.listpack_bytes())
    for copy, expected in copies:
        assert copy.items() == expected
        assert copy.listpack_bytes() == len(listpack_of(expected))
    ours.drop(len(plain), left=True)
    assert (len(ours), ours.items(), ours.listpack_bytes()) == (0, [], 7)
    assert ours.cost < 10_000, "what was dropped is not counted any more"
