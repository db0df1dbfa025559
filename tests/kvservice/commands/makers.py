"""Makers of words for generated calls: keys and values from small alphabets, so that commands meet."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache
from random import Random

Call = list[bytes]
Maker = Callable[[Random], Call]
"""Makes some words of a call."""

KEYS = [b"a", b"b", b"{a}1", b"key:with:colons", b""]
DATABASES = (0, 1)

TEXTS = [
    b"", b"0", b"7", b"10", b"-5", b"-0", b"01", b"+1", b" 1", b"1 ", b"9223372036854775807", b"-9223372036854775808",
    b"9223372036854775808", b"99999999999999999999", b"3.0", b"1.5e3", b"0.1", b"-.25", b"0x1p-3", b"inf", b"nan",
    b"hello", b"Hello World", b"\x00", b"\xff", b"\xff\xff\xf0", b"\x00\x00\x10", b"a\r\nb\x00c", b"x" * 44, b"x" * 45,
    b"ohmytext", b"mynewtext", b"\xff" * 70, b"\xff\xff", b"abcabba", b"cbabac", b"babab",
]  # fmt: skip
INTEGERS = [0, 1, -1, 2, 3, 5, 7, 8, 10, 44, 63, 64, 65, 100, 255, 256, -2, -3, -100, 1000]
HUGE = [9223372036854775807, -9223372036854775808, 9223372036854775806, 4294967295, 4294967296, 2147483648]
NOT_INTEGERS = [b"", b"abc", b"1.0", b"+1", b"01", b" 1", b"9223372036854775808", b"1\x00", b"-"]
FLOATS = [
    b"0.1", b"0.2", b"-0.3", b"1", b"3.0e3", b"1e17", b"-1e-17", b"123456789.123456789", b"1e20", b"4e-19", b".5",
    b"5.", b"0x10", b"0.333333333333333333333", b"9007199254740993", b"18446744073709551617", b"1e4931", b"-7.5",
    b"2.25", b"0.000000000000000005", b"36893488147419103231", b"-0",
]  # fmt: skip
NOT_FLOATS = [b"inf", b"-inf", b"nan", b"", b"abc", b"1e4932", b"1e5000", b"1e-5000", b".", b"1e", b" 1", b"1_0"]


def one_of(*choices: bytes) -> Maker:
    """One of some words, as it is."""
    return lambda rng: [rng.choice(choices)]


@cache
def word(*choices: bytes) -> Maker:
    """One of some words, sometimes in another letter case."""
    return one_of(*choices * 3, *(choice.lower() for choice in choices), *(choice.title() for choice in choices))


def numbers(choices: Iterable[int]) -> Maker:
    return one_of(*(b"%d" % choice for choice in choices))


def either(*makers: Maker) -> Maker:
    """What one of the makers makes; a maker may be named twice."""
    return lambda rng: rng.choice(makers)(rng)


def rarely(strange: Maker, usual: Maker) -> Maker:
    """Mostly the usual, one time in ten the strange."""
    return lambda rng: (strange if rng.random() < 0.1 else usual)(rng)


def sequence(*makers: Maker) -> Maker:
    """What all the makers make, in a row."""
    return lambda rng: [made for maker in makers for made in maker(rng)]


def some(maker: Maker, at_most: int, at_least: int = 0) -> Maker:
    """What a maker makes in some repetitions."""
    return lambda rng: [made for _ in range(rng.randint(at_least, at_most)) for made in maker(rng)]


def nothing(_rng: Random) -> Call:
    return []


def few_bytes(rng: Random) -> Call:
    return [rng.choice([rng.randbytes(rng.randrange(12)), bytes(rng.choices(b"abc", k=7))])]


KEY = one_of(*KEYS)
TEXT = either(one_of(*TEXTS), one_of(*TEXTS), few_bytes, numbers(INTEGERS))
INTEGER = rarely(either(one_of(*NOT_INTEGERS), numbers(HUGE)), numbers(INTEGERS))
FLOAT = rarely(one_of(*NOT_FLOATS), either(one_of(*FLOATS), lambda rng: [repr(rng.gauss(0, 1e6)).encode()]))
