"""Collections that are just large enough to be read in slices, and the reads that then are."""

from __future__ import annotations

from kvservice.commands.base.sliced_reads import LONG_FROM

SIZE = LONG_FROM + 333


def filling(size: int = SIZE) -> list[list[bytes]]:
    """Return the commands that make the collections."""
    names = [b"m%d" % (number * 7919 % size) for number in range(size)]
    later = [b"m%d" % number for number in range(100, size + 200)]

    def pairs(firsts: list[bytes], seconds: list[bytes]) -> list[bytes]:
        return [text for pair in zip(firsts, seconds, strict=False) for text in pair]

    scores = [b"%g" % (number % 700 / 4) for number in range(size + 100)]
    places = [(b"%.3f" % (13 + at * 37 % 1009 / 1000), b"%.4f" % (52 + at / 10000), names[at]) for at in range(size)]
    return [
        [b"HSET", b"hash", *pairs(names, later)],
        [b"RPUSH", b"list", *scores],
        [b"SADD", b"set", *names],
        [b"SADD", b"set2", *later],
        [b"SADD", b"ints", b"3", b"1", b"2"],
        [b"ZADD", b"zset", *pairs(scores, names)],
        [b"ZADD", b"zset2", *pairs(scores, later)],
        [b"ZADD", b"zeros", *pairs([b"0"] * size, names)],
        [b"ZADD", b"lex", *pairs([b"1"] * size, names)],
        *[[b"XADD", b"stream", b"%d-%d" % (1 + at // 3, at % 3), b"f", name] for at, name in enumerate(names)],
        [b"GEOADD", b"geo", *[text for place in places for text in place]],
        [b"RPUSH", b"heavy", *[name.ljust(1100) for name in names]],
    ]


NAMES = " ".join(f"m{number}" for number in range(50, SIZE + 50))
IN_ORDER = [
    f"HMGET hash {NAMES}",
    f"SMISMEMBER set {NAMES}",
    f"ZMSCORE zset {NAMES}",
    f"GEOPOS geo {NAMES}",
    f"GEOHASH geo {NAMES}",
    "LRANGE list 0 -1",
    "LRANGE list 77 -9",
    "LRANGE heavy 0 -1",
    "ZRANGE zset 0 -1",
    "ZRANGE zset 3 -8 REV WITHSCORES",
    "ZREVRANGE zset 5 -1",
    "ZRANGEBYSCORE zset (0 inf WITHSCORES LIMIT 7 2100",
    "ZREVRANGEBYSCORE zset inf 1 LIMIT 7 2100",
    "ZRANGEBYLEX lex (m1 +",
    "ZREVRANGEBYLEX lex + -",
    "ZUNION 4 zset zset2 set missing WEIGHTS 2 1 3 1 WITHSCORES",
    "ZUNION 2 zset zset AGGREGATE MAX",
    "ZUNION 2 zeros zeros WEIGHTS -1 1 WITHSCORES",
    "ZINTER 3 zset2 zset set AGGREGATE MIN WITHSCORES",
    "ZDIFF 2 zset2 set WITHSCORES",
    "ZINTERCARD 2 zset set2",
    "ZINTERCARD 2 zset set2 LIMIT 300",
    "SINTERCARD 2 set set2",
    "SINTERCARD 2 set set2 LIMIT 300",
    "SDIFF set set",
    "XRANGE stream - +",
    "XRANGE stream 2-1 760 COUNT 2050",
    "XREVRANGE stream 770-1 (3-0",
    "SORT_RO list",
    "SORT_RO list DESC LIMIT 260 900",
    "SORT_RO list LIMIT 5 0",
    "SORT_RO set ALPHA DESC",
    "SORT_RO list BY nosort DESC LIMIT 3 2100",
    "SORT_RO zset BY nosort DESC LIMIT 3 2100",
    "GEOSEARCH geo FROMLONLAT 13.5 52.1 BYRADIUS 500 km ASC WITHDIST WITHHASH",
    "GEOSEARCH geo FROMLONLAT 13.5 52.1 BYBOX 900 900 km COUNT 2100 ANY",
    "GEORADIUS_RO geo 13.5 52.1 500 km COUNT 300",
    "GEORADIUSBYMEMBER_RO geo m7 500 km DESC",
]
IN_ANY_ORDER = [
    "HGETALL hash",
    "HKEYS hash",
    "HVALS hash",
    "HSCAN hash 0 COUNT 100000 MATCH m1*",
    "HRANDFIELD hash 100000 WITHVALUES",
    "SMEMBERS set",
    "SSCAN set 0 COUNT 100000",
    "SRANDMEMBER set 100000",
    "SINTER set2 set",
    "SUNION ints set set2 missing",
    "SDIFF set2 missing set ints",
    "SDIFF set set2",
    "SORT_RO set BY nosort",
    "ZSCAN zset 0 COUNT 100000",
    "ZRANDMEMBER zset 100000 WITHSCORES",
]
NEWER = [f"{name} hash FIELDS {SIZE} {NAMES}" for name in ("HTTL", "HPTTL", "HEXPIRETIME", "HPEXPIRETIME")]
"""Reads that the installed redis-server may lack."""
BY_CHANCE = ["HRANDFIELD hash -2100", "SRANDMEMBER set 2100", "ZRANDMEMBER zset 2100 WITHSCORES"]


def short(line: str) -> str:
    """Return the name of a test case."""
    return line[:70]
