"""Calls of SET with a comparison, DELEX, DELIFEQ, DIGEST, MSETEX and INCREX."""

from __future__ import annotations

from random import Random

from tests.kvservice.commands.makers import (
    FLOAT,
    HUGE,
    INTEGER,
    KEY,
    Call,
    Maker,
    either,
    nothing,
    numbers,
    one_of,
    rarely,
    sequence,
    some,
    word,
)

VALUE = one_of(b"v", b"12", b"")
DIGEST = one_of(b"f7042be43fb80714", b"7ecd2e572c949f74", b"2D06800538D394C2", b"z" * 16)
"""Those of the values, and one that no value has."""
NOT_A_LIFETIME = one_of(b"0", b"-1", b"x", b"9223372036854775807")
EXPIRY = either(
    sequence(word(b"EX"), rarely(NOT_A_LIFETIME, numbers([1, 5, 100]))),
    sequence(word(b"PX"), rarely(NOT_A_LIFETIME, numbers([1, 500, 5000]))),
    sequence(word(b"EXAT"), rarely(NOT_A_LIFETIME, numbers([4_000_000_000]))),
    sequence(word(b"PXAT"), rarely(NOT_A_LIFETIME, numbers([4_000_000_000_123]))),
)
PASSED = sequence(word(b"EXAT", b"PXAT"), numbers([1]))
BY_VALUE = sequence(word(b"IFEQ", b"IFNE"), rarely(one_of(b"get", b"012"), VALUE))
COMPARISON = either(BY_VALUE, sequence(word(b"IFDEQ", b"IFDNE"), DIGEST))
SHORT_DIGEST = sequence(word(b"IFDEQ", b"IFDNE"), one_of(b"12", b""))
SET_OPTION = rarely(either(COMPARISON, word(b"NX", b"XX")), either(word(b"GET", b"KEEPTTL"), EXPIRY))
MSETEX_OPTION = rarely(word(b"GET", b"PERSIST", b"EX"), either(word(b"NX", b"XX", b"KEEPTTL"), EXPIRY))


def msetex(rng: Random) -> Call:
    count = rng.randint(1, 3)
    numkeys = rarely(one_of(b"0", b"-1", b"x", b"9", b"2147483648"), numbers([count]))
    return sequence(numkeys, some(sequence(KEY, VALUE), count, count), some(MSETEX_OPTION, 2))(rng)


def increx(amount: Maker, bound: Maker) -> Maker:
    def make(rng: Random) -> Call:
        options = [
            amount,
            sequence(word(b"LBOUND"), bound),
            sequence(word(b"UBOUND"), bound),
            word(b"SATURATE"),
            either(EXPIRY, sequence(EXPIRY, word(b"ENX")), word(b"PERSIST"), rarely(PASSED, nothing)),
        ]
        chosen = [amount, *rng.sample(options[1:], rng.randint(0, 4))]
        chosen.append(rarely(either(*options, word(b"ENX", b"KEEPTTL", b"UBOUND")), nothing))
        rng.shuffle(chosen)
        return sequence(KEY, *chosen)(rng)

    return make


REDIS: dict[str, Maker] = {
    "set": rarely(
        # Without GET: Redis then sends two replies, the value and the error.
        sequence(KEY, VALUE, either(SHORT_DIGEST, word(b"IFEQ"))),
        sequence(KEY, VALUE, some(SET_OPTION, 1), COMPARISON, some(SET_OPTION, 1)),
    ),
    "delex": sequence(KEY, rarely(either(nothing, SHORT_DIGEST, some(word(b"IFEQ", b"NX"), 3, 1)), COMPARISON)),
    "digest": KEY,
    "msetex": msetex,
    "increx": either(
        increx(either(nothing, sequence(word(b"BYINT"), INTEGER)), INTEGER),
        increx(sequence(word(b"BYFLOAT"), FLOAT), FLOAT),
    ),
}
VALKEY: dict[str, Maker] = {"delifeq": sequence(KEY, VALUE)}
STORE: Maker = rarely(
    either(sequence(one_of(b"RPUSH"), KEY, VALUE), sequence(one_of(b"SET"), KEY, either(numbers(HUGE), FLOAT))),
    either(
        sequence(one_of(b"SET"), KEY, VALUE, either(nothing, EXPIRY)),
        sequence(one_of(b"SET"), KEY, numbers([0, 7, -3])),
        sequence(one_of(b"APPEND"), KEY, VALUE),
        sequence(one_of(b"DEL"), KEY),
    ),
)
