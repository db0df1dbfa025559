"""ACL users over gRPC: authentication, and that no call runs without the required permissions."""

from __future__ import annotations

import asyncio
from base64 import b64encode
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import AsyncMock

import grpc
import pytest
import pytest_asyncio
from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message

from kvservice.commands.internal.key_ranges import AT_ONCE_KEYS
from kvservice.commands.internal.users import USER
from kvservice.grpc import request_memory
from kvservice.node import memory_budget
from kvservice.node.acl.rules import User
from kvservice.node.commands.registry import TABLE
from redan.kv.v1 import kv_pb2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.every_call import METHODS, RIGHT
from tests.kvservice.grpc.local_node import WAIT_SECONDS, Client, Failure, LocalNode, serving

Node = tuple[LocalNode, Client]
PING = kv_pb2.ExecuteRequest(args=[b"PING"])


@pytest_asyncio.fixture(params=[True, False], ids=["compiled", "grpc.aio"])
async def node(request: pytest.FixtureRequest) -> AsyncIterator[Node]:
    async with serving(grpc_front=request.param) as running:
        yield running


async def add(running: LocalNode, name: bytes, *rules: bytes) -> None:
    """Have a user with some rules."""
    user = User(TABLE)
    user.follow(rules)
    told: list[Any] = []
    running.replica.client.ask(
        0, [[USER, name, running.replica.this_node.permissions.rules_of(name), user.text()]], told.extend
    )
    await until(lambda: told == [1])


def basic(name: str, password: str = "pw") -> tuple[tuple[str, str], ...]:
    return (("authorization", "Basic " + b64encode(f"{name}:{password}".encode()).decode()),)


async def told(client: Client, name: str, request: Message, metadata: Any = None) -> str:
    """Return OK, or the reason why a call fails."""
    path = f"/{METHODS[name].containing_service.full_name}/{name}"
    # Sent with the headers, as by a stub: grpc.aio reports a later write into a refused call as INTERNAL.
    call = client.channel.unary_stream(path)(request.SerializeToString(), metadata=metadata, timeout=10)
    try:
        await call.read()
        if await call.code() is not None:
            return "OK"
    except grpc.aio.AioRpcError as error:
        return Failure(error).reason or error.code().name
    return "OK"


async def test_grpc_calls_are_denied_for_user_without_command_permissions(node: Node) -> None:
    running, client = node
    await add(running, b"nobody", b"on", b">pw", b"~*", b"&*")
    allowed = [
        name for name in METHODS if await told(client, name, RIGHT[name], basic("nobody")) != "PERMISSION_DENIED"
    ]
    # The replies of a batch have the errors of its commands, and this transaction does nothing.
    assert allowed == ["Pipeline", "Txn"]


async def test_grpc_calls_that_never_send_their_request_do_not_delay_other_users(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(request_memory, "TURN_SECONDS", 3600)
    monkeypatch.setattr(memory_budget, "UNSEEN_BYTES", 1 << 60)
    async with serving(grpc_front=False) as (running, client):
        await add(running, b"nobody", b"on", b">pw")
        get = client.channel.stream_unary("/redan.kv.v1.KVService/Get")
        silent = [get(metadata=basic("nobody")) for _ in range(10)]
        await until(lambda: len(running.api.gate.requests._arriving) >= 2)
        assert await told(client, "Execute", PING) == "OK"
        for call in silent:
            call.cancel()


async def test_acl_key_patterns_apply_to_grpc_ranges_watches_and_transactions(node: Node) -> None:
    running, client = node
    await add(running, b"ann", b"on", b">pw", b"~ann:*", b"+@all")
    key, prefix = kv_pb2.GetRequest(key=b"ann:1"), kv_pb2.RangeRequest(prefix=b"ann:")
    assert await told(client, "Get", key, basic("ann")) == "OK"
    assert await told(client, "Range", prefix, basic("ann")) == "OK"
    wider = kv_pb2.RangeRequest(range=kv_pb2.KeyRange(first=b"ann:", end=b"ann;a"))
    for name, request in (
        ("Get", kv_pb2.GetRequest(key=b"bob:1")),
        ("Range", kv_pb2.RangeRequest()),
        ("Range", kv_pb2.RangeRequest(prefix=b"ann")),
        ("Range", wider),
        ("DeleteRange", kv_pb2.DeleteRangeRequest(prefix=b"b")),
        ("Watch", kv_pb2.WatchRequest(prefix=b"a")),
        ("Txn", kv_pb2.TxnRequest(success=[kv_pb2.Command(args=[b"DEL", b"bob:1"])])),
        ("Txn", kv_pb2.TxnRequest(compare=[kv_pb2.Compare(key=b"bob:1", value=b"guess")])),
        ("Set", kv_pb2.SetRequest(key=b"bob:1", value=b"v", request_id="once")),
        ("CompareAndSwap", kv_pb2.CompareAndSwapRequest(key=b"bob:1", value=b"v")),
    ):
        assert (name, await told(client, name, request, basic("ann"))) == (name, "PERMISSION_DENIED")


async def test_grpc_delete_range_needs_write_permission_but_not_read_permission(node: Node) -> None:
    running, client = node
    database = running.machine.databases[0]
    for number in range(AT_ONCE_KEYS + 1):
        database.set(b"a%d" % number, 1)
    await add(running, b"ann", b"on", b">pw", b"%W~a*", b"+del")
    await add(running, b"bob", b"on", b">pw", b"~b*", b"+@all")
    request = kv_pb2.DeleteRangeRequest(prefix=b"a")
    assert await told(client, "DeleteRange", request, basic("bob")) == "PERMISSION_DENIED"
    assert database.order is None
    assert await told(client, "DeleteRange", request, basic("ann")) == "OK"
    assert database.key_count == 0


async def test_idle_grpc_watch_ends_when_user_loses_key_permission(node: Node) -> None:
    running, client = node
    await add(running, b"ann", b"on", b">pw", b"~ann:*", b"+get", b"+set")
    request = kv_pb2.WatchRequest(prefix=b"ann:", progress_interval=Duration(seconds=3600))
    watch = client.kv.Watch(request, metadata=basic("ann"))
    assert not (await watch.read()).changes
    await client.kv.Set(kv_pb2.SetRequest(key=b"ann:1", value=b"v"), metadata=basic("ann"))
    assert [change.key for change in (await watch.read()).changes] == [b"ann:1"]
    await add(running, b"ann", b"on", b">pw", b"~bob:*", b"+get", b"+set")
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await asyncio.wait_for(watch.read(), WAIT_SECONDS)
    assert Failure(refused.value).reason == "PERMISSION_DENIED"


async def test_grpc_user_is_authenticated_by_authorization_metadata(node: Node) -> None:
    running, client = node
    assert await told(client, "Execute", PING) == "OK"
    await add(running, b"ann", b"on", b">pw", b"~*", b"+@all")
    assert await told(client, "Execute", PING, basic("ann")) == "OK"
    who = kv_pb2.ExecuteRequest(args=[b"ACL", b"WHOAMI"])
    response = await client.kv.Execute(who, metadata=basic("ann"))
    assert response.value.bulk == b"ann"
    for metadata in (basic("ann", "other"), basic("bob"), basic(""), (("authorization", "Basic nonsense"),)):
        assert await told(client, "Execute", PING, metadata) == "WRONG_PASSWORD"
    await add(running, b"default", b"off")
    get = kv_pb2.GetRequest(key=b"k")
    assert await told(client, "Get", get) == "AUTHENTICATION_REQUIRED"
    assert await told(client, "Get", get, basic("ann")) == "OK"
    await add(running, b"ann", b"off", b">pw")
    assert await told(client, "Get", get, basic("ann")) == "WRONG_PASSWORD"


async def test_wrong_grpc_passwords_are_counted_once_and_increasingly_delayed(node: Node, monkeypatch) -> None:
    running, client = node
    monkeypatch.setattr("kvservice.grpc.calls.sleep", sleep := AsyncMock())
    for _ in range(5):
        assert await told(client, "Get", kv_pb2.GetRequest(key=b"k"), basic("nobody")) == "WRONG_PASSWORD"
    assert [call.args for call in sleep.await_args_list] == [(0.1,), (0.2,)]
    assert running.replica.this_node.permissions.log.counts == {"auth": 5}
