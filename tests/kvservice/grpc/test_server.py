"""The gRPC server itself: health checks, reflection, ports, statistics and non-gRPC input."""

from __future__ import annotations

import asyncio
import json
import shutil
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import grpc
import pytest
import pytest_asyncio
from grpc_health.v1 import health_pb2, health_pb2_grpc  # type: ignore[import-untyped]
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from kvservice.grpc import server
from kvservice.settings.values import HostPort
from redan.kv.v1 import kv_pb2
from redan.kv.v1.kv_pb2_grpc import KVServiceStub
from tests.harness.async_waiting import until
from tests.kvservice.grpc.local_node import Client, LocalNode, failure_of, serving

Node = tuple[LocalNode, Client]
SERVING = health_pb2.HealthCheckResponse.SERVING
NOT_SERVING = health_pb2.HealthCheckResponse.NOT_SERVING
SERVICES = [
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "grpc.reflection.v1alpha.ServerReflection",
    "redan.backup.v1.BackupService",
    "redan.cluster.v1.ClusterService",
    "redan.kv.v1.KVService",
    "redan.migration.v1.MigrationService",
    "redan.repair.v1.RepairService",
    "redan.shard.v1.ShardService",
]
BUF = shutil.which("buf") or shutil.which("buf", path=str(Path(sys.executable).parent))
needs_buf = pytest.mark.skipif(BUF is None, reason="buf is not installed")


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    async with serving() as running:
        yield running


async def health_of(client: Client, service: str) -> int:
    stub = health_pb2_grpc.HealthStub(client.channel)
    return int((await stub.Check(health_pb2.HealthCheckRequest(service=service))).status)


async def test_grpc_health_reports_serving_for_all_services_on_ready_leader(node: Node) -> None:
    _, client = node
    for name in ("", "readiness", "leader", "liveness", "redan.kv.v1.KVService", "redan.cluster.v1.ClusterService"):
        assert await health_of(client, name) == SERVING, name


async def test_grpc_health_check_of_unready_node_passes_only_for_liveness_and_cluster_management(node: Node) -> None:
    running, client = node
    running.health.reasons = ["loading"]
    for name in ("", "readiness", "leader", "redan.kv.v1.KVService"):
        assert await health_of(client, name) == NOT_SERVING, name
    for name in ("liveness", "redan.cluster.v1.ClusterService"):
        assert await health_of(client, name) == SERVING, name


@pytest.mark.parametrize("has_front", [True, False])
async def test_grpc_health_list_matches_individual_health_checks(has_front: bool) -> None:
    async with serving(grpc_front=has_front) as (running, client):
        running.health.reasons = ["loading"]
        listed = (await health_pb2_grpc.HealthStub(client.channel).List(health_pb2.HealthListRequest())).statuses
        assert (listed["liveness"].status, listed[""].status) == (SERVING, NOT_SERVING)
        assert {"readiness", "leader", "redan.kv.v1.KVService"} < set(listed)
        for name, answer in listed.items():
            assert await health_of(client, name) == answer.status, name


async def test_grpc_health_check_of_unknown_service_returns_not_found(node: Node) -> None:
    _, client = node
    failure = await failure_of(health_of(client, "nothing"))
    assert failure.code.name == "NOT_FOUND"


async def test_grpc_health_watch_reports_status_changes_and_shutdown(node: Node) -> None:
    running, client = node
    stub = health_pb2_grpc.HealthStub(client.channel)
    watch = stub.Watch(health_pb2.HealthCheckRequest(service="leader"))
    unknown = stub.Watch(health_pb2.HealthCheckRequest(service="nothing"))
    assert (await watch.read()).status == SERVING
    assert (await unknown.read()).status == health_pb2.HealthCheckResponse.SERVICE_UNKNOWN
    running.health.reasons = ["no leader"]
    assert (await watch.read()).status == NOT_SERVING
    running.health.reasons = []
    assert (await watch.read()).status == SERVING
    # A read that begins after the status of the call has arrived would not see the message before it.
    last = asyncio.ensure_future(watch.read())
    await running.api.stop()
    assert (await last).status == NOT_SERVING
    assert await watch.code() is grpc.StatusCode.OK


async def test_grpc_server_fails_to_start_if_port_is_in_use(node: Node) -> None:
    running, _ = node
    port = running.api.address.port
    other = LocalNode()
    object.__setattr__(other.config, "grpc_addr", HostPort("127.0.0.1", port))
    with pytest.raises(OSError, match=f"grpc_addr 127.0.0.1:{port} cannot be used"):
        await other.api.start()


async def test_grpc_server_can_be_stopped_twice_or_before_start() -> None:
    async with serving() as (running, _):
        await running.api.stop()
        await running.api.stop()
        await LocalNode().api.stop()


async def test_grpc_calls_are_counted_by_method_and_status_code(node: Node) -> None:
    running, client = node
    await client.execute(b"SET", b"k", b"v")
    await client.execute(b"GET", b"k")
    await failure_of(client.execute(b"INCR", b"k"))
    stats = running.api.gate.methods["redan.kv.v1.KVService/Execute"]
    # A client may hear of an error a moment before the call is counted.
    await until(lambda: stats.running == 0)
    assert stats.by_code == {"OK": 2, "INVALID_ARGUMENT": 1}
    assert sum(stats.buckets) == 3
    assert running.api.gate.methods["redan.kv.v1.KVService/Get"].by_code == {}


async def three_of_six_are_refused(running: LocalNode, calls: list[Any]) -> None:
    await until(lambda: sum(call.done() for call in calls) == 3)
    refused = [call for call in calls if call.done()]
    for call in refused:
        assert await call.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    running.log.release()
    for call in calls:
        if call not in refused:
            assert (await call).applied


async def test_concurrent_grpc_calls_are_limited_by_maxclients() -> None:
    async with serving(maxclients=3) as (running, client):
        running.log.is_held = True
        requests = [kv_pb2.SetRequest(key=b"k%d" % number, value=b"v") for number in range(6)]
        calls = [client.kv.Set(request) for request in requests]
        await three_of_six_are_refused(running, calls)


async def test_maxclients_limits_grpc_calls_across_all_connections() -> None:
    async with serving(maxclients=3) as (running, _):
        running.log.is_held = True
        async with AsyncExitStack() as stack:
            calls = []
            for number in range(6):
                channel = await stack.enter_async_context(
                    grpc.aio.insecure_channel(str(running.api.address), [("grpc.use_local_subchannel_pool", 1)])
                )
                calls.append(KVServiceStub(channel).Set(kv_pb2.SetRequest(key=b"k%d" % number, value=b"v")))
            await three_of_six_are_refused(running, calls)


async def test_grpc_pipelines_on_64_connections_are_all_served() -> None:
    async with serving() as (running, _), AsyncExitStack() as stack:
        streams = []
        for _number in range(64):
            channel = await stack.enter_async_context(
                grpc.aio.insecure_channel(str(running.api.address), [("grpc.use_local_subchannel_pool", 1)])
            )
            streams.append(KVServiceStub(channel).Pipeline())
        request = kv_pb2.PipelineRequest(commands=[kv_pb2.Command(args=[b"INCR", b"k"])])
        for stream in streams:
            await stream.write(request)
        answers = []
        for stream in streams:
            response = await stream.read()
            assert isinstance(response, kv_pb2.PipelineResponse)
            answers.append(response.values[0].integer)
        assert sorted(answers) == list(range(1, 65))


async def test_grpc_client_with_keepalive_enabled_is_served(node: Node) -> None:
    running, _ = node
    options = {"keepalive_time_ms": 10_000, "keepalive_timeout_ms": 1000, "keepalive_permit_without_calls": 1}
    async with running.channel(**options) as channel:
        assert (await Client(channel).execute(b"PING")).status == "PONG"


@pytest.mark.parametrize(
    "garbage",
    [
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + b"\x00" * 200,
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"*1\r\n$4\r\nPING\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\xff" * 100,
        bytes(range(256)) * 16,
    ],
    ids=["tls", "http1", "resp", "bad-frames", "noise"],
)
async def test_non_grpc_bytes_on_grpc_port_close_only_that_connection(node: Node, garbage: bytes) -> None:
    running, client = node
    reader, writer = await asyncio.open_connection("127.0.0.1", running.api.address.port)
    writer.write(garbage)
    async with asyncio.timeout(60):
        answer = await reader.read()
    writer.close()
    assert len(answer) < 1000
    assert (await client.execute(b"PING")).status == "PONG"


async def test_idle_tcp_connections_do_not_block_other_grpc_clients(node: Node) -> None:
    running, client = node
    writers = [(await asyncio.open_connection("127.0.0.1", running.api.address.port))[1] for _ in range(50)]
    assert (await client.execute(b"PING")).status == "PONG"
    for writer in writers:
        writer.close()


async def buf_curl(node: LocalNode, *arguments: str) -> str:
    assert BUF is not None
    base = f"http://{node.api.address}"
    command = [BUF, "curl", "--http2-prior-knowledge", *arguments[:-1], f"{base}{arguments[-1]}"]
    process = await asyncio.create_subprocess_exec(
        *command, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE
    )
    out, errors = await process.communicate()
    assert process.returncode == 0, errors.decode()
    return out.decode()


@pytest.mark.slow
@needs_buf
@pytest.mark.parametrize("protocol", ["grpc-v1", "grpc-v1alpha"])
async def test_buf_curl_lists_services_and_calls_get_through_grpc_reflection(node: Node, protocol: str) -> None:
    running, client = node
    await client.execute(b"SET", b"greeting", b"hello")
    reflected = ("--protocol", "grpc", "--reflect-protocol", protocol)
    listed = await buf_curl(running, *reflected, "--list-services", "")
    assert sorted(listed.split()) == SERVICES
    methods = await buf_curl(running, *reflected, "--list-methods", "")
    assert "redan.kv.v1.KVService/Pipeline" in methods
    answer = await buf_curl(running, *reflected, "--data", '{"key": "Z3JlZXRpbmc="}', "/redan.kv.v1.KVService/Get")
    assert json.loads(answer)["value"] == "aGVsbG8="


async def test_grpc_reflection_finds_method_by_full_name(node):
    names = ["redan.kv.v1.KVService.Get", "redan.kv.v1.GetRequest", "redan.kv.v1.KVService.Missing", "Get"]
    requests = [reflection_pb2.ServerReflectionRequest(file_containing_symbol=name) for name in names]
    call = reflection_pb2_grpc.ServerReflectionStub(node[1].channel).ServerReflectionInfo(iter(requests))
    method, message, *missing = [response async for response in call]
    assert method.file_descriptor_response.file_descriptor_proto[0] == kv_pb2.DESCRIPTOR.serialized_pb
    assert message.file_descriptor_response == method.file_descriptor_response
    assert [response.error_response.error_code for response in missing] == 2 * [grpc.StatusCode.NOT_FOUND.value[0]]


async def test_grpc_reflection_can_be_disabled() -> None:
    async with serving(grpc_reflection=False) as (_, client):
        call: grpc.aio.StreamStreamMultiCallable[bytes, bytes] = client.channel.stream_stream(
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
        )
        # Nothing is written: a write into a stream that is being refused may end as INTERNAL (1 of 250).
        failure = await failure_of(call().read())
        assert failure.code.name == "UNIMPLEMENTED"


async def test_stopping_grpc_server_aborts_idle_streams_before_grace_period_ends(node: Node) -> None:
    running, client = node
    call = client.kv.Pipeline()
    await call.write(kv_pb2.PipelineRequest(commands=[kv_pb2.Command(args=[b"PING"])]))
    await call.read()
    await running.api.stop()
    # A stream that the end of the grace period cuts off is CANCELLED.
    failure = await failure_of(call.read())
    assert failure.code.name == "ABORTED"
    await until(lambda: not running.replica.this_node.sessions)


async def test_grpc_stream_closed_while_sending_first_response_reports_aborted() -> None:
    async with (
        serving(grpc_max_message_bytes=20_000_000) as (running, _),
        running.channel(max_receive_message_length=20_000_000) as channel,
    ):
        call = Client(channel).kv.Pipeline()
        # A large response takes several event loop iterations to send.
        # Two different commands leave the fast path, which does not set last_command.
        commands = [kv_pb2.Command(args=[b"DBSIZE"]), kv_pb2.Command(args=[b"ECHO", bytes(16_000_000)])]
        await call.write(kv_pb2.PipelineRequest(commands=commands))
        sessions = running.replica.this_node.sessions
        await until(lambda: any(session.last_command == "echo" for session in sessions.values()))
        for session in list(sessions.values()):
            session.close()

        async def read_to_the_end() -> None:
            while await call.read() is not grpc.aio.EOF:
                pass

        # Whether the response arrives before the error depends on timing.
        failure = await failure_of(asyncio.wait_for(read_to_the_end(), 60))
        assert failure.code.name == "ABORTED"
        await until(lambda: not sessions)


async def test_number_of_grpc_connections_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "grpc_connections_max", lambda: 2)
    node = LocalNode()
    await node.api.start()
    callers = []
    for _ in range(3):
        callers.append(await asyncio.open_connection("127.0.0.1", node.api.address.port))
        greeting = await asyncio.wait_for(callers[-1][0].read(1), 10)
        assert bool(greeting) == (len(callers) < 3)
    for _, writer in callers:
        writer.close()
    await node.api.stop()
