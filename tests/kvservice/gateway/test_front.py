"""Clients of a complete node receive replies in order, on any command path and however their bytes are split."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_command, encode_resp2, encode_resp3
from kvservice.protocol.reply import ErrorReply, Reply, Status
from kvservice.protocol.table import unknown_command
from kvservice.state_machine.machine import Machine
from replication.core.messages import Entry
from tests.harness.inprocess import InProcess
from tests.harness.local_server import LocalServer

PLAIN = ("GET", "SET", "MGET")
TEXTS = (b"", b"0", b"-5", b"007", b"9223372036854775807", b"x" * 64, b"y" * 2000, b"\r\n$1\r\n", b"z" * 17_000)


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LocalServer]:
    running = LocalServer(tmp_path, maxmemory=1 << 30, maxmemory_policy="allkeys-lru")
    yield running
    assert await running.stopped() == 0


def some_command(rng: random.Random, prefix: bytes, plain_share: float) -> list[bytes]:
    def key() -> bytes:
        return b"%b:{%d}%d" % (prefix, rng.randrange(3), rng.randrange(40))

    if rng.random() < plain_share:
        match rng.choice(PLAIN):
            case "GET":
                return [rng.choice([b"GET", b"get", b"Get"]), key()]
            case "SET":
                return [b"SET", key(), rng.choice(TEXTS)]
            case _:
                return [b"MGET", *[key() for _ in range(rng.randrange(1, 12))]]
    return rng.choice(
        [
            [b"APPEND", key(), b"more"],
            [b"DEL", key(), key()],
            [b"PEXPIRE", key(), b"100000000"],
            [b"STRLEN", key()],
            [b"PING"],
            [b"ECHO", rng.choice(TEXTS)],
            [b"INCR", key()],
            [b"GET", key(), b"too many"],
            [b"SET", key(), b"v", b"NX"],
            [b"NONSENSE"],
            [b"GETRANGE", key(), b"0", b"5"],
            [b"hset", key(), b"field", rng.choice(TEXTS), b"n", b"1"],
            [b"HGET", key(), b"field"],
            [b"hGetAll", key()],
            [b"HDEL", key(), b"field"],
            [b"RPUSH", key(), b"a", b"b"],
            [b"LPOP", key()],
            [b"LRANGE", key(), b"0", b"-1"],
            [b"EXISTS", key(), key()],
            [b"MSET", key(), rng.choice(TEXTS), key(), b"1"],
            [b"MSET", key(), b"1", key()],
            [b"ZADD", key(), rng.choice([b"-0", b"0", b"-7", b"1.5", b"1e15", b"1e300", b"inf"]), key()],
            [b"ZPOPMIN", key()],
            [b"ZMSCORE", key(), key(), key()],
        ]
    )


def reply_of(model: InProcess, command: list[bytes]) -> Reply:
    match command[0]:
        case b"PING":
            return Status(b"PONG")
        case b"ECHO":
            return command[1]
        case b"NONSENSE":
            return ErrorReply(unknown_command(command))
    return model.run(*command)


async def converse(node: LocalServer, number: int, *, plain_share: float, protocol: int) -> None:
    """Send random commands in random fragments, and compare all replies with those of an in-process model."""
    rng = random.Random(f"{number} {plain_share} {protocol}")
    prefix = b"client%d" % number
    model = InProcess()
    reader, writer = await node.connect()
    expected = b""
    if protocol == 3:
        writer.write(encode_command([b"HELLO", b"3"]) + encode_command([b"ECHO", b"greeted"]))
        await reader.readuntil(b"greeted\r\n")
    encode = encode_resp3 if protocol == 3 else encode_resp2
    for _ in range(60):
        commands = [some_command(rng, prefix, plain_share) for _ in range(rng.choice([1, 2, 16, 100]))]
        expected += encode([reply_of(model, command) for command in commands])
        sent = b"".join(map(encode_command, commands))
        while sent:
            size = rng.choice([len(sent), len(sent), rng.randrange(1, len(sent) + 1)])
            writer.write(sent[:size])
            sent = sent[size:]
            if rng.random() < 0.3:
                await asyncio.sleep(0)
        if rng.random() < 0.5:
            found = await reader.readexactly(len(expected))
            assert found == expected
            expected = b""
    writer.write(encode_command([b"PING"]))
    writer.write_eof()
    assert await reader.read() == expected + b"+PONG\r\n"
    writer.close()


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("plain_share", [1.0, 0.9, 0.3])
@pytest.mark.slow
async def test_concurrent_resp_clients_receive_their_own_replies_in_order(
    node: LocalServer, plain_share: float, protocol: int
) -> None:
    await asyncio.gather(*[converse(node, number, plain_share=plain_share, protocol=protocol) for number in range(8)])


@pytest.mark.slow
async def test_replaying_log_of_concurrent_resp_clients_reproduces_same_state(node: LocalServer) -> None:
    _, writer = await node.connect()
    replica = node.server.replica
    machine = replica.machine
    mirror = Machine(TABLE, len(machine.databases), random.Random)
    mirror.tables.take(machine.tables)
    mirror.stand_at(machine.index, machine.term, machine.clock.stamp_ms, machine.digests.state())

    def follow(entry: Entry) -> None:
        mirror.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        mirror.replay(entry.payload)
        mirror.end_entry()

    replica.runner.before_entry.append(follow)
    await asyncio.gather(*[converse(node, number, plain_share=0.5, protocol=2) for number in range(8)])
    assert machine.index == mirror.index
    assert machine.digests.state() == mirror.digests.state()
    assert [db.key_count for db in machine.databases] == [db.key_count for db in mirror.databases]
    writer.close()


async def test_pipelined_gets_see_preceding_set_of_same_connection(node: LocalServer) -> None:
    reader, writer = await node.connect()
    for number in range(300):
        writer.write(encode_command([b"SET", b"counter", b"%d" % number]))
        await asyncio.sleep(0)
        writer.write(encode_command([b"GET", b"counter"]) * 3)
    for number in range(300):
        assert await reader.readline() == b"+OK\r\n"
        for _ in range(3):
            assert await reader.readline() == b"$%d\r\n" % len(str(number))
            assert await reader.readline() == b"%d\r\n" % number
    writer.close()


async def test_pipelined_xreadgroup_blocks_only_with_block_option(node: LocalServer) -> None:
    reader, writer = await node.connect()
    other = (await node.connect())[1]
    read = [b"XREADGROUP", b"GROUP", b"g", b"c", b"STREAMS", b"s", b">"]
    commands = [
        [b"XGROUP", b"CREATE", b"s", b"g", b"0", b"MKSTREAM"],
        [b"XADD", b"s", b"1-1", b"f", b"v"],
        read,
        read,
        [*read[:4], b"block", b"0", *read[4:]],
    ]
    writer.write(b"".join(map(encode_command, commands)))
    entry = b"*1\r\n*2\r\n$1\r\ns\r\n*1\r\n*2\r\n$3\r\n%b\r\n*2\r\n$1\r\nf\r\n$1\r\nv\r\n"
    expected = b"+OK\r\n$3\r\n1-1\r\n" + entry % b"1-1" + b"*-1\r\n"
    assert await reader.readexactly(len(expected)) == expected
    other.write(encode_command([b"XADD", b"s", b"1-2", b"f", b"v"]))
    assert await reader.readexactly(len(entry) + 1) == entry % b"1-2"
    writer.close()
    other.close()


async def test_client_still_sending_oversized_value_can_read_protocol_error(node: LocalServer) -> None:
    """The client is still sending the oversized value after the node has rejected it."""
    reader, writer = await node.connect()
    writer.write(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$600000000\r\n")
    for _ in range(300):
        writer.write(bytes(100_000))
        await writer.drain()
    assert (await reader.read()).startswith(b"-ERR Protocol error: invalid bulk length: value-bytes-max allows ")
    writer.close()
    await writer.wait_closed()


@pytest.mark.usefixtures("slow_bitcount")
async def test_slowlog_records_slow_command_pipelined_between_two_gets(tmp_path: Path) -> None:
    node = LocalServer(tmp_path, slowlog_log_slower_than=1000)
    reader, writer = await node.connect()
    commands = [[b"SET", b"k", b"x"], [b"GET", b"a"], [b"BITCOUNT", b"k"], [b"GET", b"b"]]
    writer.write(encode_command(commands[0]))
    assert await reader.readline() == b"+OK\r\n"
    writer.write(b"".join(map(encode_command, commands[1:])))
    assert await reader.readexactly(14) == b"$-1\r\n:4\r\n$-1\r\n"
    writer.write(encode_command([b"SLOWLOG", b"GET"]))
    async with asyncio.timeout(60):
        await reader.readuntil(b"$8\r\nBITCOUNT\r\n$1\r\nk\r\n")
    writer.close()
    assert await node.stopped() == 0


@pytest.mark.parametrize("unusual", [[b"GET", b"appended"], [b"LRANGE", b"list", b"0", b"-1"]])
async def test_writes_are_applied_in_log_order_when_c_extension_passes_a_read_between_them_to_python(
    node: LocalServer, unusual: list[bytes]
) -> None:
    (first_reader, first), (second_reader, second) = await node.connect(), await node.connect()
    filling = [[b"APPEND", b"appended", b"a"]] * 2 + [[b"RPUSH", b"list", *[b"a"] * 3000], [b"ECHO", b"filled"]]
    first.write(b"".join(map(encode_command, filling)))
    await first_reader.readuntil(b"filled\r\n")
    payloads: list[bytes] = []
    node.server.replica.runner.before_entry.append(lambda entry: payloads.append(entry.payload))
    # Both clients are read in one event loop iteration, so their commands form one batch.
    first.write(b"".join(map(encode_command, [[b"SET", b"other", b"1"], unusual, [b"SET", b"key", b"1st"]])))
    second.write(encode_command([b"SET", b"key", b"2nd"]))
    await second_reader.readuntil(b"+OK\r\n")
    await first_reader.readuntil(b"a\r\n+OK\r\n")
    second.write(encode_command([b"GET", b"key"]))
    assert await second_reader.readexactly(9) == b"$3\r\n" + b"".join(payloads)[-5:]
    first.close()
    second.close()
