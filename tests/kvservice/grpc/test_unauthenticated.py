"""Limits on the resources that a caller without valid credentials can hold on the gRPC port, on both servers."""

from __future__ import annotations

import asyncio
import gzip
from contextlib import AsyncExitStack

import grpc
import pytest
from google.protobuf import descriptor_pool
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from kvservice.grpc import server, unauthenticated
from kvservice.protocol.reply import Pending
from redan.kv.v1 import kv_pb2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.http2_frames import (
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PING,
    RST_STREAM,
    Http2Client,
    call,
    frame,
    header_block,
    message,
    request_headers,
)
from tests.kvservice.grpc.local_node import WAIT_SECONDS, Client, failure_of, serving
from tests.kvservice.grpc.test_front_server import GET, NO_WINDOW, front_of, needs_front, opened

RIGHT = (("authorization", "Bearer secret"),)
WRONG = (("authorization", "Bearer wrong"),)
CHECK = "/grpc.health.v1.Health/Check"
REFLECTION = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
LARGE = kv_pb2.SetRequest(value=bytes(100_000)).SerializeToString()
SERVING = health_pb2.HealthCheckResponse.SERVING
both_servers = pytest.mark.parametrize("has_front", [pytest.param(True, marks=needs_front), False])


@pytest.fixture(autouse=True)
def nothing_reaches_the_event_loop(caplog):
    yield
    assert [record.getMessage() for record in caplog.get_records("call") if record.levelname == "ERROR"] == []


async def every_path(client):
    request = reflection_pb2.ServerReflectionRequest(list_services="")
    stub = reflection_pb2_grpc.ServerReflectionStub(client.channel)
    [listed] = [response async for response in stub.ServerReflectionInfo([request])]
    services = [
        descriptor_pool.Default().FindServiceByName(each.name) for each in listed.list_services_response.service
    ]
    paths = [f"/{service.full_name}/{method.name}" for service in services for method in service.methods]
    assert {CHECK, REFLECTION, "/redan.kv.v1.KVService/Get"} < set(paths)
    return paths


async def assert_others_are_served(node):
    async with node.channel() as channel:
        assert (await health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest())).status == SERVING
        assert (await Client(channel).kv.Set(kv_pb2.SetRequest(key=b"k", value=LARGE), metadata=RIGHT)).applied


async def received(client, frames):
    """Send frames, and wait until the server has read them."""
    client.send(frames + frame(PING, 0, 0, bytes(8)))
    await client.next_of(PING)


def watch_on(channel):
    return health_pb2_grpc.HealthStub(channel).Watch(health_pb2.HealthCheckRequest())


@pytest.mark.slow
@both_servers
@pytest.mark.parametrize(("metadata", "reason"), [((), "AUTHENTICATION_REQUIRED"), (WRONG, "WRONG_PASSWORD")])
async def test_every_rpc_rejects_large_and_incomplete_unauthenticated_requests(
    has_front, metadata, reason, monkeypatch
):
    monkeypatch.setattr("kvservice.node.acl.users.DELAY_SECONDS", 0)
    async with serving(grpc_front=has_front, requirepass="secret") as (node, client):
        paths = await every_path(client)
        for path in paths:
            for compression in (None, grpc.Compression.Gzip):
                large = client.channel.unary_unary(path)(LARGE, metadata=metadata, compression=compression)
                failure = await failure_of(asyncio.wait_for(large, WAIT_SECONDS))
                assert failure.reason == ("MESSAGE_TOO_LONG" if path.startswith("/grpc.") else reason), path
        monkeypatch.setattr(unauthenticated, "CALL_SECONDS", 0.01)
        for path in paths:
            unfinished = client.channel.stream_stream(path)(metadata=metadata)
            failure = await failure_of(asyncio.wait_for(unfinished.read(), WAIT_SECONDS))
            assert failure.reason == ("DEADLINE_PASSED" if path.startswith("/grpc.") else reason), path
        assert all(stats.by_code == {"UNAUTHENTICATED": 3} for stats in node.api.gate.methods.values())
        assert not node.api.unauthenticated.short.by_peer


@needs_front
async def test_large_unauthenticated_grpc_message_is_rejected_before_it_fully_arrives():
    async with serving(requirepass="secret") as (node, other), Http2Client.connected(node.api.address.port) as client:
        for number, path in enumerate(await every_path(other)):
            stream = 2 * number + 1
            headers = frame(HEADERS, END_HEADERS, stream, request_headers(path))
            client.send(headers + frame(DATA, 0, stream, message(LARGE)[:9000]))
            await client.next_of(RST_STREAM, stream)
            assert front_of(node).held_bytes == 0


@both_servers
async def test_incomplete_unauthenticated_grpc_calls_do_not_block_clients_or_probes(has_front, monkeypatch):
    monkeypatch.setattr(unauthenticated, "CALLS_MAX", 5)
    async with serving(grpc_front=has_front, requirepass="secret", maxclients=2) as (node, client):
        calls = [client.channel.stream_stream(CHECK)() for _ in range(12)]
        await until(lambda: sum(each.done() for each in calls) == 7)
        await assert_others_are_served(node)
        await until(lambda: sum(each.done() for each in calls) == 8)
        assert {await each.code() for each in calls if each.done()} == {grpc.StatusCode.RESOURCE_EXHAUSTED}


@both_servers
async def test_unauthenticated_health_watches_are_limited_in_number_but_not_duration(has_front):
    async with serving(grpc_front=has_front, requirepass="secret", maxclients=4) as (node, client):
        watches = []
        for _ in range(4):
            watches.append(watch_on(client.channel))
            await watches[-1].read()
        assert (await failure_of(watch_on(client.channel).read())).reason == "OVERLOADED"
        await assert_others_are_served(node)
        for each in [*node.api.unauthenticated.watches.calls]:
            node.api.unauthenticated._expire(each)
        async with node.channel() as channel:
            assert (await watch_on(channel).read()).status == SERVING
        assert (await failure_of(watches[0].read())).reason == "OVERLOADED"
        node.health.reasons = ["no leader"]
        for watch in watches[1:]:
            assert (await watch.read()).status == health_pb2.HealthCheckResponse.NOT_SERVING


@needs_front
async def test_health_watch_of_authenticated_grpc_client_is_not_evicted():
    async with serving(requirepass="secret", maxclients=1) as (node, client), node.channel() as other:
        watch = watch_on(client.channel)
        await watch.read()
        await client.kv.Get(kv_pb2.GetRequest(), metadata=RIGHT)
        await watch_on(other).read()
        node.health.reasons = ["no leader"]
        assert (await watch.read()).status == health_pb2.HealthCheckResponse.NOT_SERVING


@both_servers
async def test_unauthenticated_grpc_call_that_does_not_read_its_reply_cannot_lock_out_other_clients(
    has_front, monkeypatch
):
    monkeypatch.setattr(unauthenticated, "CALLS_MAX", 1)
    request = reflection_pb2.ServerReflectionRequest(file_containing_symbol="redan.kv.v1.KVService")
    async with (
        serving(grpc_front=has_front, requirepass="secret") as (node, _),
        Http2Client.connected(node.api.address.port, NO_WINDOW) as client,
    ):
        client.send(call(1, REFLECTION, request.SerializeToString()))
        await client.next_of(HEADERS, 1)
        assert len(node.api.unauthenticated.short.calls) == 1
        await assert_others_are_served(node)
        if has_front:
            await client.next_of(RST_STREAM, 1)


@both_servers
async def test_grpc_reflection_answers_requests_with_empty_or_invalid_names(has_front):
    requests = [{}]
    for name in (
        "",
        ".",
        "\0",
        "é.é",
        "redan.kv.v1.KVService.",
        "redan.kv.v1.GetRequest",
        "redan.kv.v1.GetRequest.key",
    ):
        fields = ("file_by_filename", "file_containing_symbol", "all_extension_numbers_of_type")
        requests += [{field: name} for field in fields]
        requests.append({"file_containing_extension": {"containing_type": name, "extension_number": -1}})
    async with serving(grpc_front=has_front, requirepass="secret") as (_, client):
        stub = reflection_pb2_grpc.ServerReflectionStub(client.channel)
        responses = stub.ServerReflectionInfo([reflection_pb2.ServerReflectionRequest(**each) for each in requests])
        assert len([each async for each in responses]) == len(requests)


@needs_front
async def test_flood_of_empty_messages_ends_grpc_reflection_stream():
    async with serving(requirepass="secret") as (node, _), Http2Client.connected(node.api.address.port) as client:
        client.send(opened(REFLECTION) + frame(DATA, 0, 1, message(b"") * 3000))
        assert (await client.next_of(HEADERS, 1)).flags & END_STREAM


@needs_front
async def test_unauthenticated_grpc_connections_are_evicted_to_admit_new_ones(monkeypatch):
    monkeypatch.setattr(server, "grpc_connections_max", lambda: 6)
    async with serving(requirepass="secret") as (node, _), AsyncExitStack() as stack:
        real = await stack.enter_async_context(Http2Client.connected(node.api.address.port))
        real.send(call(1, "Get", GET, (b"authorization", b"Bearer secret")))
        await real.end_of(1)
        idle = []
        for _ in range(8):
            idle.append(await stack.enter_async_context(Http2Client.connected(node.api.address.port)))
            await received(idle[-1], b"")
        assert front_of(node).connections == 4
        assert (await idle[0].read_to_the_end())[-1].kind == GOAWAY
        await assert_others_are_served(node)
        await received(real, b"")


@needs_front
@pytest.mark.parametrize("last", [b"", frame(HEADERS, 0, 1, request_headers("Get"))], ids=["idle", "half the headers"])
async def test_unauthenticated_grpc_connection_without_active_call_is_closed(last):
    async with serving(requirepass="secret") as (node, other), Http2Client.connected(node.api.address.port) as client:
        watch = watch_on(other.channel)
        await watch.read()
        for number in range(12):
            client.send(frame(PING, 0, 0, bytes(8)) + (last if number == 11 else b""))
            await client.next_of(PING)
            front_of(node).tick()
        assert (await client.read_to_the_end())[-1].kind == GOAWAY
        node.health.reasons = ["no leader"]
        assert (await watch.read()).status == health_pb2.HealthCheckResponse.NOT_SERVING


@needs_front
async def test_unauthenticated_connection_to_grpc_port_is_closed_after_many_incomplete_http_requests():
    headers = header_block((b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/"), (b":authority", b"test"))
    async with serving(requirepass="secret") as (node, _), Http2Client.connected(node.api.address.port) as client:
        await received(client, b"".join(frame(HEADERS, END_HEADERS, stream, headers) for stream in range(1, 35, 2)))
        assert front_of(node).connections == 0


@needs_front
async def test_long_incomplete_header_closes_unauthenticated_grpc_connection():
    start = frame(HEADERS, 0, 1, header_block((b"name", b"x" * 60_000))[:100])
    async with serving(requirepass="secret") as (node, _), Http2Client.connected(node.api.address.port) as client:
        await received(client, b"")
        client.send(start + frame(CONTINUATION, 0, 1, b"x" * 16_000) * 3)
        assert GOAWAY not in [each.kind for each in await client.read_to_the_end()], "closed before its deadline"


@both_servers
async def test_burst_of_grpc_calls_without_credentials_all_return_unauthenticated(has_front):
    async with serving(grpc_front=has_front, requirepass="secret") as (_, client):
        calls = [client.kv.Get(kv_pb2.GetRequest()) for _ in range(300)]
        assert {await each.code() for each in calls} == {grpc.StatusCode.UNAUTHENTICATED}


@pytest.mark.parametrize("change", ["CONFIG SET requirepass secret", "ACL SETUSER default >secret"])
async def test_new_password_is_enforced_on_already_open_grpc_connection(change):
    async with serving() as (_, client):
        await client.execute(*change.encode().split())
        unfinished = client.channel.stream_stream("/redan.kv.v1.KVService/Get")(timeout=WAIT_SECONDS)
        assert await unfinished.code() is grpc.StatusCode.UNAUTHENTICATED


@both_servers
async def test_follower_accepts_new_password_over_grpc_after_catching_up(has_front, monkeypatch):
    async with serving(grpc_front=has_front, requirepass="old") as (node, client):
        waits = []
        monkeypatch.setattr(node.api.unauthenticated, "_catch_up", lambda: waits.append(Pending()) or waits[-1])
        with monkeypatch.context() as follower:
            follower.setattr(node.replica.router, "is_forwarding", True)
            short, long = (client.kv.Set(kv_pb2.SetRequest(value=bytes(size)), metadata=RIGHT) for size in (9, 9000))
            await until(lambda: len(waits) == 2)
        change = kv_pb2.ExecuteRequest(args=[b"CONFIG", b"SET", b"requirepass", b"secret"])
        await client.kv.Execute(change, metadata=(("authorization", "Bearer old"),))
        for wait in waits:
            wait.resolve(None)
        assert (await short).applied
        if has_front:
            assert (await failure_of(long)).outcome == "not_applied"
            assert front_of(node).held_bytes == 0
        else:
            assert (await long).applied


@needs_front
async def test_grpc_timeout_starts_when_request_headers_arrive():
    async with serving() as (node, _), Http2Client.connected(node.api.address.port) as client:
        timeouts = []
        node.api._servers[0].take_fast_path = lambda calls: timeouts.extend(each.timeout_s for each in calls) or calls
        await received(client, opened("Get", (b"grpc-timeout", b"900000m")))
        client.send(frame(HEADERS, END_HEADERS, 3, request_headers("Get", (b"grpc-timeout", b"60m"))))
        await client.end_of(3)
        client.send(frame(DATA, END_STREAM, 1, message(GET)))
        await client.next_of(DATA, 1)
        [left] = timeouts
        assert left <= 900 - 0.06


@both_servers
@pytest.mark.parametrize(("body", "is_served"), [(b"", True), (gzip.compress(GET) * 2, False)], ids=["empty", "two"])
async def test_gzipped_grpc_message_may_be_empty_but_may_not_be_two_concatenated_gzip_streams(
    has_front, body, is_served
):
    async with serving(grpc_front=has_front) as (node, _), Http2Client.connected(node.api.address.port) as client:
        client.send(opened("Get", (b"grpc-encoding", b"gzip")) + frame(DATA, END_STREAM, 1, message(body, True)))
        assert bool((await client.next_of(HEADERS, 1)).flags & END_STREAM) != is_served


@both_servers
async def test_request_of_streaming_grpc_call_counts_toward_buffer_limit_until_call_ends(has_front):
    padded = kv_pb2.WatchRequest(key=b"k").SerializeToString() + b"\xfa\x7f\x80\x40" + bytes(8192)
    async with serving(grpc_front=has_front) as (node, client):
        watch = client.channel.unary_stream("/redan.kv.v1.KVService/Watch")(padded)
        await watch.read()
        assert node.api.gate.requests.size_bytes == len(padded)
        watch.cancel()
        await until(lambda: node.api.gate.requests.size_bytes == 0)
