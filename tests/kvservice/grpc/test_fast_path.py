"""The gRPC fast path runs Gets and Sets in batches, with the same replies, errors and metrics as the servicer."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest
import pytest_asyncio

from kvservice.grpc.call_batches import CallBatch
from kvservice.grpc.session import ApiSession
from kvservice.protocol.reply_size import HEAD_BYTES
from kvservice.protocol.table import Args
from kvservice.settings.redis_names import change_redis_settings
from redan.kv.v1 import kv_pb2
from replication.http2.libraries import HAS_HTTP2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.local_node import Client, Failure, LocalNode, failure_of, serving, unary_bytes

pytestmark = pytest.mark.skipif(not HAS_HTTP2, reason="without the compiled front every call has its servicer")

Node = tuple[LocalNode, Client]
GET, SET = "redan.kv.v1.KVService/Get", "redan.kv.v1.KVService/Set"


class Groups:
    """Records the size of each fast-path batch that starts."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.sizes: list[int] = []
        run = CallBatch.run_commands

        def counted(batch: CallBatch, commands: list[Args]) -> None:
            self.sizes.append(len(commands))
            run(batch, commands)

        monkeypatch.setattr(CallBatch, "run_commands", counted)


@pytest.fixture
def groups(monkeypatch: pytest.MonkeyPatch) -> Groups:
    return Groups(monkeypatch)


@pytest_asyncio.fixture
async def node(groups: Groups) -> AsyncIterator[Node]:
    async with serving() as (running, client):
        await become_known(client)
        yield running, client


async def become_known(client: Client, **options: Any) -> None:
    """Make a first call, which authorizes the connection so that later calls can take the fast path."""
    await client.kv.Get(kv_pb2.GetRequest(key=b"nothing"), **options)


def set_request(key: bytes = b"k", value: bytes = b"v") -> kv_pb2.SetRequest:
    return kv_pb2.SetRequest(key=key, value=value)


async def test_concurrent_grpc_gets_and_sets_are_batched(node: Node, groups: Groups) -> None:
    _, client = node
    numbers = range(200)
    answers = await asyncio.gather(*(client.kv.Set(set_request(b"k%d" % at, b"%d" % at)) for at in numbers))
    assert all(answer.applied and answer.header.node == "n1" for answer in answers)
    found = await asyncio.gather(*(client.kv.Get(kv_pb2.GetRequest(key=b"k%d" % at)) for at in numbers))
    assert [answer.value for answer in found] == [b"%d" % at for at in numbers]
    assert sum(groups.sizes) == 400
    assert max(groups.sizes) > 1


async def test_grpc_set_calls_with_idempotency_keys_are_batched_and_applied_once(node: Node, groups: Groups) -> None:
    _, client = node
    requests = [kv_pb2.SetRequest(key=b"k%d" % at, value=b"first", request_id=f"id{at}") for at in range(100)]
    await asyncio.gather(*map(client.kv.Set, requests))
    assert (sum(groups.sizes), max(groups.sizes) > 1) == (100, True)
    await client.kv.Set(set_request(b"k0", b"later"))
    reused = kv_pb2.SetRequest(key=b"k0", value=b"other", request_id="id1")
    again, refused = await asyncio.gather(*map(client.kv.Set, (requests[0], reused)), return_exceptions=True)
    assert (again.applied, Failure(refused).info.reason) == (True, "REQUEST_ID_REUSED")
    assert (await client.kv.Get(kv_pb2.GetRequest(key=b"k0"))).value == b"later"


@pytest.mark.parametrize("size", [0, 1, 127, 128, 16_000, 16_384, 20_000, 70_000])
async def test_compiled_grpc_server_stores_and_returns_values_of_various_sizes(node: Node, size: int) -> None:
    _, client = node
    await client.kv.Set(set_request(value=bytes(size)))
    answer = await client.kv.Get(kv_pb2.GetRequest(key=b"k"))
    assert answer.HasField("value")
    assert answer.value == bytes(size)


REQUESTS = {
    "get": ("Get", kv_pb2.GetRequest(key=b"text")),
    "get-of-a-number": ("Get", kv_pb2.GetRequest(key=b"number")),
    "get-of-nothing": ("Get", kv_pb2.GetRequest(key=b"nothing")),
    "get-of-a-list": ("Get", kv_pb2.GetRequest(key=b"list")),
    "get-of-the-empty-key": ("Get", b""),
    "get-of-a-long-key": ("Get", kv_pb2.GetRequest(key=bytes(101))),
    "get-elsewhere": ("Get", kv_pb2.GetRequest(database=1, key=b"text")),
    "get-in-no-database": ("Get", kv_pb2.GetRequest(database=99, key=b"text")),
    "stale-get": ("Get", kv_pb2.GetRequest(key=b"text", read_mode=kv_pb2.READ_MODE_STALE)),
    "get-in-no-mode": ("Get", kv_pb2.GetRequest(key=b"text", read_mode=9)),  # type: ignore[arg-type]
    "get-with-a-field-too-many": ("Get", b"\x12\x04text\x1a\x00"),
    "get-with-two-keys": ("Get", b"\x12\x04text\x12\x04list"),
    "get-cut-short": ("Get", b"\x12\x09text"),
    "get-of-noise": ("Get", b"\xff\xff\xff\xff"),
    "set": ("Set", set_request()),
    "set-of-an-empty-value": ("Set", set_request(value=b"")),
    "set-of-nothing": ("Set", b""),
    "set-of-the-empty-key": ("Set", kv_pb2.SetRequest(value=b"v")),
    "set-over-a-list": ("Set", set_request(b"other-list")),
    "set-of-a-long-key": ("Set", set_request(bytes(101))),
    "set-of-a-long-value": ("Set", set_request(value=bytes(2000))),
    "set-if-absent": ("Set", kv_pb2.SetRequest(key=b"text", condition=kv_pb2.SET_CONDITION_IF_ABSENT)),
    "set-and-get": ("Set", kv_pb2.SetRequest(key=b"number", value=b"7", return_previous=True)),
    "set-for-no-time": ("Set", kv_pb2.SetRequest(key=b"k", ttl={"seconds": 0})),
    "set-with-a-long-id": ("Set", kv_pb2.SetRequest(key=b"k", request_id="x" * 65)),
    "set-with-an-id": ("Set", kv_pb2.SetRequest(key=b"k", value=b"v", request_id="x" * 64)),
    "set-of-an-empty-value-with-an-id": ("Set", kv_pb2.SetRequest(key=b"k", request_id="empty")),
    "set-with-an-id-that-is-no-text": ("Set", b"\x12\x01k\x7a\x01\xff"),
    "set-with-an-id-that-is-cut-short": ("Set", b"\x12\x01k\x7a\x05id"),
    "get-with-an-id": ("Get", b"\x12\x04text\x7a\x02id"),
    "set-cut-short": ("Set", b"\x12\x01k\x1a\x05v"),
}


async def outcome_of(client: Client, method: str, request: Any) -> object:
    """Return the failure, or the response with its index zeroed, because writes change the index."""
    raw = request if isinstance(request, bytes) else request.SerializeToString()
    try:
        answer = getattr(kv_pb2, f"{method}Response").FromString(await unary_bytes(client.channel, method, raw))
    except grpc.aio.AioRpcError as error:
        failure = Failure(error)
        return failure.code, failure.message, str(failure.info), failure.fields, failure.has_retry_delay
    answer.header.index = 0
    return answer


@pytest.mark.parametrize("name", REQUESTS)
async def test_compiled_grpc_server_returns_same_result_as_python_handler(name: str) -> None:
    method, request = REQUESTS[name]
    async with serving(key_bytes_max=100, value_bytes_max=1024) as (running, client), running.channel() as channel:
        for command in (b"SET text hello", b"SET number 7", b"RPUSH list a", b"RPUSH other-list a"):
            await client.execute(*command.split())
        # The first call on a connection always goes through the servicer, not the fast path.
        expected = await outcome_of(Client(channel), method, request)
        await become_known(client)
        assert await outcome_of(client, method, request) == expected


async def test_compiled_grpc_server_rejects_old_password_after_requirepass_changes(groups: Groups) -> None:
    async with serving(requirepass="first") as (running, client):
        first, second = ((("authorization", f"Bearer {word}"),) for word in ("first", "second"))
        await become_known(client, metadata=first)
        await client.kv.Set(set_request(), metadata=first)
        assert groups.sizes == [1]
        for metadata in (None, second, (("authorization", "Basic first"),)):
            failure = await failure_of(client.kv.Set(set_request(), metadata=metadata))
            assert failure.code is grpc.StatusCode.UNAUTHENTICATED
        change_redis_settings(running.config, [("requirepass", "second")])
        assert (await failure_of(client.kv.Set(set_request(), metadata=first))).reason == "WRONG_PASSWORD"
        await client.kv.Get(kv_pb2.GetRequest(key=b"k"), metadata=second)
        await client.kv.Get(kv_pb2.GetRequest(key=b"k"), metadata=second)
        assert groups.sizes == [1, 1]


async def test_protected_mode_rejects_repeated_grpc_calls_from_non_loopback_client(
    node: Node, groups: Groups, monkeypatch: pytest.MonkeyPatch
) -> None:
    running, _ = node
    monkeypatch.setattr("kvservice.security.protected_mode.is_loopback", lambda _address: False)
    async with running.channel() as channel:
        for _ in range(2):
            failure = await failure_of(Client(channel).kv.Get(kv_pb2.GetRequest(key=b"k")))
            assert failure.reason == "PROTECTED_MODE"
    assert groups.sizes == []


async def test_draining_node_rejects_grpc_set_as_unavailable(node: Node, groups: Groups) -> None:
    running, client = node
    running.replica.drain.begin()
    failure = await failure_of(client.kv.Set(set_request()))
    assert (failure.code, failure.outcome) == (grpc.StatusCode.UNAVAILABLE, "not_applied")
    assert groups.sizes == [1]


async def test_compiled_grpc_server_rejects_writes_but_serves_reads_at_maxmemory(node: Node, groups: Groups) -> None:
    running, client = node
    running.replica.room.make_room = lambda _commands, _bytes: False
    change_redis_settings(running.config, [("maxmemory", "1mb")])
    running.replica.this_node.config_changed(frozenset({"maxmemory"}))
    failure = await failure_of(client.kv.Set(set_request()))
    assert (failure.code, failure.outcome) == (grpc.StatusCode.RESOURCE_EXHAUSTED, "not_applied")
    assert not (await client.kv.Get(kv_pb2.GetRequest(key=b"k"))).HasField("value")
    assert groups.sizes == [1, 1]


async def test_expired_deadline_of_one_grpc_set_call_does_not_affect_another(node: Node) -> None:
    running, client = node
    running.log.is_held = True
    patient = asyncio.ensure_future(client.kv.Set(set_request(), timeout=60))
    # Only the server knows this deadline, so it cannot pass before the call has arrived.
    failure = await failure_of(client.kv.Set(set_request(), metadata=(("grpc-timeout", "50m"),)))
    assert failure.code is grpc.StatusCode.DEADLINE_EXCEEDED
    stats = running.api.gate.methods[SET]
    running.log.release()
    assert (await patient).applied
    await until(lambda: stats.running == 0)
    assert stats.by_code == {"OK": 1, "CANCELLED": 1}


async def test_grpc_server_enforces_grpc_timeout_header(node: Node) -> None:
    running, client = node
    running.log.is_held = True
    # The client sends a 50 ms timeout but does not enforce it, so the error must come from the server.
    call = client.channel.unary_unary("/" + SET)(
        set_request().SerializeToString(), metadata=(("grpc-timeout", "50m"),), timeout=None
    )
    assert (await failure_of(call)).code is grpc.StatusCode.DEADLINE_EXCEEDED


async def test_unfinished_grpc_set_call_is_reported_as_possibly_applied_when_server_stops(node: Node) -> None:
    running, client = node
    running.log.is_held = True
    waiting = asyncio.ensure_future(failure_of(client.kv.Set(set_request())))
    await until(lambda: running.api.gate.methods[SET].running == 1)
    await running.api.stop()
    failure = await waiting
    assert (failure.code, failure.reason, failure.outcome) == (grpc.StatusCode.ABORTED, "SESSION_ENDED", "unknown")


async def test_calls_handled_by_compiled_grpc_server_are_counted_in_statistics(node: Node) -> None:
    running, client = node
    running.log.is_held = True
    gate = running.api.gate
    call = asyncio.ensure_future(client.kv.Set(set_request()))
    await until(lambda: gate.running == 1)
    assert gate.requests.size_bytes == set_request().ByteSize()
    running.log.release()
    await call
    assert (gate.running, gate.requests.size_bytes) == (0, 0)
    assert gate.methods[SET].by_code == {"OK": 1}
    assert sum(gate.methods[SET].buckets) == 1
    assert gate.methods[GET].by_code == {"OK": 1}


async def test_grpc_set_is_rejected_as_overloaded_when_request_buffer_is_full() -> None:
    async with serving(query_buffer_bytes_max=1024 * 1024, value_bytes_max=65_536) as (running, client):
        await become_known(client)
        gate = running.api.gate
        gate.requests.take(1024 * 1024)
        assert (await failure_of(client.kv.Set(set_request(value=bytes(2000))))).reason == "OVERLOADED"
        gate.requests.give_back(1024 * 1024)
        assert (await client.kv.Set(set_request(value=bytes(2000)))).applied


async def test_grpc_get_fails_when_reply_exceeds_max_message_size() -> None:
    async with serving(grpc_max_message_bytes=64 * 1024) as (_, client):
        await become_known(client)
        longest = 64 * 1024 - HEAD_BYTES
        await client.execute(b"SETRANGE", b"k", b"%d" % (longest - 1), b"x")
        assert len((await client.kv.Get(kv_pb2.GetRequest(key=b"k"))).value) == longest
        await client.execute(b"APPEND", b"k", b"x")
        assert (await failure_of(client.kv.Get(kv_pb2.GetRequest(key=b"k")))).reason == "REPLY_TOO_LARGE"


class Ear(ApiSession):
    """A session that has sent MONITOR."""

    heard = b""

    def push(self, encoded: bytes) -> None:
        """Record the MONITOR output."""
        self.heard += encoded


async def test_monitor_shows_client_address_of_grpc_calls(node: Node, groups: Groups) -> None:
    running, client = node
    replica = running.replica
    ear = Ear(
        replica.machine,
        replica.this_node,
        replica.ids,
        replica.timers,
        replica.connections,
        "",
        asyncio.get_running_loop(),
    )
    running.replica.monitors.add(ear)
    await asyncio.gather(*(client.kv.Set(set_request(b"k%d" % at)) for at in range(3)))
    await until(lambda: ear.heard.count(b"\r\n") == 3)
    assert len(re.findall(rb'\[0 127\.0\.0\.1:\d+\] "SET" "k\d" "v"', ear.heard)) == 3
    assert groups.sizes == [1, 1, 1]
