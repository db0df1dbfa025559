"""The calls of KVService about lists, over real gRPC."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio
from google.protobuf.duration_pb2 import Duration

from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from redan.kv.v1 import kv_pb2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.local_node import Client, LocalNode, failure_of, serving

LONG = Duration(seconds=600)
HEAD, TAIL = kv_pb2.LIST_END_HEAD, kv_pb2.LIST_END_TAIL


@pytest_asyncio.fixture
async def running() -> AsyncIterator[tuple[LocalNode, Client]]:
    async with serving() as both:
        yield both


@pytest.fixture
def node(running: tuple[LocalNode, Client]) -> LocalNode:
    return running[0]


@pytest.fixture
def client(running: tuple[LocalNode, Client]) -> Client:
    return running[1]


async def waits(node: LocalNode, count: int) -> None:
    """Wait until so many callers wait for a key."""
    await until(lambda: len(node.machine.tables.of(BlockedClientTable)) == count)


async def push(client: Client, key: bytes, *values: bytes, **more: object) -> int:
    request = kv_pb2.ListPushRequest(key=key, values=values, **more)  # type: ignore[arg-type]
    return (await client.kv.ListPush(request)).length


async def content(client: Client, key: bytes, **more: int) -> list[bytes]:
    return [*(await client.kv.ListRange(kv_pb2.ListRangeRequest(key=key, **more))).values]


async def test_grpc_list_pushes_to_tail_and_pops_from_head_by_default(client: Client) -> None:
    assert await push(client, b"l", b"1", b"2") == 2
    assert await push(client, b"l", b"3", b"\x00") == 4
    popped = await client.kv.ListPop(kv_pb2.ListPopRequest(keys=[b"none", b"l"]))
    assert (popped.key, [*popped.values]) == (b"l", [b"1"])
    popped = await client.kv.ListPop(kv_pb2.ListPopRequest(keys=[b"l"], end=TAIL, count=2))
    assert [*popped.values] == [b"\x00", b"3"]
    assert await push(client, b"l", b"a", b"b", end=HEAD) == 3
    assert await content(client, b"l") == [b"b", b"a", b"2"]


async def test_grpc_list_pop_and_move_return_no_value_for_missing_key(client: Client) -> None:
    popped = await client.kv.ListPop(kv_pb2.ListPopRequest(keys=[b"none"]))
    assert not popped.HasField("key")
    assert not popped.values
    moved = await client.kv.ListMove(kv_pb2.ListMoveRequest(source=b"none", destination=b"to"))
    assert not moved.HasField("value")


async def test_grpc_list_push_if_present_does_not_create_list(client: Client) -> None:
    assert await push(client, b"l", b"1", if_present=True) == 0
    await push(client, b"l", b"1")
    assert await push(client, b"l", b"2", if_present=True) == 2
    assert await push(client, b"l", b"0", if_present=True, end=HEAD) == 3
    assert await content(client, b"l") == [b"0", b"1", b"2"]


@pytest.mark.parametrize(
    ("ends", "left", "there"),
    [
        ({}, [b"2", b"3"], [b"x", b"1"]),
        ({"source_end": TAIL}, [b"1", b"2"], [b"x", b"3"]),
        ({"destination_end": HEAD}, [b"2", b"3"], [b"1", b"x"]),
    ],
)
async def test_grpc_list_move_moves_value_between_requested_ends(
    client: Client, ends: dict[str, int], left: list[bytes], there: list[bytes]
) -> None:
    await push(client, b"from", b"1", b"2", b"3")
    await push(client, b"to", b"x")
    request = kv_pb2.ListMoveRequest(source=b"from", destination=b"to", **ends)  # type: ignore[arg-type]
    assert (await client.kv.ListMove(request)).value in there
    assert (await content(client, b"from"), await content(client, b"to")) == (left, there)


async def test_grpc_list_range_and_trim_stop_at_end_of_list_by_default(client: Client) -> None:
    await push(client, b"l", *(b"%d" % number for number in range(6)))
    assert await content(client, b"l", start=4) == [b"4", b"5"]
    assert await content(client, b"l", start=0, stop=0) == [b"0"]
    assert await content(client, b"l", start=-3, stop=-2) == [b"3", b"4"]
    await client.kv.ListTrim(kv_pb2.ListTrimRequest(key=b"l", start=1))
    await client.kv.ListTrim(kv_pb2.ListTrimRequest(key=b"l", start=0, stop=2))
    assert await content(client, b"l") == [b"1", b"2", b"3"]
    assert (await client.kv.ListLength(kv_pb2.ListLengthRequest(key=b"l"))).length == 3


async def test_grpc_list_pop_is_applied_once_per_idempotency_key(client: Client) -> None:
    await push(client, b"l", b"1", b"2", b"3")
    request = kv_pb2.ListPopRequest(keys=[b"l"], request_id="one")
    assert [[*(await client.kv.ListPop(request)).values] for _ in range(2)] == [[b"1"], [b"1"]]
    assert await content(client, b"l") == [b"2", b"3"]


async def test_grpc_blocking_list_pop_and_move_wait_for_push(node: LocalNode, client: Client) -> None:
    waiting = asyncio.ensure_future(client.kv.ListPop(kv_pb2.ListPopRequest(keys=[b"a", b"b"], wait=LONG)))
    await waits(node, 1)
    await push(client, b"b", b"1", b"2")
    popped = await waiting
    assert (popped.key, [*popped.values]) == (b"b", [b"1"])
    moving = asyncio.ensure_future(client.kv.ListMove(kv_pb2.ListMoveRequest(source=b"a", destination=b"b", wait=LONG)))
    await waits(node, 1)
    await push(client, b"a", b"3")
    assert (await moving).value == b"3"
    assert await content(client, b"b") == [b"2", b"3"]


async def test_waiting_grpc_list_pop_is_counted_in_info_blocked_clients(node: LocalNode, client: Client) -> None:
    waiting = asyncio.ensure_future(client.kv.ListPop(kv_pb2.ListPopRequest(keys=[b"l"], wait=LONG)))
    await waits(node, 1)
    assert b"blocked_clients:1\r" in (await client.execute(b"INFO", b"clients")).verbatim.text
    await push(client, b"l", b"1")
    await waiting
    assert b"blocked_clients:0\r" in (await client.execute(b"INFO", b"clients")).verbatim.text
    assert not node.replica.this_node.calls


async def test_grpc_blocking_list_pop_returns_no_value_on_timeout(node: LocalNode, client: Client) -> None:
    node.start_clock()
    short = Duration(nanos=20_000_000)
    popped = await client.kv.ListPop(kv_pb2.ListPopRequest(keys=[b"none"], wait=short))
    assert not popped.HasField("key")


async def test_cancelled_grpc_blocking_pop_does_not_consume_later_push(node: LocalNode, client: Client) -> None:
    call = client.kv.ListPop(kv_pb2.ListPopRequest(keys=[b"l"], wait=LONG))
    await waits(node, 1)
    call.cancel()
    await waits(node, 0)
    await push(client, b"l", b"1")
    assert await content(client, b"l") == [b"1"]


async def test_grpc_list_calls_name_the_invalid_field(client: Client) -> None:
    assert "values" in (await failure_of(push(client, b"l"))).fields
    assert "keys" in (await failure_of(client.kv.ListPop(kv_pb2.ListPopRequest()))).fields
    assert "end" in (await failure_of(push(client, b"l", b"1", end=9))).fields
