"""Calls of the commands for hash fields that expire."""

from __future__ import annotations

from random import Random

from tests.kvservice.commands.makers import (
    HUGE,
    KEY,
    NOT_INTEGERS,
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

START_S = 1_700_000_000
NAME = one_of(b"a", b"a", b"b", b"b", b"1", b"", b"FIELDS")
VALUE = rarely(one_of(b"x" * 65, b"", b"\x00\xff"), one_of(b"1", b"7", b"1.5", b"hello"))
WRONG_TIME = either(one_of(*NOT_INTEGERS), numbers([-1, 1 << 46, *HUGE]))
TIMES = {
    b"EX": rarely(WRONG_TIME, numbers([0, 1, 1, 2, 5, 100, 1000])),
    b"PX": rarely(WRONG_TIME, numbers([0, 1, 20, 500, 1499, 5000, 100_000])),
    b"EXAT": rarely(WRONG_TIME, numbers([0, START_S, START_S + 2, START_S + 60, 4_000_000_000])),
    b"PXAT": rarely(WRONG_TIME, numbers([1, START_S * 1000 + 1, START_S * 1000 + 30_001, (1 << 46) - 1])),
}
TIMED = either(*(sequence(word(unit), time) for unit, time in TIMES.items()))
CONDITION = either(nothing, word(b"NX", b"XX", b"GT", b"LT"))
STRAY = one_of(b"FIELDS", b"EX", b"PERSIST", b"KEEPTTL", b"FNX", b"GT", b"what", b"1")


def fields_of(item: Maker, count_max: int = 3) -> Maker:
    """FIELDS, a count, and that many items."""

    def made(rng: Random) -> Call:
        count = rng.randint(1, count_max)
        return [*word(b"FIELDS")(rng), b"%d" % count, *some(item, count, count)(rng)]

    return made


def arguments(options: Maker, item: Maker) -> Maker:
    """Options and fields in either order, which are now and then malformed."""
    fields = fields_of(item)
    miscounted = sequence(word(b"FIELDS"), either(numbers([-1, 0, 1, 2, 3, *HUGE]), one_of(b"x")), some(item, 3))
    wrong = either(
        sequence(options, miscounted),
        sequence(options, options, fields),
        sequence(STRAY, fields),
        sequence(fields, STRAY),
        sequence(fields, fields),
        sequence(options, some(STRAY, 4)),
    )
    return rarely(wrong, rarely(sequence(fields, options), sequence(options, fields)))


PAIR = sequence(NAME, VALUE)
ONLY_FIELDS = sequence(KEY, arguments(nothing, NAME))
SET_OPTIONS = sequence(either(nothing, nothing, word(b"FNX", b"FXX")), either(nothing, word(b"KEEPTTL"), TIMED, TIMED))

REDIS: dict[str, Maker] = {
    "hexpire": sequence(KEY, TIMES[b"EX"], arguments(CONDITION, NAME)),
    "hpexpire": sequence(KEY, TIMES[b"PX"], arguments(CONDITION, NAME)),
    "hexpireat": sequence(KEY, TIMES[b"EXAT"], arguments(CONDITION, NAME)),
    "hpexpireat": sequence(KEY, TIMES[b"PXAT"], arguments(CONDITION, NAME)),
    "httl": ONLY_FIELDS,
    "hpttl": ONLY_FIELDS,
    "hexpiretime": ONLY_FIELDS,
    "hpexpiretime": ONLY_FIELDS,
    "hpersist": ONLY_FIELDS,
    "hgetdel": ONLY_FIELDS,
    "hgetex": sequence(KEY, arguments(either(nothing, word(b"PERSIST"), TIMED, TIMED), NAME)),
    "hsetex": sequence(KEY, arguments(SET_OPTIONS, PAIR)),
}
VALKEY: dict[str, Maker] = {
    "hsetex": sequence(
        KEY, word(b"NX", b"XX"), either(nothing, word(b"FNX", b"FXX")),
        either(nothing, word(b"KEEPTTL"), sequence(word(b"EX"), numbers([100, 1000]))), fields_of(PAIR),
    ),
}  # fmt: skip
STORE: Maker = either(
    sequence(one_of(b"HSET"), KEY, some(PAIR, 4, 1)),
    sequence(one_of(b"HSETEX"), KEY, one_of(b"PX"), numbers([20, 500, 5000, 100_000]), fields_of(PAIR, 4)),
)
