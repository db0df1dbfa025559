"""Loads that try to fill a node's memory. Each is a coroutine of one client, which runs until it is cancelled."""

import asyncio
import os
import random
import ssl
from collections import Counter
from contextlib import asynccontextmanager, suppress
from functools import cache, partial

import grpc

from kvservice.settings.config import MB
from redan.kv.v1 import kv_pb2
from tests.harness.resp2 import encode_command

KEYS = 48_000
VALUE_BYTES = 10_000
LARGE_BYTES = 24 * MB
SERVICE = "/redan.kv.v1.KVService/"
SET_SCRIPT = b"return redis.call('set', KEYS[1], ARGV[1])"
WRITING_SCRIPT = b"for i = 1, 3600 do redis.call('set', 'key' .. i, ARGV[1]) end"
"""With a value of VALUE_BYTES, it writes almost as much as a script may."""
GREEDY_SCRIPT = b"local t = {} for i = 1, 50 do t[i] = string.rep(ARGV[1], 100) .. i end return t"


@cache
def noise():
    return os.urandom(LARGE_BYTES)


def command(*args):
    return encode_command(list(args))


def key():
    return b"key%d" % random.randrange(KEYS)


def value():
    at = random.randrange(LARGE_BYTES - VALUE_BYTES)
    return noise()[at : at + VALUE_BYTES]


def pipeline(*head):
    return b"".join(command(*head, key(), value()) for _ in range(20))


@cache
def large_set():
    return command(b"SET", b"large", noise())


@cache
def large_grpc_set():
    return kv_pb2.SetRequest(key=b"large", value=noise()).SerializeToString()


@cache
def large_http_set():
    body = b'{"value": "%b"}' % (b"v" * LARGE_BYTES)
    head = b"PUT /v1/key?key=large HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n"
    return b"%bcontent-length: %d\r\n\r\n%b" % (head, len(body), body)


@cache
def tls_context():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


@asynccontextmanager
async def connected(node, seen, plane):
    tls = tls_context() if plane == "resp_tls" else None
    reader, writer = await asyncio.open_connection(*node.addresses[plane], ssl=tls)
    try:
        yield reader, writer
    except OSError:
        seen["closed"] += 1
    finally:
        writer.transport.abort()


async def send(writer, text):
    for at in range(0, len(text), MB // 4):
        writer.write(text[at : at + MB // 4])
        await writer.drain()
        await asyncio.sleep(0)


async def count_replies(reader, seen):
    with suppress(OSError):
        while text := await reader.read(MB):
            seen["ok"] += text.count(b"+OK\r\n") + text.count(b"HTTP/1.1 200")
            seen["refused"] += text.count(b"-TRYAGAIN") + text.count(b"OVERLOADED")
            seen["oom"] += text.count(b"-OOM ")


async def floods(make, node, seen, plane="resp", first=b""):
    """Send requests as fast as the node takes them, and read the replies."""
    async with connected(node, seen, plane) as (reader, writer):
        counting = asyncio.create_task(count_replies(reader, seen))
        try:
            writer.write(first)
            while True:
                await send(writer, make())
        finally:
            counting.cancel()


async def stalls(make, node, seen, plane="resp"):
    """Send something, and neither finish it nor read."""
    async with connected(node, seen, plane) as (_reader, writer):
        await send(writer, make())
        seen["stalled"] += 1
        await asyncio.Event().wait()


def channel_to(node):
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0), ("grpc.enable_retries", 0)]
    return grpc.aio.insecure_channel(node.grpc_endpoint, options)


async def note_failure(error, seen):
    seen["oom" if "maxmemory" in error.details() else "refused"] += 1
    await asyncio.sleep(0.5)


async def grpc_sets_large_values(node, seen):
    async with channel_to(node) as channel:
        while True:
            try:
                await channel.unary_unary(SERVICE + "Set")(large_grpc_set())
                seen["ok"] += 1
            except grpc.aio.AioRpcError as error:
                await note_failure(error, seen)


async def grpc_pipelines(node, seen):
    async def batches():
        while True:
            commands = [{"args": [b"SET", key(), value()]} for _ in range(20)]
            yield kv_pb2.PipelineRequest(commands=commands).SerializeToString()

    async with channel_to(node) as channel:
        while True:
            try:
                async for _response in channel.stream_stream(SERVICE + "Pipeline")(batches()):
                    seen["ok"] += 20
            except grpc.aio.AioRpcError as error:
                await note_failure(error, seen)


async def grpc_never_reads(node, seen):
    request = kv_pb2.PipelineRequest(commands=[{"args": [b"GET", b"large"]}]).SerializeToString()
    async with channel_to(node) as channel:
        call = channel.stream_stream(SERVICE + "Pipeline")()
        await call.write(request)
        seen["stalled"] += 1
        await asyncio.Event().wait()


sets = partial(pipeline, b"SET")
HTTP_GET = b"GET /v1/key?key=large HTTP/1.1\r\nhost: localhost\r\n\r\n"

PATIENT = {
    "pipelines": {partial(floods, sets): 200},
    "many_connections": {partial(floods, sets): 900},
    "tls_pipelines": {partial(floods, sets, plane="resp_tls"): 200},
    "large_values": {partial(floods, large_set): 40},
    "transactions": {partial(floods, lambda: command(b"MULTI") + sets() * 20 + command(b"EXEC")): 100},
    "scripts": {partial(floods, partial(pipeline, b"EVAL", SET_SCRIPT, b"1")): 200},
}
"""Loads that a node only slows down: by name, each kind of client and their number."""
GRPC = {
    "grpc_large_values": {grpc_sets_large_values: 40},
    "grpc_pipelines": {grpc_pipelines: 100},
    "grpc_unread_replies": {grpc_never_reads: 60},
}
LOADS = {
    **PATIENT,
    **GRPC,
    "half_sent": {partial(stalls, lambda: memoryview(large_set())[:-10]): 60},
    "unread_replies": {partial(stalls, lambda: command(b"GETRANGE", b"large", b"1", b"-1") * 3): 60},
    "endless_transactions": {partial(floods, sets, first=command(b"MULTI")): 60},
    "behind_blocked": {partial(floods, large_set, first=command(b"BLPOP", b"list", b"0")): 40},
    "subscribers": {
        partial(stalls, lambda: command(b"PSUBSCRIBE", b"key%d*" % random.randrange(10, 48))): 100,
        partial(floods, partial(pipeline, b"PUBLISH")): 20,
    },
    "greedy_scripts": {
        partial(stalls, lambda: command(b"EVAL", GREEDY_SCRIPT, b"0", value())): 4,
        partial(floods, sets): 50,
    },
    "writing_scripts": {partial(stalls, lambda: command(b"EVAL", WRITING_SCRIPT, b"0", value())): 10},
    "http_large_values": {partial(floods, large_http_set, plane="admin"): 40},
    "http_stalled": {
        partial(stalls, lambda: memoryview(large_http_set())[:-10], plane="admin"): 30,
        partial(stalls, lambda: HTTP_GET, plane="admin"): 30,
    },
}
LOADS["mixed"] = {client: max(2, count // 10) for load in LOADS.values() for client, count in load.items()}


@asynccontextmanager
async def running(load, node):
    """Run a load within the block; yield the counts of what its clients see."""
    seen = Counter()
    tasks = [asyncio.create_task(client(node, seen)) for client, count in load.items() for _ in range(count)]
    try:
        yield seen
    finally:
        for task in tasks:
            task.cancel()
        results = await asyncio.gather(*tasks, return_exceptions=True)
    if errors := [result for result in results if isinstance(result, Exception)]:
        raise ExceptionGroup(f"clients have failed: {errors!r}", errors)
