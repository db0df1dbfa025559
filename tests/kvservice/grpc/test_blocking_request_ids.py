"""A blocking call with a request id consumes at most one element, however often it is retried."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator

import pytest_asyncio
from google.protobuf.duration_pb2 import Duration

from kvservice.state_machine.machine import Machine
from redan.kv.v1 import kv_pb2
from tests.kvservice.grpc.local_node import Client, LocalNode, failure_of, serving
from tests.kvservice.grpc.test_list_calls import LONG, content, push, waits
from tests.kvservice.grpc.test_users import add, basic

Node = tuple[LocalNode, Client]
POP = kv_pb2.ListPopRequest(keys=[b"l"], wait=LONG, request_id="one")


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    async with serving() as running:
        yield running


async def test_retried_blocking_pop_that_did_not_wait_returns_original_value(node: Node) -> None:
    _, client = node
    await push(client, b"l", b"1", b"2")
    assert [(await client.kv.ListPop(POP)).values for _ in range(2)] == [[b"1"], [b"1"]]
    assert await content(client, b"l") == [b"2"]
    other = kv_pb2.ListPopRequest(keys=[b"m"], wait=LONG, request_id="one")
    assert (await failure_of(client.kv.ListPop(other))).reason == "REQUEST_ID_REUSED"


async def test_blocked_pops_with_same_idempotency_key_get_same_value_after_snapshot_restore(node: Node) -> None:
    running, client = node
    calls = []
    for count, request in enumerate((POP, kv_pb2.ListPopRequest(keys=[b"l"], wait=LONG, request_id="two"), POP), 1):
        calls.append(asyncio.ensure_future(client.kv.ListPop(request)))
        await waits(running, count)
    machine = running.machine
    walk, fresh = machine.begin_walk(), Machine(machine.table, 16, random.Random)
    loader = fresh.loader()
    while (chunk := walk.next_slice(1000)) is not None:
        loader.load(chunk)
    machine.snapshot = None
    machine.tables.take(fresh.tables)
    await push(client, b"l", b"1")
    await waits(running, 1)
    await push(client, b"l", b"2", b"3")
    assert [(await call).values for call in calls] == [[b"1"], [b"2"], [b"1"]]
    assert (await client.kv.ListPop(POP)).values == [b"1"]
    assert await content(client, b"l") == [b"3"]


async def test_cancelled_blocking_pop_can_be_retried_with_same_idempotency_key(node: Node) -> None:
    running, client = node
    call = client.kv.ListPop(POP)
    await waits(running, 1)
    call.cancel()
    await waits(running, 0)
    again = asyncio.ensure_future(client.kv.ListPop(POP))
    await waits(running, 1)
    await push(client, b"l", b"1")
    assert (await again).values == [b"1"]


async def test_retry_of_timed_out_blocking_pop_consumes_nothing(node: Node) -> None:
    running, client = node
    running.start_clock()
    request = kv_pb2.ListPopRequest(keys=[b"l"], wait=Duration(nanos=20_000_000), request_id="one")
    assert not (await client.kv.ListPop(request)).values
    await push(client, b"l", b"1")
    assert not (await client.kv.ListPop(request)).values
    assert await content(client, b"l") == [b"1"]


async def test_blocking_move_zpop_and_xreadgroup_are_applied_once_per_idempotency_key(node: Node) -> None:
    running, client = node
    await client.execute(b"XGROUP", b"CREATE", b"s", b"g", b"$", b"MKSTREAM")
    move = kv_pb2.ListMoveRequest(source=b"l", destination=b"m", wait=LONG, request_id="move")
    pop = kv_pb2.SortedSetPopRequest(keys=[b"z"], wait=LONG, request_id="pop")
    read = kv_pb2.ExecuteRequest(args=b"XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS s >".split(), request_id="read")
    for call, request, fill in (
        (client.kv.ListMove, move, b"RPUSH l %d"),
        (client.kv.SortedSetPop, pop, b"ZADD z 1 %d"),
        (client.kv.Execute, read, b"XADD s * f %d"),
    ):
        waiting = asyncio.ensure_future(call(request))
        await waits(running, 1)
        for number in (2, 1):
            await client.execute(*(fill % number).split())
        first, again = await waiting, await call(request)
        first.ClearField("header")
        again.ClearField("header")
        assert first == again
        assert first.ByteSize() > 0


async def test_retried_blocking_pop_returns_original_error(node: Node) -> None:
    _, client = node
    await client.execute(b"SET", b"l", b"text")
    first = await failure_of(client.kv.ListPop(POP))
    await client.execute(b"DEL", b"l")
    assert (await failure_of(client.kv.ListPop(POP))).reason == first.reason == "WRONG_TYPE"


async def test_blocking_pop_requires_key_permission_and_fails_when_it_is_revoked(node: Node) -> None:
    running, client = node
    await push(client, b"l", b"1")
    await add(running, b"ann", b"on", b">pw", b"~ann:*", b"+@all")
    assert (await failure_of(client.kv.ListPop(POP, metadata=basic("ann")))).reason == "PERMISSION_DENIED"
    own = kv_pb2.ListPopRequest(keys=[b"ann:l"], wait=LONG, request_id="own")
    waiting = asyncio.ensure_future(failure_of(client.kv.ListPop(own, metadata=basic("ann"))))
    await waits(running, 1)
    await add(running, b"ann", b"on", b">pw", b"~bob:*", b"+@all")
    assert (await waiting).reason == "PERMISSION_DENIED"
    assert await content(client, b"l") == [b"1"]
