"""The cases of the Redis protocol, by family, and their data. jobs.py explains the marks."""

# ruff: noqa: E501 - one case, one line

from __future__ import annotations

from bench.breadth.jobs import COMMON, ELEMENTS, RARE, SOMETIMES, Case, Data, Listeners, each


def _collections(command: str, element: str, size: int) -> tuple[Data, ...]:
    return (Data(command, ELEMENTS // size, element, size),)


def strings(size: int = 64, options: str = "") -> tuple[Data, ...]:
    """Return 100,000 short strings, or 20 MB of longer ones."""
    return (Data(f"SET str:%k <{size}> {options}", min(ELEMENTS, 20_000_000 // size)),)


def hashes(size: int) -> tuple[Data, ...]:
    """Return hashes of so many fields. Like the next functions, it returns ``ELEMENTS // size`` keys."""
    return _collections("HSET hash:%k", "f%e <16>", size)


def lists(size: int) -> tuple[Data, ...]:
    return _collections("RPUSH list:%k", "<56>%e", size)


def sets(size: int) -> tuple[Data, ...]:
    return _collections("SADD set:%k", "m%e", size)


def sorted_sets(size: int) -> tuple[Data, ...]:
    return _collections("ZADD zset:%k", "%e m%e", size)


def streams(size: int) -> tuple[Data, ...]:
    return _collections("XADD stream:%k %e-0 type order body <64>", "", size)


def scripts(*names: str) -> tuple[Data, ...]:
    return tuple(Data(f"SCRIPT LOAD <lua:{name}>") for name in names)


STRINGS, SESSIONS = strings(), strings(options="EX 3600")
COUNTERS = (Data("SET count:%k 1", 10_000),)
EXPIRING_FIELDS = (Data("HSETEX hash:%k EX 3600 FIELDS 10", 10_000, "f%e <16>", 10),)
TIMESTAMPS = (Data("ZADD zset:%k", 10_000, "17%e.654321 m%e", 10),)
GROUP = (Data("XGROUP CREATE events workers $ MKSTREAM"),)
BITMAPS = (Data("SET bits:%k <16384>", 100),)
SKETCHES = (Data("PFADD small:%k", 1000, "u%e", 10), Data("PFADD large:%k", 10, "u%k%e", 10_000))
PLACES = (Data("GEOADD places", 1, "%x %y p%e", 30_000),)
RESP3 = "HELLO 3"

ADD_EVENT = "XADD events @n-0 type order body <64>"
READ_EVENT = "XREADGROUP GROUP workers w@c COUNT 1 STREAMS events >"
ACK_EVENT = "XACK events workers @n-0"
TEN_FIELDS = each(10, "f@1+# <16>")


def _large_values(label: str, size: int, use: str) -> list[Case]:
    data, key = strings(size), f"@{strings(size)[0].keys}"
    return [
        Case(f"GET {label}", use, f"GET str:{key}", f"${size}", data),
        Case(f"SET {label}", use, f"SET str:{key} <{size}>", "+OK", data),
        Case(f"HSET {label}", use, f"HSET hash:{key} body <{size}>", ":", data),
        Case(f"LPUSH {label}", use, f"LPUSH queue <{size}>", ":", data, after="LTRIM queue 0 0"),
    ]


# Cases with the same data are neighbours, because the data is loaded again whenever it changes.
# fmt: off
FAMILIES: dict[str, list[Case]] = {
    "strings": [
        Case("GET", COMMON, "GET str:@100000", "$64", STRINGS),
        Case("GET missing", COMMON, "GET none:@100000", "$-1", STRINGS),
        Case("MGET 10", COMMON, "MGET " + each(10, "str:@99000+#"), "*10", STRINGS),
        Case("MGET 100", SOMETIMES, "MGET " + each(100, "str:@99000+#"), "*100", STRINGS),
        Case("GETRANGE", RARE, "GETRANGE str:@100000 8 23", "$16", STRINGS),
        Case("SET", COMMON, "SET str:@100000 <64>", "+OK", STRINGS),
        Case("SET GET", RARE, "SET str:@100000 <64> GET", "$64", STRINGS),
        Case("MSET 10", SOMETIMES, "MSET " + each(10, "str:@99000+# <64>"), "+OK", STRINGS),
        Case("MSET 100", SOMETIMES, "MSET " + each(100, "str:@99000+# <64>"), "+OK", STRINGS),
        Case("SET NX PX", COMMON, "SET lock:@n <32> NX PX 600000", "+OK", STRINGS, after="DEL lock:@n"),
        Case("SETNX", SOMETIMES, "SETNX new:@n <64>", ":1", STRINGS, after="DEL new:@n"),
        Case("GETDEL", SOMETIMES, "GETDEL new:@n", "$64", STRINGS, before="SET new:@n <64>"),
        Case("APPEND", RARE, "APPEND str:@100000 <16>", ":", STRINGS, after="SET str:@100000 <64>"),
        Case("SETRANGE", RARE, "SETRANGE str:@100000 8 <16>", ":64", STRINGS),
        Case("INCR", COMMON, "INCR count:@10000", ":", COUNTERS),
        Case("INCRBY", COMMON, "INCRBY count:@10000 5", ":", COUNTERS),
        Case("INCRBYFLOAT", SOMETIMES, "INCRBYFLOAT count:@10000 0.25", "$", COUNTERS),
        Case("SET EX", COMMON, "SET str:@100000 <64> EX 3600", "+OK", SESSIONS),
        Case("SETEX", COMMON, "SETEX str:@100000 3600 <64>", "+OK", SESSIONS),
        Case("GET with TTL", COMMON, "GET str:@100000", "$64", SESSIONS),
        Case("GETEX EX", SOMETIMES, "GETEX str:@100000 EX 3600", "$64", SESSIONS),
    ],
    "keys": [
        Case("EXISTS", COMMON, "EXISTS str:@100000", ":1", SESSIONS),
        Case("EXPIRE", COMMON, "EXPIRE str:@100000 3600", ":1", SESSIONS),
        Case("EXPIRE NX", SOMETIMES, "EXPIRE str:@100000 3600 NX", ":0", SESSIONS),
        Case("EXPIREAT", SOMETIMES, "EXPIREAT str:@100000 40@n", ":1", SESSIONS),
        Case("TTL", COMMON, "TTL str:@100000", ":", SESSIONS),
        Case("TYPE", SOMETIMES, "TYPE str:@100000", "+string", SESSIONS),
        Case("DEL", COMMON, "DEL new:@n", ":1", SESSIONS, before="SET new:@n <64> EX 3600"),
        Case("DEL missing", COMMON, "DEL none:@100000", ":0", SESSIONS),
        Case("DEL hash of 10", COMMON, "DEL new:@n", ":1", SESSIONS, before=f"HSET new:@n {TEN_FIELDS}"),
        Case("UNLINK 10", SOMETIMES, "UNLINK " + each(10, "new#:@n"), ":10", SESSIONS, before="MSET " + each(10, "new#:@n <64>")),
        Case("RENAME", SOMETIMES, "RENAME new:@n old:@1000", "+OK", SESSIONS, before="SET new:@n <64>"),
        Case("COPY", RARE, "COPY str:@100000 old:@1000 REPLACE", ":1", SESSIONS),
    ],
    "scans": [
        Case("SCAN MATCH", SOMETIMES, "SCAN @cursor MATCH str:*", "*2", SESSIONS, is_paged=True),
        Case("SCAN MATCH COUNT 1000", COMMON, "SCAN @cursor MATCH str:*7 COUNT 1000", "*2", SESSIONS, is_paged=True),
        Case("KEYS, 100 of 10,000", SOMETIMES, "KEYS count:100000*", "*100", COUNTERS),
        Case("HSCAN COUNT 100 /100k", SOMETIMES, "HSCAN hash:@1 @cursor COUNT 100", "*2", hashes(100_000), is_paged=True),
        Case("SSCAN COUNT 100 /100k", SOMETIMES, "SSCAN set:@1 @cursor COUNT 100", "*2", sets(100_000), is_paged=True),
        Case("ZSCAN COUNT 100 /100k", RARE, "ZSCAN zset:@1 @cursor COUNT 100", "*2", sorted_sets(100_000), is_paged=True),
    ],
    "values": [
        *_large_values("4 KB", 4096, COMMON),
        *_large_values("100 KB", 100_000, SOMETIMES),
        *_large_values("1 MB", 1_000_000, RARE),
    ],
    "hashes": [
        Case("HGET /10", COMMON, "HGET hash:@10000 f@10", "$16", hashes(10)),
        Case("HMGET 3 /10", COMMON, "HMGET hash:@10000 " + each(3, "f@7+#"), "*3", hashes(10)),
        Case("HGETALL /10", COMMON, "HGETALL hash:@10000", "*20", hashes(10)),
        Case("HGETALL /10 RESP3", COMMON, "HGETALL hash:@10000", "%10", hashes(10), greeting=RESP3),
        Case("DUMP /10", RARE, "DUMP hash:@10000", "$", hashes(10)),
        Case("HLEN /10", SOMETIMES, "HLEN hash:@10000", ":10", hashes(10)),
        Case("HSET /10", COMMON, "HSET hash:@10000 f@10 <16>", ":0", hashes(10)),
        Case("HSET new key of 10", COMMON, f"HSET new:@n {TEN_FIELDS}", ":10", hashes(10), after="DEL new:@n"),
        Case("HSETNX /10", SOMETIMES, "HSETNX hash:@10000 n@n <16>", ":1", hashes(10), after="HDEL hash:@10000 n@n"),
        Case("HDEL /10", COMMON, "HDEL hash:@10000 n@n", ":1", hashes(10), before="HSET hash:@10000 n@n <16>"),
        Case("HINCRBY /10", COMMON, "HINCRBY hash:@10000 visits 1", ":", hashes(10)),
        Case("HINCRBYFLOAT /10", SOMETIMES, "HINCRBYFLOAT hash:@10000 total 0.25", "$", hashes(10)),
        Case("HGETALL /100", COMMON, "HGETALL hash:@1000", "*200", hashes(100)),
        Case("HKEYS /100", SOMETIMES, "HKEYS hash:@1000", "*100", hashes(100)),
        Case("HGET /1k", SOMETIMES, "HGET hash:@100 f@1000", "$16", hashes(1000)),
        Case("HSET /1k", SOMETIMES, "HSET hash:@100 f@1000 <16>", ":0", hashes(1000)),
        Case("HGETALL /10k", RARE, "HGETALL hash:@10", "*20000", hashes(10_000)),
        Case("HGET /100k", SOMETIMES, "HGET hash:@1 f@100000", "$16", hashes(100_000)),
        Case("HSET 64 B /100k", SOMETIMES, "HSET hash:@1 n@n <64>", ":1", hashes(100_000), after="HDEL hash:@1 n@n"),
    ],
    "field expiry": [
        Case("HEXPIRE /10", SOMETIMES, "HEXPIRE hash:@10000 3600 FIELDS 1 f@10", "*1", EXPIRING_FIELDS),
        Case("HSETEX /10", RARE, "HSETEX hash:@10000 EX 3600 FIELDS 1 f@10 <16>", ":1", EXPIRING_FIELDS),
        Case("HTTL /10", RARE, "HTTL hash:@10000 FIELDS 1 f@10", "*1", EXPIRING_FIELDS),
        Case("HGETALL /10 expiring", RARE, "HGETALL hash:@10000", "*20", EXPIRING_FIELDS),
    ],
    "lists": [
        Case("LLEN /10", COMMON, "LLEN list:@10000", ":10", lists(10)),
        Case("LRANGE all /10", COMMON, "LRANGE list:@10000 0 -1", "*10", lists(10)),
        Case("LPUSH /10", COMMON, "LPUSH list:@10000 <64>", ":", lists(10), after="RPOP list:@10000"),
        Case("RPOP /10", COMMON, "RPOP list:@10000", "$64", lists(10), before="LPUSH list:@10000 <64>"),
        Case("RPOP empty", COMMON, "RPOP none", "$-1", lists(10)),
        Case("LREM /10", COMMON, "LREM list:@10000 1 j@n", ":1", lists(10), before="RPUSH list:@10000 j@n"),
        Case("LPUSH LTRIM /1k", COMMON, "LPUSH list:@100 <64> ; LTRIM list:@100 0 999", "+OK", lists(1000)),
        Case("LRANGE 1 /1k", SOMETIMES, "LRANGE list:@100 -1 -1", "*1", lists(1000)),
        Case("LRANGE 100 /1k", COMMON, "LRANGE list:@100 0 99", "*100", lists(1000)),
        Case("LINDEX /1k", SOMETIMES, "LINDEX list:@100 500", "$64", lists(1000)),
        Case("LSET /1k", RARE, "LSET list:@100 500 <64>", "+OK", lists(1000)),
        Case("LPOS /1k", RARE, "LPOS list:@100 absent", "$-1", lists(1000)),
        Case("RPUSH /100k", COMMON, "RPUSH list:@1 <64>", ":", lists(100_000), after="LPOP list:@1"),
        Case("RPUSH 100 /100k", SOMETIMES, "RPUSH list:@1 " + each(100, "<64>"), ":", lists(100_000), after="LPOP list:@1 100"),
        Case("LPOP /100k", COMMON, "LPOP list:@1", "$64", lists(100_000), before="RPUSH list:@1 <64>"),
        Case("LPOP 10 /100k", SOMETIMES, "LPOP list:@1 10", "*10", lists(100_000), before="RPUSH list:@1 " + each(10, "<64>")),
        Case("LMOVE /100k", COMMON, "LMOVE list:@1 active RIGHT LEFT", "$64", lists(100_000), after="LMOVE active list:@1 LEFT RIGHT"),
        Case("7 SET EX with one LMOVE", SOMETIMES, each(7, "SET job#:@1000 <64> EX 3600 ; ", "") + "LMOVE list:@1 list:@1 RIGHT LEFT", "$64", lists(100_000)),
        Case("7 SET EX with one LSET", SOMETIMES, each(7, "SET job#:@1000 <64> EX 3600 ; ", "") + "LSET list:@1 0 <64>", "+OK", lists(100_000)),
        Case("LRANGE 10k /100k", RARE, "LRANGE list:@1 0 9999", "*10000", lists(100_000)),
    ],
    "blocking": [
        Case("BRPOP finds", COMMON, "BRPOP urgent queue 2", "*2", before="LPUSH queue <64>"),
        Case("BLMOVE finds", SOMETIMES, "BLMOVE queue active RIGHT LEFT 2", "$64", before="LPUSH queue <64>", after="RPOP active"),
        Case("BZPOPMIN finds", SOMETIMES, "BZPOPMIN due 2", "*3", before="ZADD due @n j@n"),
        Case("LPUSH wakes BRPOP", COMMON, "LPUSH jobs <64>", ":", listeners=Listeners(50, "BRPOP jobs 0", 1, repeat=True)),
    ],
    "sets": [
        Case("SISMEMBER /10", COMMON, "SISMEMBER set:@10000 m@10", ":1", sets(10)),
        Case("SMEMBERS /10", COMMON, "SMEMBERS set:@10000", "*10", sets(10)),
        Case("SCARD /10", SOMETIMES, "SCARD set:@10000", ":10", sets(10)),
        Case("SADD /10", COMMON, "SADD set:@10000 n@n", ":1", sets(10), after="SREM set:@10000 n@n"),
        Case("SREM /10", COMMON, "SREM set:@10000 n@n", ":1", sets(10), before="SADD set:@10000 n@n"),
        Case("SMEMBERS /100", COMMON, "SMEMBERS set:@1000", "*100", sets(100)),
        Case("SORT ALPHA LIMIT /100", RARE, "SORT set:@1000 ALPHA LIMIT 0 10", "*10", sets(100)),
        Case("SUNION /100", SOMETIMES, "SUNION set:@999 set:@999+1", "*100", sets(100)),
        Case("SMISMEMBER 10 /1k", SOMETIMES, "SMISMEMBER set:@100 " + each(10, "m@990+#"), "*10", sets(1000)),
        Case("SRANDMEMBER /1k", SOMETIMES, "SRANDMEMBER set:@100", "$9", sets(1000)),
        Case("SINTER /1k", SOMETIMES, "SINTER set:@99 set:@99+1", "*1000", sets(1000)),
        Case("SUNIONSTORE /1k", RARE, "SUNIONSTORE out:@10 set:@99 set:@99+1", ":1000", sets(1000)),
        Case("SMEMBERS /10k", RARE, "SMEMBERS set:@10", "*10000", sets(10_000)),
        Case("SISMEMBER /100k", COMMON, "SISMEMBER set:@1 m@100000", ":1", sets(100_000)),
        Case("SADD /100k", COMMON, "SADD set:@1 n@n", ":1", sets(100_000), after="SREM set:@1 n@n"),
        Case("SPOP /100k", SOMETIMES, "SPOP set:@1", "$9", sets(100_000), before="SADD set:@1 n@n"),
    ],
    "sorted sets": [
        Case("ZCARD /10", COMMON, "ZCARD zset:@10000", ":10", sorted_sets(10)),
        Case("ZRANGE all WITHSCORES /10", COMMON, "ZRANGE zset:@10000 0 -1 WITHSCORES", "*20", sorted_sets(10)),
        Case("ZADD /10", COMMON, "ZADD zset:@10000 17@n.25 n@n", ":1", sorted_sets(10), after="ZREM zset:@10000 n@n"),
        Case("ZREMRANGEBYSCORE /10", COMMON, "ZREMRANGEBYSCORE zset:@10000 -inf 5", ":", sorted_sets(10), before="ZADD zset:@10000 1 n@n"),
        Case("ZCOUNT /1k", SOMETIMES, "ZCOUNT zset:@100 @900 @900+99", ":100", sorted_sets(1000)),
        Case("ZRANGE 100 /1k", COMMON, "ZRANGE zset:@100 0 99", "*100", sorted_sets(1000)),
        Case("ZRANGE 100 WITHSCORES /1k RESP3", SOMETIMES, "ZRANGE zset:@100 0 99 WITHSCORES", "*100", sorted_sets(1000), greeting=RESP3),
        Case("ZADD /1k", SOMETIMES, "ZADD zset:@100 @1000 n@n", ":1", sorted_sets(1000), after="ZREM zset:@100 n@n"),
        Case("ZUNIONSTORE /1k", RARE, "ZUNIONSTORE out:@10 2 zset:@99 zset:@99+1", ":1000", sorted_sets(1000)),
        Case("ZRANGE WITHSCORES, fractions /10", SOMETIMES, "ZRANGE zset:@10000 0 -1 WITHSCORES", "*20", TIMESTAMPS),
        Case("ZSCORE /100k", COMMON, "ZSCORE zset:@1 m@100000", "$8", sorted_sets(100_000)),
        Case("ZREVRANK /100k", SOMETIMES, "ZREVRANK zset:@1 m@100000", ":", sorted_sets(100_000)),
        Case("ZREVRANGE 10 WITHSCORES /100k", COMMON, "ZREVRANGE zset:@1 0 9 WITHSCORES", "*20", sorted_sets(100_000)),
        Case("ZRANGEBYSCORE LIMIT 1 /100k", COMMON, "ZRANGEBYSCORE zset:@1 -inf @100000 LIMIT 0 1", "*1", sorted_sets(100_000)),
        Case("ZRANGE BYSCORE 100 /100k", SOMETIMES, "ZRANGE zset:@1 @99000 +inf BYSCORE LIMIT 0 100 WITHSCORES", "*200", sorted_sets(100_000)),
        Case("ZREVRANGEBYSCORE 10 /100k", SOMETIMES, "ZREVRANGEBYSCORE zset:@1 (@99000+50 -inf LIMIT 0 10", "*10", sorted_sets(100_000)),
        Case("ZRANGE 10k WITHSCORES /100k", RARE, "ZRANGE zset:@1 0 9999 WITHSCORES", "*20000", sorted_sets(100_000)),
        Case("ZADD /100k", COMMON, "ZADD zset:@1 @100000 n@n", ":1", sorted_sets(100_000), after="ZREM zset:@1 n@n"),
        Case("ZADD GT CH /100k", SOMETIMES, "ZADD zset:@1 GT CH 1@n m@100000", ":", sorted_sets(100_000)),
        Case("ZINCRBY /100k", COMMON, "ZINCRBY zset:@1 500 m@100000", "$", sorted_sets(100_000)),
        Case("ZREM /100k", COMMON, "ZREM zset:@1 n@n", ":1", sorted_sets(100_000), before="ZADD zset:@1 @100000 n@n"),
        Case("ZPOPMIN /100k", SOMETIMES, "ZPOPMIN zset:@1", "*2", sorted_sets(100_000), before="ZADD zset:@1 @100000 n@n"),
    ],
    "streams": [
        Case("XLEN /100k", SOMETIMES, "XLEN stream:@1", ":100000", streams(100_000)),
        Case("XREVRANGE 1 /100k", SOMETIMES, "XREVRANGE stream:@1 + - COUNT 1", "*1", streams(100_000)),
        Case("XRANGE 100 /100k", SOMETIMES, "XRANGE stream:@1 @99000 + COUNT 100", "*100", streams(100_000)),
        Case("XRANGE 10k /100k", RARE, "XRANGE stream:@1 - + COUNT 10000", "*10000", streams(100_000)),
        Case("XREAD BLOCK finds 10 /100k", SOMETIMES, "XREAD COUNT 10 BLOCK 2000 STREAMS stream:@1 @99000-0", "*1", streams(100_000)),
        Case("XADD /100k", COMMON, "XADD stream:@1 * type order body <64>", "$", streams(100_000)),
        Case("XADD MAXLEN ~ /100k", COMMON, "XADD stream:@1 MAXLEN ~ 100000 * type order body <64>", "$", streams(100_000)),
        Case("XREADGROUP 1", SOMETIMES, READ_EVENT, "*1", GROUP, before=ADD_EVENT, after=ACK_EVENT),
        Case("XREADGROUP BLOCK finds 1", COMMON, READ_EVENT.replace("STREAMS", "BLOCK 2000 STREAMS"), "*1", GROUP, before=ADD_EVENT, after=ACK_EVENT),
        Case("XACK", COMMON, ACK_EVENT, ":1", GROUP, before=f"{ADD_EVENT} ; {READ_EVENT}"),
        Case("XPENDING", RARE, "XPENDING events workers - + 10", "*", GROUP, before=f"{ADD_EVENT} ; {READ_EVENT}", after=ACK_EVENT),
        Case("XAUTOCLAIM 10", SOMETIMES, "XAUTOCLAIM events workers w@c 0 0-0 COUNT 10", "*3", GROUP, before=f"{ADD_EVENT} ; {READ_EVENT}", after=ACK_EVENT),
        Case("XDEL", SOMETIMES, "XDEL events @n-0", ":1", GROUP, before=ADD_EVENT),
    ],
    "bitmaps": [
        Case("GETBIT /16 KB", SOMETIMES, "GETBIT bits:@100 70001", ":", BITMAPS),
        Case("SETBIT on and off /16 KB", SOMETIMES, "SETBIT bits:@100 70001 1 ; SETBIT bits:@100 70001 0", ":", BITMAPS),
        Case("BITCOUNT /16 KB", SOMETIMES, "BITCOUNT bits:@100", ":", BITMAPS),
        Case("BITFIELD INCRBY /16 KB", RARE, "BITFIELD bits:@100 INCRBY u8 800 1", "*1", BITMAPS),
        Case("BITOP AND /16 KB", RARE, "BITOP AND out:@10 bits:@99 bits:@99+1", ":16384", BITMAPS),
    ],
    "hyperloglog": [
        Case("PFCOUNT /10k", SOMETIMES, "PFCOUNT large:@10", ":", SKETCHES),
        Case("PFADD /10", SOMETIMES, "PFADD small:@1000 u@20", ":", SKETCHES),
        Case("PFADD /10k", SOMETIMES, "PFADD large:@10 u@n", ":", SKETCHES),
        Case("PFMERGE /10k", RARE, "PFMERGE out:@10 large:@9 large:@9+1", "+OK", SKETCHES),
    ],
    "geo": [
        Case("GEOSEARCH 10 nearest /30k", SOMETIMES, "GEOSEARCH places FROMMEMBER p@30000 BYRADIUS 500 m ASC COUNT 10 WITHDIST", "*10", PLACES),
        Case("GEODIST /30k", RARE, "GEODIST places p@29000 p@29000+700 km", "$", PLACES),
        Case("GEOADD /30k", SOMETIMES, "GEOADD places 13.@n 52.0@30000 p@30000", ":0", PLACES),
    ],
    "pubsub": [
        Case("PUBLISH to nobody", SOMETIMES, "PUBLISH news <64>", ":"),
        Case("PUBLISH to 1", COMMON, "PUBLISH news <64>", ":", listeners=Listeners(1, "SUBSCRIBE news", 1)),
        Case("PUBLISH to 50", SOMETIMES, "PUBLISH news <64>", ":", listeners=Listeners(50, "SUBSCRIBE news", 50)),
        Case("PUBLISH to 5 patterns", SOMETIMES, "PUBLISH room.@1000 <64>", ":", listeners=Listeners(5, "PSUBSCRIBE room.*", 5)),
    ],
    "transactions": [
        Case("MULTI INCR EXPIRE", COMMON, "MULTI ; INCR rate:@10000 ; EXPIRE rate:@10000 3600 ; EXEC", "*2"),
        Case("MULTI HSET EXPIRE", COMMON, f"MULTI ; HSET hash:@10000 {TEN_FIELDS} ; EXPIRE hash:@10000 3600 ; EXEC", "*2"),
        Case("MULTI SETEX PUBLISH", COMMON, "MULTI ; SETEX task:@10000 3600 <256> ; PUBLISH task:@10000 <256> ; EXEC", "*2"),
        Case("MULTI 100 SET EX", SOMETIMES, f"MULTI ; {each(100, 'SET str:@9900+# <64> EX 3600', ' ; ')} ; EXEC", "*100"),
        Case("MULTI, one round trip each", SOMETIMES, "MULTI | INCR rate:@10000 | EXPIRE rate:@10000 3600 | EXEC", "*2"),
        Case("WATCH GET MULTI SET", SOMETIMES, "WATCH own:@c | GET own:@c | MULTI ; SET own:@c <64> ; EXEC", "*1"),
    ],
    "scripts": [
        Case("EVALSHA return 1", RARE, "EVALSHA <sha:constant> 0", ":1", scripts("constant")),
        Case("EVALSHA unlock", COMMON, "EVALSHA <sha:unlock> 1 lock:@n <32>", ":1", scripts("unlock"), before="SET lock:@n <32> PX 600000"),
        Case("EVAL unlock", COMMON, "EVAL <lua:unlock> 1 lock:@n <32>", ":1", before="SET lock:@n <32> PX 600000"),
        Case("EVALSHA counter", COMMON, "EVALSHA <sha:counter> 1 rate:@10000 600000", "*2", scripts("counter")),
        Case("EVALSHA token bucket", COMMON, "EVALSHA <sha:bucket> 1 rate:@10000 @n", ":1", scripts("bucket")),
        Case("FCALL INCR", RARE, "FCALL count 1 rate:@10000", ":", (Data("FUNCTION LOAD REPLACE <lua:library>"),)),
        Case("EVALSHA HGETALL /10", SOMETIMES, "EVALSHA <sha:read> 1 hash:@10000", "*20", scripts("read") + hashes(10)),
    ],
    "connections": [
        Case("PING", COMMON, "PING", "+PONG", STRINGS),
        Case("GET RESP3", COMMON, "GET str:@100000", "$64", STRINGS, greeting=RESP3),
        Case("GET with tracking", RARE, "GET str:@100000", "$64", STRINGS, greeting=f"{RESP3} ; CLIENT TRACKING ON"),
        Case("SET EX in database 1", COMMON, "SET str:@100000 <64> EX 3600", "+OK", greeting="SELECT 1"),
        Case("connect, greet, GET", SOMETIMES, f"{RESP3} | CLIENT SETINFO LIB-NAME app | GET none", "_", reconnects=True),
        Case("INFO", SOMETIMES, "INFO", "$"),
    ],
}

MOST_COMMON = [
    "GET", "MGET 10", "SET", "SET NX PX", "INCR", "SET EX", "EXISTS", "EXPIRE", "TTL", "DEL", "HGET /10", "HGETALL /10",
    "HSET /10", "LRANGE all /10", "LPUSH /10", "RPOP /10", "BRPOP finds", "SISMEMBER /10", "SADD /10",
    "ZRANGEBYSCORE LIMIT 1 /100k", "ZADD /100k", "XADD MAXLEN ~ /100k", "PUBLISH to 1", "MULTI INCR EXPIRE",
    "EVALSHA counter",
]
"""The cases that also run on three nodes."""
LATENCY = [
    "GET", "SET", "INCR", "SET EX", "HGETALL /10", "HSET /10", "LRANGE 100 /1k", "RPOP empty", "ZADD /100k",
    "PUBLISH to 1", "MULTI INCR EXPIRE", "EVALSHA counter",
]
"""The cases that also run with one client."""
# fmt: on
