"""All calls of all services, as their descriptors name them: what is wrong is refused, and the field is named.

The rows are in wrong_requests; every_call has a right request for each call.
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
    """Return the rows whose callers are told anything else, as text."""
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


def test_every_call_has_a_right_request() -> None:
    assert set(RIGHT) == set(METHODS)


async def test_what_is_right_is_answered_with_the_header_of_the_node(node: Node) -> None:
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
        assert (name, header.node, header.term) == (name, "n1", running.replica.node.term)
        assert header.index > 0


@pytest.mark.slow
@pytest.mark.parametrize("name", METHODS)
async def test_a_wrong_field_is_refused_by_its_name(node: Node, name: str) -> None:
    _, client = node
    assert await told_otherwise(client, with_a_wrong_field(name)) == []


async def test_fields_that_contradict_each_other_are_refused(node: Node) -> None:
    _, client = node
    assert await told_otherwise(client, CONTRADICTIONS) == []


async def test_a_request_without_what_it_needs_is_refused(node: Node) -> None:
    _, client = node
    assert await told_otherwise(client, without_a_field()) == []


async def test_a_key_of_another_type_is_refused(node: Node) -> None:
    _, client = node
    await client.execute(b"SET", b"text", b"v")
    await client.execute(b"HSET", b"hash", b"f", b"v")
    assert await told_otherwise(client, with_a_wrong_type()) == []


async def test_a_lease_that_has_ended_is_not_found(node: Node) -> None:
    _, client = node
    lease = (await client.kv.LeaseGrant(kv_pb2.LeaseGrantRequest(ttl=TTL))).lease_id
    await client.kv.LeaseRevoke(kv_pb2.LeaseRevokeRequest(lease_id=lease))
    for name in ("Set", "CompareAndSwap", "LeaseKeepAlive", "LeaseRevoke", "LeaseGet", "Lock"):
        failure = await failure_of(call(client.channel, name, altered(name, lease_id=lease)))
        assert (name, failure.code.name, failure.reason) == (name, "NOT_FOUND", "LEASE_NOT_FOUND")
        assert (failure.info.domain, failure.outcome) == (DOMAIN, "rejected")


async def test_a_page_token_is_good_for_its_own_request_in_its_own_cluster(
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
