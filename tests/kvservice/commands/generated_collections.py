"""Commands that make lists, sets, hashes and sorted sets of every size and encoding, from a seed."""

from __future__ import annotations

import random
from collections.abc import Callable

Commands = list[list[bytes]]

NUMBERS = [sign * (1 << bits) + by for bits in (7, 12, 15, 23, 31, 63) for sign in (1, -1) for by in (-1, 0, 1)]
"""Where another width begins in one of the encodings."""


def words(rng: random.Random, count: int) -> list[bytes]:
    """Return some texts: integers, short and long words, bytes."""
    longest = rng.choice([3, 12, 64, 65, 300])
    makers: list[Callable[[], bytes]] = [
        lambda: b"%d" % rng.choice([rng.randrange(-200, 200), rng.choice(NUMBERS)]),
        lambda: rng.randbytes(rng.randrange(longest + 1)),
        lambda: b"word" * rng.randrange(longest // 4 + 1),
    ]
    chosen = rng.sample(makers, rng.randrange(1, 4))
    return [rng.choice(chosen)() for _ in range(count)]


def score(rng: random.Random) -> bytes:
    number = rng.choice(
        [rng.randrange(-9, 9), rng.random(), rng.uniform(-1e300, 1e300), 10.0 ** rng.randrange(-300, 300)]
    )
    return rng.choice([b"inf", b"-inf", b"-0", *[repr(number).encode()] * 9])


def a_stream(rng: random.Random, texts: list[bytes]) -> Commands:
    """Return commands that make a stream with groups; some entries are deleted."""
    commands: Commands = []
    number = 0
    for text in texts:
        number += rng.choice([1, 1, 200, 70_000, 1 << 40])
        fields = rng.choice([[b"name", text], [b"name", text], [b"name", text, text, b"1"]])
        commands.append([b"XADD", b"k", b"%d-%d" % (number, rng.choice([0, 1, 9_000_000])), *fields])
    commands += [[b"XGROUP", b"CREATE", b"k", name, b"0"] for name in (b"readers", b"7")]
    for consumer in (b"ann", b"bob", b"ann"):
        commands.append([b"XREADGROUP", b"GROUP", b"readers", consumer, b"COUNT", b"9", b"STREAMS", b"k", b">"])
    gone = rng.sample(commands[: len(texts)], len(texts) // 5)
    return [*commands, *([b"XDEL", b"k", command[2]] for command in gone)]


def generated(rng: random.Random) -> Commands:
    """Return commands that make a collection at the key ``k``."""
    count = rng.choice([1, 2, 17, 127, 128, 129, 512, 513, 3000])
    texts = words(rng, count)
    return rng.choice(
        [
            lambda: [[b"RPUSH", b"k", *texts]],
            lambda: [[b"LPUSH", b"k", *texts], [b"LTRIM", b"k", b"0", b"%d" % (count // 2)]],
            lambda: [[b"SADD", b"k", *texts]],
            lambda: [[b"SADD", b"k", *(b"%d" % rng.getrandbits(rng.choice([5, 20, 40])) for _ in range(count))]],
            lambda: [[b"HSET", b"k", *(text for pair in zip(texts, words(rng, count), strict=True) for text in pair)]],
            lambda: [[b"ZADD", b"k", *(text for member in texts for text in (score(rng), member))]],
            lambda: a_stream(rng, texts),
        ]
    )()
