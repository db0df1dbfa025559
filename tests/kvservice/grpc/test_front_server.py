"""The choice between the compiled gRPC server and grpc.aio, and how the compiled server handles unusual clients."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest
import pytest_asyncio

from kvservice.grpc.front_server import FrontServer
from kvservice.settings.config import MB
from redan.kv.v1 import kv_pb2
from replication.http2.libraries import HAS_HTTP2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.http2_frames import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PING,
    PREFACE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    Http2Client,
    call,
    frame,
    message,
    request_headers,
)
from tests.kvservice.grpc.local_node import Client, LocalNode, failure_of, serving

Node = tuple[LocalNode, Client]
needs_front = pytest.mark.skipif(not HAS_HTTP2, reason="the front of gRPC is not built")
GET = kv_pb2.GetRequest(key=b"k").SerializeToString()


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    async with serving() as running:
        yield running


def front_of(node: LocalNode) -> Any:
    [server] = node.api._servers
    assert isinstance(server, FrontServer)
    return server.front


def opened(method: str, *more: tuple[bytes, bytes]) -> bytes:
    """Return the headers of a call on stream 1."""
    return frame(HEADERS, END_HEADERS, 1, request_headers(method, *more))


@pytest.mark.parametrize("is_wanted", [True, False])
async def test_configured_grpc_server_implementation_is_used_and_shown_in_info(is_wanted: bool) -> None:
    async with serving(grpc_front=is_wanted) as (_, client):
        told = (await client.execute(b"INFO", b"server")).verbatim.text
        served_by = b"compiled" if is_wanted and HAS_HTTP2 else b"grpc.aio"
        assert b"redan_grpc_server:" + served_by + b"\r\n" in told


@pytest.mark.parametrize("compression", [grpc.Compression.Gzip, grpc.Compression.Deflate])
async def test_compressed_grpc_requests_are_accepted_up_to_decompressed_size_limit(
    compression: grpc.Compression,
) -> None:
    async with serving(grpc_max_message_bytes=64 * 1024) as (running, _):
        options = [("grpc.use_local_subchannel_pool", 1)]
        async with grpc.aio.insecure_channel(str(running.api.address), options, compression=compression) as channel:
            client = Client(channel)
            await client.kv.Set(kv_pb2.SetRequest(key=b"k", value=bytes(60_000)))
            assert (await client.kv.Get(kv_pb2.GetRequest(key=b"k"))).value == bytes(60_000)
            stream = client.kv.Pipeline()
            await stream.write(kv_pb2.PipelineRequest(commands=[kv_pb2.Command(args=[b"STRLEN", b"k"])] * 100))
            answer = await stream.read()
            assert isinstance(answer, kv_pb2.PipelineResponse)
            assert [value.integer for value in answer.values] == [60_000] * 100
            # Some dozen bytes on the wire, and more than is allowed in memory.
            failure = await failure_of(client.kv.Set(kv_pb2.SetRequest(key=b"k", value=bytes(70_000))))
            assert failure.code is grpc.StatusCode.RESOURCE_EXHAUSTED


@needs_front
@pytest.mark.parametrize(
    "frames",
    [
        call(1, "Get", GET, (b"x", b"x" * 17_000)),
        opened("Get", (b"grpc-encoding", b"br")) + frame(DATA, 1, 1, message(GET, True)),
        opened("Get") + frame(DATA, 1, 1, message(GET, True)),
        opened("Get", (b"grpc-encoding", b"gzip")) + frame(DATA, 1, 1, message(GET, True)),
        opened("Get") + frame(DATA, 1, 1, message(GET)[:-1]),
        opened("Get") + frame(DATA, 1, 1, message(GET) * 2),
        frame(HEADERS, END_HEADERS | 1, 1, request_headers("Get")),
        opened("Get") + frame(DATA, 0, 1, b"\0\xff\xff\xff\xff"),
        opened("Nothing"),
        opened("Pipeline") + frame(DATA, 1, 1, b"\0\0"),
    ],
    ids=[
        *("long-headers", "unknown-compression", "unnamed-compression", "not-compressed", "cut-short", "two-messages"),
        *("no-message", "too-long-a-message", "unknown-method", "half-a-message"),
    ],
)  # fmt: skip
async def test_malformed_grpc_call_ends_only_its_own_http2_stream(node: Node, frames: bytes) -> None:
    running, _ = node
    async with Http2Client.connected(running.api.address.port) as client:
        client.send(frames)
        await client.end_of(1)
        client.send(call(3, "Get", GET))
        await client.end_of(3)
        client.close()
        await until(lambda: front_of(running).connections == 0)
        assert front_of(running).held_bytes == 0


@pytest.mark.parametrize("token", ["", "Bearer", "Bearer ", " Bearer x"])
async def test_empty_or_malformed_bearer_token_is_rejected_as_wrong_password(token: str) -> None:
    async with serving(requirepass="secret") as (_, client):
        failure = await failure_of(client.kv.Get(kv_pb2.GetRequest(), metadata=(("authorization", token),)))
        assert failure.reason == "WRONG_PASSWORD"


@needs_front
async def test_grpc_server_closes_connection_that_never_sends_http2_preface(node: Node) -> None:
    running, _ = node
    async with Http2Client.connected(running.api.address.port, greeting=b"") as client:
        assert (await client.next_of(SETTINGS)).flags == 0
        for _ in range(4):
            front_of(running).tick()
        assert [found.kind for found in await client.read_to_the_end()] == [WINDOW_UPDATE]


@needs_front
async def test_idle_grpc_client_is_pinged_and_disconnected_only_if_it_stops_answering(node: Node) -> None:
    running, _ = node
    async with Http2Client.connected(running.api.address.port) as client:
        front = front_of(running)
        client.send(call(1, "Get", GET))
        await client.end_of(1)
        for _ in range(2):
            for _ in range(12):
                front.tick()
            asked = await client.next_of(PING)
            assert not asked.flags & ACK
            client.send(frame(PING, ACK, 0, asked.payload) + frame(PING, 0, 0, b"received"))
            assert (await client.next_of(PING)).payload == b"received"
        for _ in range(16):
            front.tick()
        assert [found.kind for found in await client.read_to_the_end()] == [PING]


@needs_front
async def test_total_bytes_of_incomplete_grpc_requests_are_limited(node: Node) -> None:
    running, other = node
    front = front_of(running)
    front.request_bytes_max = 30_000
    async with Http2Client.connected(running.api.address.port) as client:
        begun = b"".join(
            frame(HEADERS, END_HEADERS, stream, request_headers("Set"))
            + frame(DATA, 0, stream, b"\0" + (50_000).to_bytes(4, "big") + bytes(12_000))
            for stream in (1, 3, 5)
        )
        client.send(begun)
        await client.end_of(5)
        assert front.held_bytes == 24_000
        # A short request still fits under the limit.
        assert (await other.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"v"))).applied
        client.close()
        await until(lambda: front.held_bytes == 0)


@needs_front
async def test_number_of_incomplete_grpc_requests_is_limited(node: Node) -> None:
    running, other = node
    front_of(running).requests_max = 2
    async with Http2Client.connected(running.api.address.port) as client:
        client.send(b"".join(frame(HEADERS, END_HEADERS, stream, request_headers("Set")) for stream in (1, 3, 5)))
        await client.end_of(5)
        failure = await failure_of(other.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"v")))
        assert (failure.reason, failure.outcome) == ("OVERLOADED", "not_applied")
        client.close()
        await until(lambda: front_of(running).connections == 1)
        assert (await other.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"v"))).applied


NO_WINDOW = PREFACE + frame(SETTINGS, payload=(4).to_bytes(2, "big") + bytes(4))
"""The first words of a client that takes no byte of an answer."""


@needs_front
@pytest.mark.parametrize(
    ("method", "request_bytes"),
    [("Get", GET), ("MultiGet", kv_pb2.MultiGetRequest(keys=[b"k"]).SerializeToString())],
    ids=["plain", "with a servicer"],
)
async def test_unread_grpc_responses_are_limited_by_output_buffer_size(method: str, request_bytes: bytes) -> None:
    async with serving(output_buffer_bytes_max=MB, value_bytes_max=MB) as (running, other):
        await other.execute(b"SET", b"k", bytes(MB // 4))
        async with Http2Client.connected(running.api.address.port, NO_WINDOW) as client:
            # The first call of a connection is never plain.
            client.send(call(1, method, request_bytes))
            assert not (await client.next_of(HEADERS, 1)).flags & END_STREAM
            client.send(b"".join(call(stream, method, request_bytes) for stream in range(3, 21, 2)))
            begun: list[int] = []
            for _ in range(9):
                while (found := await client.read()) is not None and found.kind != HEADERS:
                    pass
                assert found is not None
                if not found.flags & END_STREAM:
                    begun.append(found.stream)
            assert len(begun) == 3, "four answers wait, and the other calls have ended"

            write = kv_pb2.SetRequest(key=b"new", value=b"v").SerializeToString()
            client.send(call(21, "Set", write))
            await client.end_of(21)
            assert not (await other.kv.Get(kv_pb2.GetRequest(key=b"new"))).HasField("value")

            # One answer is read, and one is given up: two more find room.
            window = MB.to_bytes(4, "big")
            client.send(frame(WINDOW_UPDATE, 0, 0, window) + frame(WINDOW_UPDATE, 0, 1, window))
            await client.end_of(1)
            client.send(frame(RST_STREAM, 0, begun[0], bytes(4)))
            for stream in (23, 25):
                client.send(call(stream, method, request_bytes))
                assert not (await client.next_of(HEADERS, stream)).flags & END_STREAM


@needs_front
async def test_full_output_buffer_refuses_new_grpc_calls_and_answers_those_that_have_written(node: Node) -> None:
    running, client = node
    await client.execute(b"SET", b"k", bytes(10_000))
    running.log.is_held = True
    taken = asyncio.ensure_future(client.execute(b"GETDEL", b"k"))
    await until(lambda: running.replica.status.node.proposals_pending > 0)
    front_of(running).unsent_bytes_max = 0
    running.log.release()
    assert (await taken).bulk == bytes(10_000)
    refused = await failure_of(client.execute(b"PING"))
    assert (refused.reason, refused.outcome) == ("OVERLOADED", "not_applied")
    assert "output-buffer-bytes-max" in refused.message


@needs_front
async def test_grpc_server_splits_burst_of_calls_from_one_client_into_smaller_batches(node: Node) -> None:
    running, _ = node
    sizes = []
    [server] = running.api._servers
    assert isinstance(server, FrontServer)
    take = server.take_fast_path
    assert take is not None
    server.take_fast_path = lambda calls: sizes.append(len(calls)) or take(calls)
    async with Http2Client.connected(running.api.address.port) as client:
        client.send(b"".join(call(2 * number + 1, "Get", GET) for number in range(900)))
        await client.end_of(1799)
        assert sum(sizes) == 900
        assert max(sizes) < 500


def cancel(stream: int) -> bytes:
    return frame(RST_STREAM, 0, stream, (8).to_bytes(4, "big"))


@needs_front
async def test_grpc_connection_stays_usable_after_thousands_of_stream_resets(node: Node) -> None:
    running, _ = node
    async with Http2Client.connected(running.api.address.port) as client:
        headers = request_headers("Get")
        client.send(b"".join(frame(HEADERS, END_HEADERS, at, headers) + cancel(at) for at in range(1, 10_000, 2)))
        client.send(call(10_001, "Get", GET))
        await client.end_of(10_001)


@needs_front
@pytest.mark.parametrize(
    "frames",
    [
        call(1, "Execute", kv_pb2.ExecuteRequest(args=[b"BLPOP", b"jobs", b"0"]).SerializeToString()) + cancel(1),
        call(1, "Watch", kv_pb2.WatchRequest(key=b"k").SerializeToString()) + cancel(1),
        opened("Pipeline") + cancel(1),
        opened("Pipeline") + frame(DATA, END_STREAM, 1, b"\0\0"),
    ],
    ids=["blocking", "watch", "pipeline", "refused pipeline"],
)
async def test_grpc_call_cancelled_on_arrival_does_not_run(node: Node, frames: bytes) -> None:
    running, other = node
    async with Http2Client.connected(running.api.address.port) as client:
        client.send(frames + call(3, "Get", GET))
        await client.end_of(3)
        assert running.api.gate.running == 0
        await other.execute(b"RPUSH", b"jobs", b"one")
        assert (await other.execute(b"LLEN", b"jobs")).integer == 1


@needs_front
async def test_malformed_grpc_health_check_is_reported_as_client_error(node: Node) -> None:
    _, client = node
    failure = await failure_of(client.channel.unary_unary("/grpc.health.v1.Health/Check")(b"\xff"))
    assert failure.reason == "MALFORMED_MESSAGE"


ANY_STREAM = (2**31 - 1).to_bytes(4, "big")


@needs_front
async def test_stopping_grpc_server_answers_calls_sent_before_client_saw_goaway(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    running, _ = node
    monkeypatch.setattr("kvservice.grpc.front_server.NOTICE_SECONDS", 600)
    async with Http2Client.connected(running.api.address.port) as client:
        client.send(call(1, "Get", GET))
        await client.end_of(1)
        stopped = asyncio.ensure_future(running.api.stop())
        assert await client.read() == (GOAWAY, 0, 0, ANY_STREAM + bytes(4))
        ping = await client.next_of(PING)
        # A late answer to a keepalive ping does not show that the client has seen the GOAWAY.
        client.send(frame(PING, ACK, 0, bytes(8)) + call(3, "Get", GET))
        await client.end_of(3)
        client.send(frame(PING, ACK, 0, ping.payload))
        assert await client.read_to_the_end() == [(GOAWAY, 0, 0, b"\0\0\0\3" + bytes(4))]
        client.close()
        await stopped


@needs_front
async def test_grpc_server_stops_even_if_client_ignores_shutdown_ping(node: Node) -> None:
    running, _ = node
    async with Http2Client.connected(running.api.address.port) as client:
        client.send(call(1, "Get", GET))
        await client.end_of(1)
        await running.api.stop()
        frames = await client.read_to_the_end()
        assert [found.payload[:4] for found in frames if found.kind == GOAWAY] == [ANY_STREAM, b"\0\0\0\1"]
