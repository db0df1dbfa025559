"""Requests are counted before they are decoded, and are charged what they hold afterwards."""

import asyncio
import tracemalloc

import pytest

from kvservice.grpc import decoded_memory
from kvservice.grpc.decoded_memory import FIELD_BYTES
from kvservice.grpc.pipeline import BATCHES_MAX, COMMANDS_MAX
from kvservice.protocol.limits import MULTIBULK_LENGTH_MAX
from kvservice.settings.config import MB
from redan.kv.v1 import kv_pb2
from redan.migration.v1 import migration_pb2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.every_call import METHODS
from tests.kvservice.grpc.local_node import failure_of, serving
from tests.kvservice.grpc.test_front_server import needs_front

SHARE_BYTES = 2 * MB
SMALL = {"query_buffer_bytes_max": SHARE_BYTES, "value_bytes_max": MB // 2}
FIELDS_MAX = SHARE_BYTES // FIELD_BYTES
both_servers = pytest.mark.parametrize("has_front", [pytest.param(True, marks=needs_front), False])


def field(number, content):
    """Encode a field with a length."""
    encoded = kv_pb2.Command(args=[content]).SerializeToString()
    return bytes([number << 3 | 2] if number < 16 else [(number << 3 | 2) & 127 | 128, number >> 4]) + encoded[1:]


def overfull(kind):
    """Yield a message for each place in a type at which the decoder allocates memory for every element."""
    for each in kind.fields:
        if each.message_type is not None:
            yield from (field(each.number, inner) for inner in overfull(each.message_type))
        if each.message_type is not None or (each.is_repeated and each.type in (each.TYPE_BYTES, each.TYPE_STRING)):
            yield field(each.number, b"") * (FIELDS_MAX + 1)
        elif each.is_repeated:
            yield field(each.number, bytes(FIELDS_MAX + 1))


def call(client, method, raw):
    path = f"/{method.containing_service.full_name}/{method.name}"
    return client.channel.stream_stream(path)(iter([raw])).read()


def sets(count):
    commands = [kv_pb2.Command(args=[b"SET", b"k:%d" % number, b"10"]) for number in range(count)]
    return kv_pb2.PipelineRequest(commands=commands)


@both_servers
async def test_every_call_refuses_too_many_elements_without_decoding_them(has_front, monkeypatch):
    monkeypatch.setattr(decoded_memory, "FIELDS_FLOOR", 0)
    async with serving(grpc_front=has_front, **SMALL) as (node, client):
        for method in METHODS.values():
            for raw in (field(1000, b"") * (FIELDS_MAX + 1), *overfull(method.input_type)):
                # The last byte would make the decoder fail with another error.
                failure = await failure_of(call(client, method, raw + b"\xff"))
                assert "has too many elements" in failure.message, method.name
        assert node.api.gate.requests.decoded.size_bytes == 0


def test_smallest_node_takes_the_fields_of_the_longest_multi_set():
    assert 3 * ((MULTIBULK_LENGTH_MAX - 1) // 2) + 2 <= decoded_memory.FIELDS_FLOOR


async def test_encoded_commands_of_an_import_are_refused_before_all_are_decoded():
    run = migration_pb2.EncodedCommands(resp=b"*1\r\n$1\r\nx\r\n" * 2 * COMMANDS_MAX + b"malformed")
    raw = migration_pb2.ApplyCommandsRequest(importer="i", commands=[run], request_id="1").SerializeToString()
    async with serving() as (node, client):
        failure = await failure_of(call(client, METHODS["ApplyCommands"], raw))
        assert failure.fields == {"commands": f"must have at most {COMMANDS_MAX} commands"}
        assert node.api.gate.requests.decoded.size_bytes == 0


@both_servers
async def test_pipelines_wait_for_room_and_hold_no_more_than_they_are_charged(has_front):
    streams, batches, request = 6, 8, sets(2000)

    async def converse():
        return [len(response.values) async for response in client.kv.Pipeline(iter([request] * batches))]

    async with serving(grpc_front=has_front, **SMALL) as (node, client):
        requests = node.api.gate.requests
        node.log.is_held = True
        tracemalloc.start()
        try:
            answers = asyncio.gather(*(converse() for _ in range(streams)))
            await until(lambda: requests.size_bytes >= streams * request.ByteSize())
            for _ in range(20):
                assert (await client.execute(b"PING")).status == "PONG"
            traces = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/grpc/pipeline.py")]).traces
        finally:
            tracemalloc.stop()
        held_bytes = sum(trace.size for trace in traces)
        assert SHARE_BYTES // 4 < held_bytes <= requests.decoded.size_bytes <= SHARE_BYTES + 8000 * FIELD_BYTES
        node.log.release()
        assert await answers == [[2000] * batches] * streams
        await until(lambda: (requests.size_bytes, requests.decoded.size_bytes) == (0, 0))


async def test_errors_that_a_pipeline_keeps_for_refused_commands_are_charged():
    request = kv_pb2.PipelineRequest(commands=[kv_pb2.Command()] * 1000)
    async with serving() as (node, client):
        node.log.is_held = True
        stream = client.kv.Pipeline(iter([sets(1), request]))
        await until(lambda: node.api.gate.requests.size_bytes > 100 * request.ByteSize())
        stream.cancel()
        await until(lambda: node.api.gate.requests.size_bytes == 0)


async def test_cancelled_pipeline_gives_back_its_decoded_commands_once():
    async with serving() as (node, client):
        decoded = node.api.gate.requests.decoded
        node.log.is_held = True
        stream = client.kv.Pipeline(iter([sets(10)] * BATCHES_MAX))
        await until(lambda: decoded.size_bytes == BATCHES_MAX * 40 * FIELD_BYTES)
        stream.cancel()
        await until(lambda: not node.replica.this_node.sessions)
        node.log.release()
        assert (await client.execute(b"GET", b"k:0")).bulk == b"10"
        assert decoded.size_bytes == 0


async def test_call_with_many_fields_is_refused_while_blocked_calls_fill_the_share(monkeypatch):
    monkeypatch.setattr(decoded_memory, "WAIT_SECONDS", 0.01)
    keys = [b"%d" % number for number in range(FIELDS_MAX + 1)]
    async with serving(**SMALL) as (node, client):
        decoded = node.api.gate.requests.decoded
        blocked = client.kv.Execute(kv_pb2.ExecuteRequest(args=[b"BLPOP", *keys, b"0"]))
        await until(lambda: decoded.free_bytes < 0)
        request = kv_pb2.DeleteRequest(keys=keys[:1000])
        assert (await failure_of(client.kv.Delete(request))).info.reason == "OVERLOADED"
        assert (await client.execute(b"RPUSH", b"0", bytes(10_000))).integer == 1
        await blocked
        await client.kv.Delete(request)
        assert decoded.size_bytes == 0
