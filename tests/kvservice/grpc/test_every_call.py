"""Every RPC in the service descriptors rejects invalid requests and names the invalid field.

The invalid requests are in wrong_requests; every_call has a valid request for each RPC.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable

import grpc
import pytest
import pytest_asyncio

from kvservice.grpc.status import DOMAIN
from redan.kv.v1 import kv_pb2
from tests.kvservice.grpc.every_call import METHODS, RIGHT, TTL, altered, call
from tests.kvservice.grpc.local_node import Client, Failure, LocalNode, failure_of, serving
from tests.kvservice.grpc.wrong_requests import (
    CONTRADICTIONS,
    INVALID,
    KEY_BYTES_MAX,
    VALUE_BYTES_MAX,
    Row,
    with_a_wrong_field,
    with_a_wrong_type,
    without_a_field,
)

Node = tuple[LocalNode, Client]


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    async with serving(key_bytes_max=KEY_BYTES_MAX, value_bytes_max=VALUE_BYTES_MAX) as running:
        yield running


async def told_otherwise(client: Client, rows: Iterable[Row]) -> list[str]:
    """Send each row's request and describe the rows that do not get the expected error."""
    wrong: list[str] = []
    for row in rows:
        try:
            response = await call(client.channel, row.call, row.request, 10)
            found: object = response
        except grpc.aio.AioRpcError as error:
            failure = Failure(error)
            found = (failure.code.name, getattr(failure.info, "reason", None), tuple(failure.fields))
        if found != (*row.told, row.fields):
            wrong.append(f"{row.call}({row.request!s:.80}): {found!s:.200}, not {(*row.told, row.fields)}")
    return wrong


def test_every_grpc_method_has_a_valid_sample_request_in_the_tests() -> None:
    assert set(RIGHT) == set(METHODS)


async def test_every_response_of_grpc_key_value_service_includes_node_id_term_and_log_index(node: Node) -> None:
    running, client = node
    for name, method in METHODS.items():
        if method.containing_service.name != "KVService":
            continue
        request = RIGHT[name]
        if getattr(request, "lease_id", 0):
            lease = await client.kv.LeaseGrant(kv_pb2.LeaseGrantRequest(ttl=TTL))
            request = altered(name, lease_id=lease.lease_id)
        response = await call(client.channel, name, request)
        header = response.header  # type: ignore[attr-defined]
        assert (name, header.node, header.term) == (name, "n1", running.replica.status.node.term)
        assert header.index > 0


@pytest.mark.slow
@pytest.mark.parametrize("name", METHODS)
async def test_every_rpc_rejects_invalid_field_and_names_it(node: Node, name: str) -> None:
    _, client = node
    assert await told_otherwise(client, with_a_wrong_field(name)) == []


async def test_grpc_request_with_contradictory_fields_is_rejected(node: Node) -> None:
    _, client = node
    assert await told_otherwise(client, CONTRADICTIONS) == []


async def test_grpc_request_without_required_field_is_rejected(node: Node) -> None:
    _, client = node
    assert await told_otherwise(client, without_a_field()) == []


async def test_grpc_call_on_key_of_wrong_type_is_rejected(node: Node) -> None:
    _, client = node
    await client.execute(b"SET", b"text", b"v")
    await client.execute(b"HSET", b"hash", b"f", b"v")
    assert await told_otherwise(client, with_a_wrong_type()) == []


async def test_grpc_calls_with_revoked_lease_return_not_found(node: Node) -> None:
    _, client = node
    lease = (await client.kv.LeaseGrant(kv_pb2.LeaseGrantRequest(ttl=TTL))).lease_id
    await client.kv.LeaseRevoke(kv_pb2.LeaseRevokeRequest(lease_id=lease))
    for name in ("Set", "CompareAndSwap", "LeaseKeepAlive", "LeaseRevoke", "LeaseGet", "Lock"):
        failure = await failure_of(call(client.channel, name, altered(name, lease_id=lease)))
        assert (name, failure.code.name, failure.reason) == (name, "NOT_FOUND", "LEASE_NOT_FOUND")
        assert (failure.info.domain, failure.outcome) == (DOMAIN, "rejected")


async def test_grpc_page_token_from_another_rpc_or_cluster_is_rejected(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    running, client = node
    for number in range(100):
        for command in (b"SET k%d v", b"HSET hash f%d v", b"SADD set m%d"):
            await client.execute(*(command % number).split())
    await client.execute(b"HSET", b"hash", b"long", b"v" * 100)
    await client.execute(b"SADD", b"set", b"m" * 100)
    for _ in range(2):
        await client.kv.LeaseGrant(kv_pb2.LeaseGrantRequest(ttl=TTL))
    calls = [name for name, method in METHODS.items() if "page_token" in method.input_type.fields_by_name]
    size = {name: "limit" if name == "Range" else "page_size" for name in calls}
    tokens = {}
    for name in calls:
        page = await call(client.channel, name, altered(name, **{size[name]: 1}))
        tokens[name] = page.next_page_token  # type: ignore[attr-defined]
        await call(client.channel, name, altered(name, page_token=tokens[name]))
    rows = [
        Row(name, altered(name, page_token=token), INVALID, ("page_token",))
        for name in calls
        for other, token in tokens.items()
        if other != name and {name, other} != {"Scan", "ScanStream"}
    ]
    assert await told_otherwise(client, rows) == []
    assert running.api._backend is not None
    monkeypatch.setattr(running.api._backend._members, "cluster_id", "another")
    rows = [Row(name, altered(name, page_token=tokens[name]), INVALID, ("page_token",)) for name in calls]
    assert await told_otherwise(client, rows) == []
