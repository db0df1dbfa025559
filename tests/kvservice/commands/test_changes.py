"""Changes of keys are counted as Redis counts them: INFO's rdb_changes_since_last_save."""

from __future__ import annotations

import random
import shlex

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.state_machine.machine import Machine
from tests.harness.oracle import Oracle
from tests.harness.resp2 import bulk_of

STORY = """
set a 1 | set a 1 | set a 5 ex 100 | set a 5 keepttl | set a 5 nx | set a 5 exat 1
setnx a 1 | setnx a 2 | setex s 100 v | getset a 3 | getdel a | getdel a
set a 1 | getex a | getex a ex 100 | getex a persist | getex a persist | getex a exat 1
mset a 1 b 2 | mset a 1 a 2 | msetnx a 1 y 2 | msetnx y 1 z 2
append a xyz | append fresh x | setrange a 1 b | setrange a 1 "" | setrange none 0 ""
incr i | incrby i 0 | incrbyfloat i 1.5
setbit bits 7 1 | setbit bits 7 1 | setbit bits 7 0 | setbit bits 100 0 | setbit more 3 0
bitfield bits set u8 0 5 set u8 8 6 | bitfield bits set u8 0 5 set u8 8 6 | bitfield bits get u8 0
bitfield bits incrby u8 0 0 | bitfield bits overflow fail incrby u8 0 255 | bitfield long set u8 0 0 set u8 8 0
bitop and dest a b | bitop and dest none nobody | bitop and dest none nobody
expire a 100 | expire a 100 nx | expire none 100 | persist a | persist a | pexpireat a 1
set a 1 | set b 1 ex 100 | rename a b | rename b b | set a 1 | renamenx a b | renamenx a c
set t 1 ex 100 | copy t c | copy t c replace | copy none c replace | move t 1 | move t 1 | swapdb 0 1 | swapdb 0 1
flushall | rpush l a b c | lpush l d e | rpushx l f | lpushx none a | lpop l | rpop l 2 | lpop l 0 | lpop none
lmove l l left right | lmove l m left right | rpoplpush m m | lmpop 2 none l left count 2 | lmpop 1 none left
rpush l a b a c a | lset l 0 x | linsert l before b y | linsert l before none y | lrem l 0 a | lrem l 0 none
ltrim l 0 100 | ltrim l 1 2 | ltrim l 5 6 | rpush l 3 1 2 | sort l | sort l store m | sort none store m | del l
flushall | hset h a 1 b 2 | hset h a 1 | hmset h a 1 c 3 | hsetnx h a 1 | hsetnx h d 1 | hincrby h a 0
hincrbyfloat h a 1
hdel h a b none | hdel h a | hdel none a | hdel h c d | sadd s 1 2 3 | sadd s 1 | sadd s 1 a | srem s 1 9 | srem none 1
sadd t 2 b | smove s t 2 | smove s t a | smove s t 9 | smove t t b | sunionstore d s t | sinterstore d s t
sdiffstore d t s | sinterstore d s none | sinterstore none s none | spop t 100 | spop none
sadd t 1 | spop t | spop s 0
flushall | zadd z 1 a 2 b | zadd z 1 a 3 b | zadd z nx 5 a 5 c | zadd z gt ch 0 a 9 b | zadd z xx 1 none
zadd none xx 1 a | zadd z incr 0 a | zadd z incr 1 a | zincrby z 0 a | zincrby z 1 a | zincrby z 0 new
zrem z new none | zrem none a | zadd z 3 d 4 e 5 f 6 g | zpopmin z | zpopmax z 2 | zpopmin z 0 | zpopmin none
zmpop 2 none z min count 2 | zmpop 1 none min | zadd z 1 a 2 b 3 c 4 d 5 e | zremrangebyrank z 0 1
zremrangebyrank z 9 9 | zremrangebyscore z 3 3 | zremrangebylex z [d [d | zadd y 1 a 5 e | zunionstore u 2 z y
zunionstore u 1 none | zunionstore u 1 none | zinterstore u 2 z y | zdiffstore u 2 z y | zrangestore u y 0 -1
zrangestore u y 9 9 | zrangestore u y 9 9 | zremrangebyrank y 0 -1
flushall | xadd s 1-1 a 1 | xadd s 1-2 a 1 | xgroup create s g 0 | xgroup create t g 0 mkstream
xgroup createconsumer s g a | xgroup createconsumer s g a | xreadgroup group g a streams s >
xreadgroup group g a streams s > | xreadgroup group g a streams s 0 | xreadgroup group g new streams s 0
xack s g 1-1 9-9 | xack s g 1-1
xclaim s g a 0 1-2 | xclaim s g a 0 9-9 | xclaim s g a 0 9-9 lastid 7 | xclaim s g a 0 9-9 lastid 7
xautoclaim s g a 0 0 | xgroup setid s g 0 | xgroup delconsumer s g a | xgroup delconsumer s g a
xgroup destroy s g | xgroup destroy s g
flushall | set b 1
touch b | del b none | del b | mset a 1 b 2 c 3 | unlink a b | flushdb | flushdb
"""


def test_write_commands_count_same_changes_since_last_save_as_redis(oracle: Oracle) -> None:
    machine = Machine(TABLE, 16, random.Random)
    machine.begin_entry(1, 1, 1_700_000_000_000, b"")
    oracle.send([[b"FLUSHALL"]])
    differing = []
    for line in STORY.replace("\n", " | ").strip(" |").split(" | "):
        args = [word.encode() for word in shlex.split(line)]
        spec = TABLE.spec_for(args)
        counted = machine.key_changes
        machine.execute(0, [spec], [args])
        counted = machine.key_changes - counted
        before = changes_of(oracle)
        oracle.send([args])
        if counted != changes_of(oracle) - before:
            differing.append((line, counted, changes_of(oracle) - before))
    assert differing == []


def changes_of(oracle: Oracle) -> int:
    """Return what the real server has counted since its last snapshot."""
    text = bulk_of(oracle.send([[b"INFO", b"persistence"]])[0]).decode()
    return int(text.partition("rdb_changes_since_last_save:")[2].partition("\r\n")[0])


@pytest.mark.parametrize("count", [1, 3])
def test_each_set_command_in_a_batch_counts_as_one_key_change(count: int) -> None:
    machine = Machine(TABLE, 1, random.Random)
    spec = TABLE.find(b"set")
    assert spec is not None
    machine.execute(0, spec, [[b"SET", b"key:%d" % number, b"x" * 30] for number in range(count)])
    machine.execute(0, spec, [[b"SET", b"key:%d" % number, b"y" * 30] for number in range(count)])
    assert machine.key_changes == 2 * count
