"""Commands that the process of the scripts runs on keys of its own: the node cannot tell the difference."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Sequence

import pytest

from kvservice.errors import OutOfMemory, RedanError
from kvservice.keyspace.value_types import content_of
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.scripting.process import ScriptProcess
from kvservice.scripting.task import Task
from tests.harness.inprocess import START_MS, InProcess

LIMITER = b"local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end return n"


def task(source: bytes, *keys: bytes, arguments: Sequence[bytes] = ()) -> Task:
    return Task(source, b"", list(keys), list(arguments), START_MS, 1, 2, False)


class Node(InProcess):
    """Keys, and the process that runs scripts on them."""

    def __init__(self) -> None:
        super().__init__()
        self.process = ScriptProcess(wrote=self.wrote)
        self.commands: list[list[bytes]] = []
        self.refused: bytes | None = None

    def call(self, position: int, command: list[bytes], protocol: int) -> Reply:
        self.commands.append(command)
        return ErrorReply(OutOfMemory()) if command[0] == self.refused else self.run(*command)

    def wrote(self, first: int, writes: Sequence[list[list[bytes]]]) -> tuple[int, RedanError] | None:
        for position, commands in enumerate(writes, first):
            for command in commands:
                if isinstance(reply := self.call(position, command, 2), ErrorReply):
                    return position, reply.cause
        return None

    async def run_scripts(self, *tasks: Task, near: bool = True) -> list[Reply]:
        ended: asyncio.Future[list[Reply]] = asyncio.get_running_loop().create_future()
        self.process.run(tasks, self.call, ended.set_result, self.databases[0] if near else None)
        return await asyncio.wait_for(ended, 60)


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    node = Node()
    yield node
    node.process.close()


async def test_the_node_sees_only_the_writes_of_scripts_that_stay_with_their_keys(node: Node) -> None:
    limiter = task(LIMITER, b"n", arguments=[b"60"])
    reading = task(b"return {redis.call('GET', 'n'), redis.call('TTL', KEYS[1])}", b"n")
    assert await node.run_scripts(limiter, limiter, reading) == [1, 2, [b"2", 60]]
    assert node.commands == [[b"INCR", b"n"], [b"EXPIRE", b"n", b"60"], [b"INCR", b"n"]]
    assert node.say("GET n") == b"2"


async def test_commands_that_need_more_run_on_the_node_behind_the_writes_so_far(node: Node) -> None:
    source = b"""
        redis.call('SET', KEYS[1], 'a')
        local size = redis.call('DBSIZE')
        redis.call('APPEND', KEYS[1], 'b')
        local name = redis.call('RANDOMKEY')
        redis.call('SET', 'other', 1)
        redis.call('RENAME', 'other', KEYS[1])
        return {size, name, redis.call('GET', KEYS[1]), redis.call('EXISTS', 'other')}
    """
    assert await node.run_scripts(task(source, b"k")) == [[1, b"k", b"1", 0]]
    assert node.say("GET k") == b"1"


async def test_a_large_value_stays_on_the_node(node: Node) -> None:
    node.run(b"SET", b"large", b"x" * 100_000)
    source = b"return {redis.call('STRLEN', KEYS[1]), redis.call('GETDEL', KEYS[1]) and redis.call('EXISTS', KEYS[1])}"
    assert await node.run_scripts(task(source, b"large")) == [[100_000, 0]]


async def test_another_database_is_one_of_the_node(node: Node) -> None:
    source = (
        b"redis.call('SET', 'a', 1) redis.call('SELECT', 1) redis.call('SET', 'a', 2) return redis.call('GET', 'a')"
    )
    assert await node.run_scripts(task(source)) == [b"2"]
    assert node.databases[0].get(b"a") == 1
    assert node.databases[1].get(b"a") == 2


async def test_a_write_that_the_node_refuses_fails_its_script_and_no_other(node: Node) -> None:
    node.refused = b"SETNX"
    refused = task(b"redis.call('SET', 'a', 1) redis.call('SETNX', 'b', 1) redis.call('SET', 'c', 1) return 5")
    replies = await node.run_scripts(task(b"return 1"), refused, task(b"return redis.call('EXISTS', 'a', 'b', 'c')"))
    assert replies == [1, ErrorReply(OutOfMemory()), 1]


async def test_a_script_that_may_only_read_asks_the_node_for_each_write(node: Node) -> None:
    reading = task(b"return redis.call('SET', 'a', 1)")
    reading.read_only = True
    await node.run_scripts(reading)
    assert node.commands == [[b"SET", b"a", b"1"]]


COMMANDS = (
    "SET K N",
    "SET K word EX N",
    "GET K",
    "INCRBY K N",
    "DEL K K",
    "EXISTS K K",
    "GETDEL K",
    "PEXPIRE K N",
    "PERSIST K",
    "TTL K",
    "TYPE K",
    "MSET K N K N",
    "MGET K K",
    "STRLEN K",
    "APPEND K N",
    "SETRANGE K 3 N",
    "SETBIT K N 1",
    "KEYS *",
    "BITCOUNT K",
    "RENAME K K",
    "COPY K K",
    "GETEX K EX 50",
    "INCRBYFLOAT K 0.5",
    "DBSIZE",
    "SETNX K N",
    "GET",
    "NOSUCH",
    "DUMP K",
    "UNLINK K",
    "BITOP NOT K K",
    "LCS K K",
    "OBJECT ENCODING K",
    "EXPIRETIME K",
    "GETRANGE K 0 N",
    "HSET K N N",
    "HSET K N N",
    "HDEL K N",
    "HGETALL K",
    "SADD K N N",
    "SREM K N",
    "SMEMBERS K",
    "RPUSH K N N",
    "LPOP K",
    "LRANGE K 0 N",
    "ZADD K N N",
    "ZREM K N",
    "ZRANGE K 0 N",
)
"""K stands for one of five keys, N for a number."""


def any_task(chance: random.Random) -> Task:
    """Return a script that runs some commands and answers what they did."""
    lines = [
        " ".join(
            {"K": f"k{chance.randrange(5)}", "N": str(chance.randrange(1, 99))}.get(word, word)
            for word in chance.choice(COMMANDS).split()
        )
        for _ in range(chance.randrange(1, 12))
    ]
    source = b"""
        local replies = {}
        for i, line in ipairs(ARGV) do
            local words = {}
            for word in line:gmatch('%S+') do words[#words + 1] = word end
            replies[i] = redis.pcall(unpack(words))
        end
        return replies
    """
    return task(source, b"k0", b"k1", arguments=[line.encode() for line in lines])


@pytest.mark.parametrize("seed", range(12))
async def test_scripts_answer_and_leave_the_same_wherever_their_commands_run(node: Node, seed: int) -> None:
    chance = random.Random(seed)
    twin = Node()
    twin.process = node.process
    for _ in range(10):
        tasks = [any_task(chance) for _ in range(chance.randrange(1, 5))]
        assert await node.run_scripts(*tasks) == await twin.run_scripts(*tasks, near=False)
        ours, theirs = node.databases[0], twin.databases[0]
        assert ours.bytes_used == theirs.bytes_used
        assert [(key, content_of(value)) for key, value in ours.items()] == [
            (key, content_of(value)) for key, value in theirs.items()
        ]
        assert [node.run(b"PTTL", b"k%d" % n) for n in range(5)] == [twin.run(b"PTTL", b"k%d" % n) for n in range(5)]


async def test_small_collections_go_along_with_the_declared_keys(node: Node) -> None:
    node.say("HSET h a 1 b 2")
    node.say("ZADD z 1.5 m 2 n")
    node.say("RPUSH l x y")
    node.say("SADD s p q")
    source = b"""
        redis.call('HSET', KEYS[1], 'c', 3)
        redis.call('ZINCRBY', KEYS[2], 1, 'm')
        redis.call('LPUSH', KEYS[3], 'w')
        return {redis.call('HGET', KEYS[1], 'b'), redis.call('ZSCORE', KEYS[2], 'm'),
            redis.call('LRANGE', KEYS[3], 0, -1), redis.call('SISMEMBER', KEYS[4], 'q')}
    """
    assert await node.run_scripts(task(source, b"h", b"z", b"l", b"s")) == [[b"2", b"2.5", [b"w", b"x", b"y"], 1]]
    assert node.commands == [[b"HSET", b"h", b"c", b"3"], [b"ZINCRBY", b"z", b"1", b"m"], [b"LPUSH", b"l", b"w"]]
