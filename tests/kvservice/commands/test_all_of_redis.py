"""Every command and subcommand of Redis 7.2 is there, or answers why not and what to use instead."""

from __future__ import annotations

import pytest

from kvservice.commands.base.declare import REFUSED
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.table import CommandSpec
from tests.harness.server_plane import Caller

COMMANDS = """
acl append asking auth bgrewriteaof bgsave bitcount bitfield bitfield_ro bitop bitpos blmove blmpop blpop brpop
brpoplpush bzmpop bzpopmax bzpopmin client cluster command config copy dbsize debug decr decrby del discard dump
echo eval evalsha evalsha_ro eval_ro exec exists expire expireat expiretime failover fcall fcall_ro flushall flushdb
function geoadd geodist geohash geopos georadius georadiusbymember georadiusbymember_ro georadius_ro geosearch
geosearchstore get getbit getdel getex getrange getset hdel hello hexists hget hgetall hincrby hincrbyfloat hkeys
hlen hmget hmset hrandfield hscan hset hsetnx hstrlen hvals incr incrby incrbyfloat info keys lastsave latency lcs
lindex linsert llen lmove lmpop lolwut lpop lpos lpush lpushx lrange lrem lset ltrim memory mget migrate module
monitor move mset msetnx multi object persist pexpire pexpireat pexpiretime pfadd pfcount pfdebug pfmerge pfselftest
ping psetex psubscribe psync pttl publish pubsub punsubscribe quit randomkey readonly readwrite rename renamenx
replconf replicaof reset restore restore-asking role rpop rpoplpush rpush rpushx sadd save scan scard script sdiff
sdiffstore select set setbit setex setnx setrange shutdown sinter sintercard sinterstore sismember slaveof slowlog
smembers smismember smove sort sort_ro spop spublish srandmember srem sscan ssubscribe strlen subscribe substr
sunion sunionstore sunsubscribe swapdb sync time touch ttl type unlink unsubscribe unwatch wait waitaof watch xack
xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange xsetid xtrim zadd zcard
zcount zdiff zdiffstore zincrby zinter zintercard zinterstore zlexcount zmpop zmscore zpopmax zpopmin zrandmember
zrange zrangebylex zrangebyscore zrangestore zrank zrem zremrangebylex zremrangebyrank zremrangebyscore zrevrange
zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion zunionstore
""".split()  # noqa: SIM905 - a list of words
"""All 241."""

SUBCOMMANDS = {
    "acl": "cat deluser dryrun genpass getuser help list load log save setuser users whoami",
    "client": (
        "caching getname getredir help id info kill list no-evict no-touch pause reply setinfo setname tracking "
        "trackinginfo unblock unpause"
    ),
    "cluster": (
        "addslots addslotsrange bumpepoch count-failure-reports countkeysinslot delslots delslotsrange failover "
        "flushslots forget getkeysinslot help info keyslot links meet myid myshardid nodes replicas replicate reset "
        "saveconfig set-config-epoch setslot shards slaves slots"
    ),
    "command": "count docs getkeys getkeysandflags help info list",
    "config": "get help resetstat rewrite set",
    "function": "delete dump flush help kill list load restore stats",
    "latency": "doctor graph help histogram history latest reset",
    "memory": "doctor help malloc-stats purge stats usage",
    "module": "help list load loadex unload",
    "object": "encoding freq help idletime refcount",
    "pubsub": "channels help numpat numsub shardchannels shardnumsub",
    "script": "debug exists flush help kill load",
    "slowlog": "get help len reset",
    "xgroup": "create createconsumer delconsumer destroy help setid",
    "xinfo": "consumers groups help stream",
}


def test_every_redis_7_2_command_is_registered() -> None:
    assert [name for name in COMMANDS if TABLE.find(name.encode()) is None] == []


@pytest.mark.parametrize("name", sorted(SUBCOMMANDS))
def test_every_redis_7_2_subcommand_is_registered(name: str) -> None:
    spec = TABLE.by_name[name.encode()]
    assert set(SUBCOMMANDS[name].split()) <= {each.decode().lower() for each in spec.subcommands}


def refused(specs: list[CommandSpec]) -> list[CommandSpec]:
    leaves = [leaf for spec in specs for leaf in (spec, *spec.subcommands.values())]
    return [leaf for leaf in leaves if leaf.summary.startswith(REFUSED)]


@pytest.mark.parametrize("spec", refused(TABLE.specs), ids=lambda spec: spec.name)
def test_unsupported_command_returns_error_with_reason(spec: CommandSpec) -> None:
    name = spec.name.replace("|", " ").upper()
    words = [*name.split(" "), *["1"] * (spec.arity_min - len(name.split(" ")))]
    assert Caller().text(" ".join(words)).startswith(f"-ERR {name} is not supported: ")
