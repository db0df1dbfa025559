"""A read that encodes its elements at once answers what it answers with objects."""

from __future__ import annotations

import random

import pytest

from kvservice.commands.base.sliced_reads import LONG_FROM
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.state_machine.spec_table import encode_reply
from kvservice.structures.packed import Resp
from tests.harness.inprocess import InProcess

READS = [
    "HGETALL hash", "HKEYS hash", "HVALS hash", "HGETALL expiring", "SMEMBERS set", "SMEMBERS numbers",
    "LRANGE list 0 -1", "LRANGE list 3 -4", "LRANGE list 5 1", "ZRANGE zset 0 -1", "ZRANGE zset 2 -3 WITHSCORES",
    "ZRANGE zset 5 1 WITHSCORES", "ZREVRANGE zset 1 -2 WITHSCORES", "ZRANGE zset +inf 0 BYSCORE REV LIMIT 1 200",
    "ZRANDMEMBER zset 9999 WITHSCORES", "ZUNION 2 zset set WEIGHTS 0.1 3 WITHSCORES",
]  # fmt: skip
SCORES = [0.0, -0.0, 7.0, -2.5, 1e-9, 1e300, 1700000000.654321, float("inf"), float("-inf")]


def started(ours: InProcess, line: str, protocol: int) -> object:
    args = line.encode().split()
    ours.context.protocol = protocol
    try:
        return TABLE.spec_for(args).start(ours.context, args)
    finally:
        ours.context.protocol = 0


@pytest.mark.parametrize("size", [1, 16, 17, 129, 500, LONG_FROM // 2 - 1])
def test_range_that_is_encoded_at_once_equals_its_objects_in_both_protocols(size: int) -> None:
    ours, rng = InProcess(), random.Random(size)
    names = [(b"m%d" % number).ljust(rng.choice([0, 0, 9, 10, 99, 100, 254, 255]), b".") for number in range(size)]
    pairs = [text for name in names for text in (name, rng.choice([b"", b"\r\n", name]))]
    ours.run(b"HSET", b"hash", *pairs)
    ours.run(b"HSETEX", b"expiring", b"EX", 99, b"FIELDS", size, *pairs)
    ours.run(b"SADD", b"set", *names)
    ours.run(b"SADD", b"numbers", *[rng.randrange(-(1 << 63), 1 << 63) >> rng.randrange(64) for _ in names])
    ours.run(b"RPUSH", b"list", *names)
    scores = [b"%r" % rng.choice([*SCORES, rng.random()]) for _ in names]
    ours.run(b"ZADD", b"zset", *[text for pair in zip(scores, names, strict=True) for text in pair])
    for line in READS:
        for protocol, encode in ((2, encode_resp2), (3, encode_resp3)):
            reply = started(ours, line, protocol)
            assert type(reply) is Resp, line
            assert encode_reply(reply, protocol) == encode([ours.say(line)]), line


def test_large_range_is_not_copied_at_once() -> None:
    ours, text = InProcess(), b"x" * 400_000
    ours.run(b"RPUSH", b"list", text, text, text, b"short")
    assert [element is text for element in started(ours, "LRANGE list 0 -1", 2)] == [True, True, True, False]


def test_range_that_is_encoded_at_once_hides_expired_fields() -> None:
    ours = InProcess()
    ours.say("HSET hash kept 1 gone 2")
    ours.say("HPEXPIRE hash 5 FIELDS 1 gone")
    ours.pass_ms(10)
    replies = [started(ours, f"{name} hash", 2) for name in ("HGETALL", "HKEYS", "HVALS")]
    assert replies == [{b"kept": b"1"}, [b"kept"], [b"1"]]
