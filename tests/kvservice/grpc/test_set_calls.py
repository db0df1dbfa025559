"""The calls of KVService about sets, over real gRPC."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from redan.kv.v1 import kv_pb2
from tests.kvservice.grpc.local_node import Client, failure_of, serving


@pytest_asyncio.fixture
async def client() -> AsyncIterator[Client]:
    async with serving() as (_node, running):
        yield running


async def add(client: Client, key: bytes, *members: bytes) -> int:
    return (await client.kv.SetAdd(kv_pb2.SetAddRequest(key=key, members=members))).added


async def members_of(client: Client, key: bytes) -> set[bytes]:
    return {*(await client.kv.SetMembers(kv_pb2.SetMembersRequest(key=key))).members}


async def test_members_of_a_set_can_be_added_checked_and_removed_over_grpc(client: Client) -> None:
    assert await add(client, b"s", b"a", b"a", b"", b"\xff") == 3
    assert await add(client, b"s", b"a", b"b") == 1
    asked = kv_pb2.SetContainsRequest(key=b"s", members=[b"a", b"none", b""])
    assert [*(await client.kv.SetContains(asked)).contained] == [True, False, True]
    removed = await client.kv.SetRemove(kv_pb2.SetRemoveRequest(key=b"s", members=[b"a", b"none"]))
    assert removed.removed == 1
    assert await members_of(client, b"s") == {b"", b"\xff", b"b"}
    assert await members_of(client, b"none") == set()


async def test_grpc_pop_from_a_set_is_applied_once_per_idempotency_key(client: Client) -> None:
    await add(client, b"s", *(b"%d" % number for number in range(10)))
    request = kv_pb2.SetPopRequest(key=b"s", count=3, request_id="one")
    first, again = [{*(await client.kv.SetPop(request)).members} for _ in range(2)]
    assert first == again
    assert len(first) == 3
    assert len(await members_of(client, b"s") | first) == 10
    assert len((await client.kv.SetPop(kv_pb2.SetPopRequest(key=b"s"))).members) == 1
    assert not (await client.kv.SetPop(kv_pb2.SetPopRequest(key=b"none"))).members


@pytest.mark.parametrize(
    ("operation", "expected"),
    [
        (kv_pb2.SET_OPERATION_UNSPECIFIED, {b"1", b"2", b"3"}),
        (kv_pb2.SET_OPERATION_INTERSECTION, {b"2"}),
        (kv_pb2.SET_OPERATION_DIFFERENCE, {b"1"}),
    ],
)
async def test_grpc_returns_or_stores_union_intersection_and_difference_of_sets(
    client: Client, operation: kv_pb2.SetOperation, expected: set[bytes]
) -> None:
    await add(client, b"a", b"1", b"2")
    await add(client, b"b", b"2", b"3")
    request = kv_pb2.SetCombineRequest(keys=[b"a", b"b"], operation=operation)
    combined = await client.kv.SetCombine(request)
    assert ({*combined.members}, combined.count) == (expected, len(expected))
    request.destination = b"to"
    stored = await client.kv.SetCombine(request)
    assert (stored.count, [*stored.members]) == (len(expected), [])
    assert await members_of(client, b"to") == expected


async def test_grpc_scan_of_a_set_returns_all_members_in_pages(client: Client) -> None:
    members = {b"member:%d" % number for number in range(2_000)}
    await add(client, b"s", *members)
    found: set[bytes] = set()
    request = kv_pb2.SetScanRequest(key=b"s", page_size=100)
    while True:
        page = await client.kv.SetScan(request)
        assert len(page.members) <= 200
        found.update(page.members)
        request.page_token = page.next_page_token
        if not request.page_token:
            break
    assert found == members


async def test_errors_of_grpc_calls_on_sets_name_the_invalid_field(client: Client) -> None:
    assert "members" in (await failure_of(add(client, b"s"))).fields
    assert "keys" in (await failure_of(client.kv.SetCombine(kv_pb2.SetCombineRequest()))).fields
    assert "key" in (await failure_of(client.kv.SetPop(kv_pb2.SetPopRequest()))).fields
    wrong = kv_pb2.SetCombineRequest(keys=[b"a"], operation=9)  # type: ignore[arg-type]
    assert "operation" in (await failure_of(client.kv.SetCombine(wrong))).fields
