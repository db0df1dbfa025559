"""Calls of the commands of streams. Ids are given, so that both sides have the same."""

from __future__ import annotations

from tests.kvservice.commands.makers import (
    HUGE,
    KEY,
    TEXT,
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

SEQUENCE_MAX = b"18446744073709551615"
BAD_ID = one_of(
    b"", b"-", b"+", b"x", b"1-x", b"-1-1", b"1-", b"1--1", b"(1-1", b"18446744073709551616", b"1-18446744073709551616",
    b"1.5", b"0x1", b"$", b">", b"1-1-1", b"*-1",
)  # fmt: skip
STRANGE_ID = one_of(b"0", b"0-0", b"01-02", b" 1-1", b"+1-+2", b"1--05", b"1-" + SEQUENCE_MAX, b"1\x002-3")
"""Ids for Redis, though nobody would write them so."""
SOME_ID = either(numbers(range(1, 12)), lambda rng: [b"%d-%d" % (rng.randrange(1, 12), rng.randrange(4))])
ID = rarely(either(BAD_ID, STRANGE_ID), SOME_ID)
NEW_ID = rarely(either(BAD_ID, STRANGE_ID, SOME_ID), lambda rng: [
    rng.choice([b"%d-*", b"%d-1", b"%d"]) % rng.choice([rng.randrange(1, 12), rng.randrange(12, 400)])
])  # fmt: skip
"""Mostly one that is above some others, so that the stream grows."""
COUNT = rarely(either(one_of(b"-1", b"x", b""), numbers(HUGE)), numbers([0, 1, 2, 3, 10]))
LENGTH = rarely(either(one_of(b"-1", b"x", b""), numbers(HUGE)), numbers([0, 1, 2, 3, 5, 10]))
EXACTLY = either(nothing, one_of(b"="), one_of(b"~"))
LIMIT = either(nothing, nothing, sequence(word(b"LIMIT"), LENGTH))
TRIMMING = either(
    sequence(word(b"MAXLEN"), EXACTLY, LENGTH, LIMIT),
    sequence(word(b"MINID"), EXACTLY, ID, LIMIT),
    rarely(sequence(LIMIT, word(b"MAXLEN"), LENGTH, word(b"MINID"), ID), sequence(word(b"MAXLEN"), LENGTH)),
)
FIELDS = rarely(some(TEXT, 3), either(sequence(one_of(b"f"), TEXT), some(sequence(TEXT, TEXT), 3, 1)))
FIRST = either(one_of(b"-"), ID, lambda rng: [b"(" + ID(rng)[0]])
LAST = either(one_of(b"+"), ID, lambda rng: [b"(" + ID(rng)[0]])
COUNTED = either(nothing, nothing, some(sequence(word(b"COUNT"), COUNT), 2, 1), rarely(word(b"COUNT"), nothing))
KNOWN = rarely(one_of(b"$", b">"), ID)
ONE_OR_TWO = either(sequence(KEY, KNOWN), sequence(KEY, KEY, KNOWN, KNOWN), rarely(sequence(KEY, KEY, ID), nothing))
REMEMBERED = either(sequence(word(b"ENTRIESADDED"), LENGTH), sequence(word(b"MAXDELETEDID"), ID))

STREAMS: dict[str, Maker] = {
    "xadd": sequence(KEY, either(nothing, nothing, word(b"NOMKSTREAM")), either(nothing, TRIMMING), NEW_ID, FIELDS),
    "xlen": KEY,
    "xread": sequence(COUNTED, word(b"STREAMS"), ONE_OR_TWO),
    "xrange": sequence(KEY, FIRST, LAST, COUNTED),
    "xrevrange": sequence(KEY, LAST, FIRST, COUNTED),
    "xdel": sequence(KEY, some(ID, 3, 1)),
    "xtrim": sequence(KEY, TRIMMING),
    "xsetid": sequence(KEY, ID, either(nothing, nothing, some(REMEMBERED, 2))),
}

STREAM_STORE = sequence(one_of(b"XADD"), KEY, NEW_ID, FIELDS)
