"""CompareAndSwap: a string is replaced or removed only if it is the one that the caller expects."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio
from google.protobuf.duration_pb2 import Duration

from redan.kv.v1 import kv_pb2
from tests.kvservice.grpc.local_node import Client, LocalNode, failure_of, serving

Node = tuple[LocalNode, Client]


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    async with serving() as running:
        yield running


async def swap(client: Client, **fields: object) -> tuple[bool, bytes | None]:
    """Return whether the key `k` was as expected, and the string that is there instead."""
    response = await client.kv.CompareAndSwap(kv_pb2.CompareAndSwapRequest(key=b"k", **fields))  # type: ignore[arg-type]
    return response.swapped, response.current if response.HasField("current") else None


async def test_grpc_compare_and_swap_replaces_value_only_if_it_matches(node: Node) -> None:
    _, client = node
    assert await swap(client, expected=b"one", value=b"two") == (False, None)
    assert await swap(client, value=b"one") == (True, None), "without `expected` the key must not exist"
    assert await swap(client, value=b"other") == (False, b"one")
    assert await swap(client, expected=b"one", value=b"2") == (True, None)
    assert await swap(client, expected=b"one", value=b"3") == (False, b"2")
    assert (await client.execute(b"GET", b"k")).bulk == b"2"


async def test_grpc_compare_and_swap_without_new_value_deletes_key(node: Node) -> None:
    _, client = node
    await swap(client, value=b"")
    assert await swap(client, expected=b"other") == (False, b"")
    assert await swap(client, expected=b"") == (True, None)
    assert (await client.execute(b"EXISTS", b"k")).integer == 0


async def test_grpc_compare_and_swap_never_matches_key_of_another_type(node: Node) -> None:
    _, client = node
    await client.execute(b"RPUSH", b"k", b"x")
    assert await swap(client, value=b"new") == (False, None)
    assert await swap(client, expected=b"x", value=b"new") == (False, None)
    assert (await client.execute(b"LLEN", b"k")).integer == 1


async def test_grpc_compare_and_swap_sets_keeps_or_clears_ttl_as_requested(node: Node) -> None:
    _, client = node
    await swap(client, value=b"1", ttl=Duration(seconds=100))
    assert 0 < (await client.execute(b"PTTL", b"k")).integer <= 100_000
    await swap(client, expected=b"1", value=b"2", keep_ttl=True)
    assert 0 < (await client.execute(b"PTTL", b"k")).integer <= 100_000
    await swap(client, expected=b"2", value=b"3")
    assert (await client.execute(b"PTTL", b"k")).integer == -1


async def test_grpc_compare_and_swap_retried_with_same_idempotency_key_returns_original_result(node: Node) -> None:
    _, client = node
    assert await swap(client, value=b"1", request_id="a") == (True, None)
    assert await swap(client, value=b"2", request_id="b") == (False, b"1")
    await client.execute(b"SET", b"k", b"later")
    assert await swap(client, value=b"1", request_id="a") == (True, None)
    assert await swap(client, value=b"2", request_id="b") == (False, b"1")
    assert (await client.execute(b"GET", b"k")).bulk == b"later"


@pytest.mark.parametrize(
    ("request_", "field"),
    [
        (kv_pb2.CompareAndSwapRequest(), "key"),
        (kv_pb2.CompareAndSwapRequest(key=b"k" * 70_000), "key"),
        (kv_pb2.CompareAndSwapRequest(key=b"k", expected=b"1", ttl=Duration(seconds=1)), "expiry"),
        (kv_pb2.CompareAndSwapRequest(key=b"k", value=b"1", ttl=Duration()), "ttl"),
        (kv_pb2.CompareAndSwapRequest(key=b"k", value=b"1", database=99), "database"),
    ],
)
async def test_grpc_compare_and_swap_error_names_invalid_field(
    node: Node, request_: kv_pb2.CompareAndSwapRequest, field: str
) -> None:
    running, client = node
    before = running.machine.index
    assert list((await failure_of(client.kv.CompareAndSwap(request_))).fields) == [field]
    assert running.machine.index == before
