"""Calls of BITOP's newer operations, AGGREGATE COUNT, HSCAN NOVALUES and ZSCAN NOSCORES."""

from __future__ import annotations

from random import Random

from tests.kvservice.commands.makers import (
    KEY,
    TEXT,
    Call,
    Maker,
    either,
    nothing,
    one_of,
    rarely,
    sequence,
    some,
    word,
)

# Each type has keys of its own, so that most calls find what they need.
STRING = rarely(KEY, one_of(b"bits1", b"bits2", b"bits3"))
SORTED_SET = one_of(b"scored1", b"scored2")
SOURCE = rarely(KEY, either(SORTED_SET, SORTED_SET, one_of(b"plain")))
HASH = one_of(b"fields")
MEMBER = one_of(b"a", b"b", b"c", b"novalues", b"noscores")
NUMBER = one_of(b"1", b"2", b"0.5", b"-3", b"0", b"inf", b"-inf")
SCAN_OPTION = either(
    sequence(word(b"MATCH"), either(MEMBER, one_of(b"*", b"[ab]"))),
    sequence(word(b"COUNT"), rarely(one_of(b"0", b"x"), one_of(b"100"))),
)


def counting(rng: Random) -> Call:
    count = rng.randint(1, 3)
    weights = either(nothing, sequence(word(b"WEIGHTS"), some(NUMBER, count, count)))
    other = rarely(sequence(word(b"AGGREGATE"), word(b"MIN", b"SUM")), nothing)
    aggregate = sequence(word(b"AGGREGATE"), word(b"COUNT"))
    return [b"%d" % count, *sequence(some(SOURCE, count, count), weights, other, aggregate, other)(rng)]


def scanning(key: Maker, option: bytes) -> Maker:
    return sequence(
        rarely(KEY, key), one_of(b"0"), some(SCAN_OPTION, 1), some(word(option), 2, 1), some(SCAN_OPTION, 1)
    )


READING = sequence(counting, rarely(nothing, word(b"WITHSCORES")))
REDIS: dict[str, Maker] = {
    "bitop": sequence(word(b"DIFF", b"DIFF1", b"ANDOR", b"ONE"), STRING, rarely(STRING, some(STRING, 4, 2))),
    "zunion": READING,
    "zinter": READING,
    "zunionstore": sequence(SORTED_SET, counting),
    "zinterstore": sequence(SORTED_SET, counting),
    "hscan": scanning(HASH, b"NOVALUES"),
}
VALKEY: dict[str, Maker] = {"zscan": scanning(SORTED_SET, b"NOSCORES")}
STORE: Maker = either(
    sequence(one_of(b"SET"), STRING, TEXT),
    sequence(one_of(b"ZADD"), SORTED_SET, some(sequence(NUMBER, MEMBER), 3, 1)),
    sequence(one_of(b"SADD"), one_of(b"plain"), MEMBER),
    sequence(one_of(b"HSET"), HASH, MEMBER, NUMBER),
)
