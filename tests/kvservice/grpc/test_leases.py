"""Calls about leases, and Set and CompareAndSwap with one."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest
import pytest_asyncio
from google.protobuf.duration_pb2 import Duration

from kvservice.state_machine.tables.leases import LeaseTable
from redan.kv.v1 import kv_pb2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.local_node import Client, LocalNode, failure_of, serving

Node = tuple[LocalNode, Client]


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    async with serving() as running:
        yield running


async def lease_of(client: Client, seconds: int = 60, **fields: Any) -> int:
    response = await client.kv.LeaseGrant(kv_pb2.LeaseGrantRequest(ttl=Duration(seconds=seconds), **fields))
    assert response.ttl.seconds == seconds
    assert response.header.index > 0
    return int(response.lease_id)


async def set_with(client: Client, lease_id: int, key: bytes, **fields: Any) -> kv_pb2.SetResponse:
    return await client.kv.Set(kv_pb2.SetRequest(key=key, value=b"v", lease_id=lease_id, **fields))


async def test_grpc_lease_can_be_granted_renewed_inspected_and_revoked(node: Node) -> None:
    _, client = node
    lease_id = await lease_of(client)
    assert (await set_with(client, lease_id, b"a")).applied
    assert (await set_with(client, lease_id, b"b", database=3)).applied
    kept = await client.kv.LeaseKeepAlive(kv_pb2.LeaseKeepAliveRequest(lease_id=lease_id))
    assert kept.ttl.seconds == 60
    found = await client.kv.LeaseGet(kv_pb2.LeaseGetRequest(lease_id=lease_id, with_attached=True))
    assert 0 < found.remaining.ToMilliseconds() <= 60_000
    assert found.ttl.seconds == 60
    assert [(place.database, place.key) for place in found.keys] == [(0, b"a"), (3, b"b")]
    assert not (await client.kv.LeaseGet(kv_pb2.LeaseGetRequest(lease_id=lease_id))).keys
    ttl = await client.kv.Ttl(kv_pb2.TtlRequest(key=b"a"))
    assert 0 < ttl.ttl.ToMilliseconds() <= 60_000
    assert (await client.kv.LeaseRevoke(kv_pb2.LeaseRevokeRequest(lease_id=lease_id))).deleted == 2
    assert not (await client.kv.Exists(kv_pb2.ExistsRequest(keys=[b"a"]))).count


async def test_grpc_write_with_revoked_lease_returns_not_found_and_stores_nothing(node: Node) -> None:
    _, client = node
    lease_id = await lease_of(client)
    await client.kv.LeaseRevoke(kv_pb2.LeaseRevokeRequest(lease_id=lease_id))
    swap = kv_pb2.CompareAndSwapRequest(key=b"k", value=b"v", lease_id=lease_id)
    for call in (
        set_with(client, lease_id, b"k"),
        client.kv.CompareAndSwap(swap),
        client.kv.LeaseKeepAlive(kv_pb2.LeaseKeepAliveRequest(lease_id=lease_id)),
        client.kv.LeaseRevoke(kv_pb2.LeaseRevokeRequest(lease_id=lease_id)),
        client.kv.LeaseGet(kv_pb2.LeaseGetRequest(lease_id=lease_id)),
    ):
        failure = await failure_of(call)
        assert (failure.code, failure.reason) == (grpc.StatusCode.NOT_FOUND, "LEASE_NOT_FOUND")
        assert failure.outcome == "rejected"
    assert not (await client.kv.Exists(kv_pb2.ExistsRequest(keys=[b"k"]))).count


async def test_expired_lease_deletes_its_attached_keys(node: Node) -> None:
    running, client = node
    await set_with(client, await lease_of(client, seconds=1), b"k")
    running.start_clock()
    await until(lambda: not len(running.machine.tables.of(LeaseTable)))
    assert not (await client.kv.Exists(kv_pb2.ExistsRequest(keys=[b"k"]))).count


async def test_grpc_set_with_lease_honors_conditions_and_idempotency_key(node: Node) -> None:
    _, client = node
    lease_id = await lease_of(client)
    absent, present = kv_pb2.SET_CONDITION_IF_ABSENT, kv_pb2.SET_CONDITION_IF_PRESENT
    assert not (await set_with(client, lease_id, b"k", condition=present)).applied
    for _ in range(2):
        assert (await set_with(client, lease_id, b"k", condition=absent, request_id="once")).applied
    refused = await set_with(client, lease_id, b"k", condition=absent, return_previous=True)
    assert (refused.applied, refused.previous) == (False, b"v")


async def test_grpc_compare_and_swap_attaches_key_to_lease(node: Node) -> None:
    _, client = node
    lease_id = await lease_of(client)
    swap = kv_pb2.CompareAndSwapRequest(key=b"k", value=b"v", lease_id=lease_id)
    assert (await client.kv.CompareAndSwap(swap)).swapped
    assert not (await client.kv.CompareAndSwap(swap)).swapped
    assert (await client.kv.LeaseRevoke(kv_pb2.LeaseRevokeRequest(lease_id=lease_id))).deleted == 1


async def test_grpc_lease_grant_and_revoke_are_applied_once_per_idempotency_key(node: Node) -> None:
    _, client = node
    lease_id, again = [await lease_of(client, request_id="grant") for _ in range(2)]
    assert lease_id == again
    await set_with(client, lease_id, b"k")
    for _ in range(2):
        revoked = await client.kv.LeaseRevoke(kv_pb2.LeaseRevokeRequest(lease_id=lease_id, request_id="revoke"))
        assert revoked.deleted == 1


async def test_grpc_lease_list_is_paginated(node: Node) -> None:
    _, client = node
    made = [await lease_of(client) for _ in range(5)]
    pages, token = [], ""
    while True:
        page = await client.kv.LeaseList(kv_pb2.LeaseListRequest(page_size=2, page_token=token))
        pages.append(list(page.lease_ids))
        if not (token := page.next_page_token):
            break
    assert pages == [made[:2], made[2:4], made[4:]]


@pytest.mark.parametrize(
    ("method", "request_", "field"),
    [
        ("LeaseGrant", kv_pb2.LeaseGrantRequest(), "ttl"),
        ("LeaseGrant", kv_pb2.LeaseGrantRequest(ttl=Duration(nanos=999_000_000)), "ttl"),
        ("LeaseGrant", kv_pb2.LeaseGrantRequest(ttl=Duration(seconds=30 * 86_400 + 1)), "ttl"),
        ("LeaseKeepAlive", kv_pb2.LeaseKeepAliveRequest(), "lease_id"),
        ("LeaseRevoke", kv_pb2.LeaseRevokeRequest(), "lease_id"),
        ("LeaseGet", kv_pb2.LeaseGetRequest(), "lease_id"),
        ("LeaseList", kv_pb2.LeaseListRequest(page_size=10_001), "page_size"),
        ("LeaseList", kv_pb2.LeaseListRequest(page_token="x"), "page_token"),
        ("Set", kv_pb2.SetRequest(key=b"k", lease_id=0), "lease_id"),
    ],
)
async def test_grpc_lease_calls_reject_invalid_field_and_name_it(
    node: Node, method: str, request_: Any, field: str
) -> None:
    failure = await failure_of(getattr(node[1].kv, method)(request_))
    assert failure.code is grpc.StatusCode.INVALID_ARGUMENT
    assert list(failure.fields) == [field]
