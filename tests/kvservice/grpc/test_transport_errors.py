"""Transport-level gRPC errors also carry error details, except those that grpc.aio sends on its own."""

from __future__ import annotations

import struct
from collections.abc import AsyncIterator

import grpc
import pytest
import pytest_asyncio
from grpc_health.v1 import health_pb2, health_pb2_grpc  # type: ignore[import-untyped]

from kvservice.grpc.status import DOMAIN
from redan.kv.v1 import kv_pb2
from replication.http2.libraries import HAS_HTTP2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.local_node import Client, LocalNode, failure_of, serving, unary_bytes

Node = tuple[LocalNode, Client]
IS_FRONT = [
    pytest.param(True, marks=pytest.mark.skipif(not HAS_HTTP2, reason="the compiled front was not built")),
    False,
]


@pytest_asyncio.fixture(params=IS_FRONT, ids=lambda is_front: "front" if is_front else "grpc.aio")
async def node(request: pytest.FixtureRequest) -> AsyncIterator[Node]:
    async with serving(grpc_front=request.param, grpc_max_message_bytes=65536, maxclients=20) as running:
        yield running


async def test_unknown_grpc_method_returns_unimplemented_with_error_details(node: Node) -> None:
    _, client = node
    for path in ("/redan.kv.v1.KVService/Nothing", "/other.Service/Get", "/nothing"):
        call: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = client.channel.unary_unary(path)
        failure = await failure_of(call(b""))
        assert (failure.code.name, failure.reason, failure.outcome) == ("UNIMPLEMENTED", "UNKNOWN_METHOD", "rejected")
        assert failure.info.domain == DOMAIN


async def test_health_check_of_unknown_service_returns_error_details(node: Node) -> None:
    _, client = node
    health = health_pb2_grpc.HealthStub(client.channel)
    failure = await failure_of(health.Check(health_pb2.HealthCheckRequest(service="nothing")))
    assert (failure.code.name, failure.reason) == ("NOT_FOUND", "UNKNOWN_SERVICE")


async def test_grpc_call_over_maxclients_returns_overloaded_with_error_details(node: Node) -> None:
    running, client = node
    watches = [client.kv.Watch(kv_pb2.WatchRequest(prefix=b"")) for _ in range(20)]
    await until(lambda: running.api.gate.running == 20)
    for _ in range(3):
        failure = await failure_of(client.kv.Get(kv_pb2.GetRequest(key=b"k")))
        assert (failure.code.name, failure.reason, failure.outcome) == (
            "RESOURCE_EXHAUSTED",
            "OVERLOADED",
            "not_applied",
        )
        assert failure.message == "21 calls are running, the limit is 20 (maxclients)"
    for watch in watches:
        watch.cancel()


async def test_oversized_grpc_message_is_rejected_and_only_compiled_server_adds_error_details(node: Node) -> None:
    running, client = node
    failure = await failure_of(client.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"v" * 70_000)))
    assert failure.code.name == "RESOURCE_EXHAUSTED"
    if running.config.grpc_front:
        assert (failure.reason, failure.outcome) == ("MESSAGE_TOO_LONG", "rejected")
    else:
        assert failure.info is None, "grpc.aio says it before any code of ours is asked"


async def test_malformed_grpc_message_is_rejected_with_error_details(node: Node) -> None:
    _, client = node
    failure = await failure_of(unary_bytes(client.channel, "Get", struct.pack("8s", b"\xff" * 8)))
    assert (failure.code.name, failure.reason) == ("INVALID_ARGUMENT", "MALFORMED_MESSAGE")
