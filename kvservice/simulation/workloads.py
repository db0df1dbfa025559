"""The commands that simulated clients run on each data type.

Guarantees: every checked command has a model (simulation/models), and is valid on a key of its type or a missing key.
Leaves to the caller: supplying unique values, and the two keys of a cell for commands that move an element.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final, NamedTuple

Words = tuple[bytes, ...]
Keys = tuple[bytes, ...]
Choice = Callable[[Random, bytes, Keys, Callable[[], bytes]], list[bytes]]
"""Chooses a command, given a random source, a key, all keys of its cell and a generator of values."""

PARTS: Final = 4
"""The number of distinct fields or members, small so that clients contend for them."""


class Workload(NamedTuple):
    """The commands for one data type."""

    whole: Words
    """The command that reads a whole value, without its key."""
    write: Words
    """A command that writes a value, without its key and the value."""
    choose: Choice
    reads_at_once: bool = False
    """Whether one command reads several keys: MGET."""

    def read(self, key: bytes) -> list[bytes]:
        """Return the command that reads all of a key."""
        return [self.whole[0], key, *self.whole[1:]]

    def put(self, key: bytes, value: bytes) -> list[bytes]:
        """Return a command that writes a value."""
        return [self.write[0], key, *self.write[1:], value]


def _of_string(random: Random, key: bytes, _keys: Keys, value: Callable[[], bytes]) -> list[bytes]:
    draw = random.random()
    if draw < 0.40:
        return [b"GET", key]
    if draw < 0.60:
        return [b"SET", key, value()]
    if draw < 0.75:
        return [b"INCR", key]
    if draw < 0.87:
        return [b"APPEND", key, value()]
    if draw < 0.93:
        return [b"DEL", key]
    return [random.choice((b"GETSET", b"SETNX")), key, value()]


def _of_list(random: Random, key: bytes, keys: Keys, value: Callable[[], bytes]) -> list[bytes]:
    if len(keys) > 1 and random.random() < 0.3:
        other = keys[key == keys[0]]
        return [b"LMOVE", key, other, *random.choices((b"LEFT", b"RIGHT"), k=2)]
    return random.choice(
        [
            [b"LPUSH", key, value()],
            [b"RPUSH", key, value()],
            [b"RPUSH", key, value(), value()],
            [b"LPOP", key],
            [b"LPOP", key],
            [b"RPOP", key],
            [b"RPOP", key, b"2"],
            [b"LLEN", key],
            [b"LRANGE", key, b"0", b"-1"],
            [b"LRANGE", key, b"0", b"-1"],
            [b"LRANGE", key, b"-3", b"-2"],
            [b"LINDEX", key, b"1"],
            [b"LSET", key, b"0", value()],
            [b"LTRIM", key, b"1", b"3"],
            [b"DEL", key],
        ]
    )


def _of_hash(random: Random, key: bytes, _keys: Keys, value: Callable[[], bytes]) -> list[bytes]:
    field, other = b"f%d" % random.randrange(PARTS), b"f%d" % random.randrange(PARTS)
    return random.choice(
        [
            [b"HSET", key, field, value()],
            [b"HSET", key, field, value(), other, value()],
            [b"HSETNX", key, field, value()],
            [b"HINCRBY", key, field, b"1"],
            [b"HINCRBY", key, field, b"1"],
            [b"HINCRBY", key, field, b"-2"],
            [b"HDEL", key, field, other],
            [b"HGET", key, field],
            [b"HGET", key, field],
            [b"HLEN", key],
            [b"HGETALL", key],
            [b"HGETALL", key],
            [b"DEL", key],
        ]
    )


def _of_set(random: Random, key: bytes, keys: Keys, _value: Callable[[], bytes]) -> list[bytes]:
    member, other = b"m%d" % random.randrange(PARTS), b"m%d" % random.randrange(PARTS)
    if len(keys) > 1 and random.random() < 0.3:
        return [b"SMOVE", key, keys[key == keys[0]], member]
    return random.choice(
        [
            [b"SADD", key, member],
            [b"SADD", key, member, other],
            [b"SREM", key, member],
            [b"SREM", key, member, other],
            [b"SISMEMBER", key, member],
            [b"SCARD", key],
            [b"SMEMBERS", key],
            [b"SMEMBERS", key],
            [b"DEL", key],
        ]
    )


def _of_sorted_set(random: Random, key: bytes, _keys: Keys, _value: Callable[[], bytes]) -> list[bytes]:
    member, other = b"m%d" % random.randrange(PARTS), b"m%d" % random.randrange(PARTS)
    score = b"%d" % random.randrange(-5, 20)
    return random.choice(
        [
            [b"ZADD", key, score, member],
            [b"ZADD", key, score, member, b"3", other],
            [b"ZINCRBY", key, b"1", member],
            [b"ZINCRBY", key, b"1", member],
            [b"ZINCRBY", key, b"-2", member],
            [b"ZPOPMIN", key],
            [b"ZPOPMIN", key, b"2"],
            [b"ZPOPMAX", key],
            [b"ZREM", key, member, other],
            [b"ZSCORE", key, member],
            [b"ZRANK", key, member],
            [b"ZCARD", key],
            [b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
            [b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
            [b"ZRANGE", key, b"0", b"1", b"WITHSCORES"],
        ]
    )


STRINGS: Final = Workload((b"GET",), (b"SET",), _of_string, reads_at_once=True)
LISTS: Final = Workload((b"LRANGE", b"0", b"-1"), (b"RPUSH",), _of_list)
HASHES: Final = Workload((b"HGETALL",), (b"HSET", b"text"), _of_hash)
SETS: Final = Workload((b"SMEMBERS",), (b"SADD",), _of_set)
SORTED_SETS: Final = Workload((b"ZRANGE", b"0", b"-1", b"WITHSCORES"), (b"ZADD", b"7"), _of_sorted_set)
WORKLOADS: Final = {"string": STRINGS, "list": LISTS, "hash": HASHES, "set": SETS, "zset": SORTED_SETS}
"""By the name of the type."""


def unchecked_collection_command(random: Random, number: int) -> list[bytes]:
    """Return a collection command whose reply is not checked; only the nodes' states are compared afterwards."""
    choose = random.randrange
    key, other, text, count = b"{d}%d" % choose(9), b"{d}%d" % choose(9), b"%d" % number, b"%d" % choose(1, 9)
    many = [b"%d" % choose(40) for _ in range(choose(1, 30))]
    return random.choice(
        [
            [b"RPUSH", key, *many],
            [b"LINSERT", key, b"BEFORE", many[0], text],
            [b"LREM", key, b"-1", many[0]],
            [b"LMPOP", b"2", key, other, b"RIGHT", b"COUNT", count],
            [b"SADD", key, *many],
            [b"SPOP", key, count],
            [b"SDIFFSTORE", key, other, b"{d}0"],
            [b"SUNIONSTORE", b"{d}0", key, other],
            [b"HSET", key, text, many[0]],
            [b"HINCRBYFLOAT", key, many[0], b"0.1"],
            [b"HDEL", key, *many],
            [b"ZADD", key, b"GT", b"CH", b"%d.5" % choose(9), many[0]],
            [b"ZUNIONSTORE", key, b"2", other, b"{d}1", b"WEIGHTS", b"2", b"0.3"],
            [b"ZRANGESTORE", other, key, b"0", count],
            [b"ZREMRANGEBYRANK", key, b"0", b"1"],
            [b"SORT", key, b"ALPHA", b"STORE", other],
            [b"COPY", key, other, b"REPLACE"],
            [b"RENAME", key, other],
            [b"PEXPIRE", key, b"%d" % (1 + choose(3000))],
            [b"DEL", key],
        ]
    )
