"""The calls of KVService about hashes, over real gRPC."""

from __future__ import annotations

from collections.abc import AsyncIterator
from math import inf

import pytest
import pytest_asyncio
from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp

from redan.kv.v1 import kv_pb2
from tests.kvservice.grpc.local_node import Client, failure_of, serving

HOUR = Duration(seconds=3600)
ABOUT_AN_HOUR = pytest.approx(3300, abs=300)


@pytest_asyncio.fixture
async def client() -> AsyncIterator[Client]:
    async with serving() as (_node, running):
        yield running


async def set_fields(client: Client, key: bytes, fields: dict[bytes, bytes], **more: object) -> int:
    entries = [kv_pb2.FieldValue(field=field, value=value) for field, value in fields.items()]
    request = kv_pb2.HashSetRequest(key=key, entries=entries, **more)  # type: ignore[arg-type]
    return (await client.kv.HashSet(request)).added


async def all_fields(client: Client, key: bytes) -> dict[bytes, bytes]:
    response = await client.kv.HashGetAll(kv_pb2.HashGetAllRequest(key=key))
    return {entry.field: entry.value for entry in response.entries}


async def test_grpc_hash_fields_can_be_set_read_and_deleted(client: Client) -> None:
    assert await set_fields(client, b"h", {b"a": b"1", b"\x00": b"\xff", b"": b""}) == 3
    assert await set_fields(client, b"h", {b"a": b"2", b"b": b"3"}) == 1
    lookups = (await client.kv.HashGet(kv_pb2.HashGetRequest(key=b"h", fields=[b"a", b"none", b""]))).lookups
    assert [lookup.value if lookup.HasField("value") else None for lookup in lookups] == [b"2", None, b""]
    deleted = await client.kv.HashDelete(kv_pb2.HashDeleteRequest(key=b"h", fields=[b"a", b"none", b""]))
    assert deleted.deleted == 2
    assert await all_fields(client, b"h") == {b"\x00": b"\xff", b"b": b"3"}
    assert await all_fields(client, b"none") == {}


async def test_grpc_hash_set_if_absent_keeps_existing_field(client: Client) -> None:
    assert await set_fields(client, b"h", {b"a": b"1"}, if_absent=True) == 1
    assert await set_fields(client, b"h", {b"a": b"2"}, if_absent=True) == 0
    assert await all_fields(client, b"h") == {b"a": b"1"}
    failure = await failure_of(set_fields(client, b"h", {b"a": b"1", b"b": b"1"}, if_absent=True))
    assert failure.fields == {"if_absent": "requires exactly one entry"}


async def test_grpc_hash_increment_is_applied_once_per_idempotency_key(client: Client) -> None:
    request = kv_pb2.HashIncrementRequest(key=b"h", field=b"n", delta=-5, request_id="one")
    assert [(await client.kv.HashIncrement(request)).value for _ in range(2)] == [-5, -5]
    assert (await client.kv.HashIncrement(kv_pb2.HashIncrementRequest(key=b"h", field=b"n"))).value == -4


async def test_grpc_hash_scan_returns_all_fields_in_pages(client: Client) -> None:
    fields = {b"field:%d" % number: b"%d" % number for number in range(2_000)}
    await set_fields(client, b"h", fields)
    found: dict[bytes, bytes] = {}
    request = kv_pb2.HashScanRequest(key=b"h", page_size=100)
    pages = 0
    while pages == 0 or request.page_token:
        page = await client.kv.HashScan(request)
        found |= {entry.field: entry.value for entry in page.entries}
        request.page_token = page.next_page_token
        pages += 1
    assert found == fields
    assert pages >= 10
    request.match = b"field:1?"
    request.page_size = 10_000
    matched = await client.kv.HashScan(request)
    assert len(matched.entries) == 10
    assert matched.next_page_token == ""


async def test_grpc_hash_scan_rejects_page_token_of_other_key_pattern_or_database(client: Client) -> None:
    await set_fields(client, b"h", {b"%d" % number: b"" for number in range(2_000)})
    token = (await client.kv.HashScan(kv_pb2.HashScanRequest(key=b"h", page_size=10))).next_page_token
    for wrong in (
        kv_pb2.HashScanRequest(key=b"other", page_token=token),
        kv_pb2.HashScanRequest(key=b"h", match=b"1*", page_token=token),
        kv_pb2.HashScanRequest(key=b"h", database=1, page_token=token),
    ):
        assert "page_token" in (await failure_of(client.kv.HashScan(wrong))).fields


async def test_grpc_hash_scan_returns_fewer_entries_per_page_for_large_values(client: Client) -> None:
    for number in range(40):
        await set_fields(client, b"h", {b"%d" % number: b"x" * 200_000})
    page = await client.kv.HashScan(kv_pb2.HashScanRequest(key=b"h"))
    assert 0 < len(page.entries) < 20
    assert page.next_page_token


async def test_grpc_hash_calls_report_missing_fields_and_wrong_type(client: Client) -> None:
    assert "entries" in (await failure_of(set_fields(client, b"h", {}))).fields
    assert "fields" in (await failure_of(client.kv.HashGet(kv_pb2.HashGetRequest(key=b"h")))).fields
    assert "key" in (await failure_of(client.kv.HashIncrement(kv_pb2.HashIncrementRequest()))).fields
    await client.kv.Set(kv_pb2.SetRequest(key=b"text", value=b"1"))
    assert (await failure_of(all_fields(client, b"text"))).reason == "WRONG_TYPE"


async def ttls_of(client: Client, *fields: bytes) -> list[float | None]:
    found = (await client.kv.HashTtl(kv_pb2.HashTtlRequest(key=b"h", fields=fields))).ttls
    return [field.ttl.seconds if field.HasField("ttl") else inf if field.exists else None for field in found]


async def expire(client: Client, *fields: bytes, **more: object) -> list[bool]:
    return list((await client.kv.HashExpire(kv_pb2.HashExpireRequest(key=b"h", fields=fields, **more))).applied)


async def set_with_expiry(client: Client, fields: dict[bytes, bytes], **more: object) -> bool:
    entries = [kv_pb2.FieldValue(field=field, value=value) for field, value in fields.items()]
    request = kv_pb2.HashSetWithExpiryRequest(key=b"h", entries=entries, **more)
    return (await client.kv.HashSetWithExpiry(request)).applied


async def test_grpc_hash_field_ttls_can_be_set_read_and_removed(client: Client) -> None:
    assert (await expire(client, b"a", ttl=HOUR), await ttls_of(client, b"a")) == ([False], [None])
    await set_fields(client, b"h", {b"a": b"1", b"b": b"2", b"FIELDS": b"3"})
    assert await expire(client, b"a", b"none", ttl=HOUR) == [True, False]
    assert await ttls_of(client, b"a", b"b", b"none") == [ABOUT_AN_HOUR, inf, None]
    assert await expire(client, b"a", b"b", ttl=HOUR, condition=kv_pb2.EXPIRE_CONDITION_IF_NONE) == [False, True]
    assert await expire(client, b"b", b"FIELDS", b"none", persist=True) == [True, False, False]
    assert await expire(client, b"FIELDS", expire_at=Timestamp(seconds=1)) == [True]
    assert await ttls_of(client, b"a", b"b", b"FIELDS") == [ABOUT_AN_HOUR, inf, None]
    await set_fields(client, b"h", {b"a": b"1"})
    assert await ttls_of(client, b"a") == [inf]


async def test_grpc_hash_set_with_expiry_sets_all_fields_or_none(client: Client) -> None:
    absent, present = kv_pb2.SET_CONDITION_IF_ABSENT, kv_pb2.SET_CONDITION_IF_PRESENT
    assert await set_with_expiry(client, {b"a": b"1"}, ttl=HOUR, condition=absent)
    assert not await set_with_expiry(client, {b"a": b"2", b"b": b"2"}, ttl=HOUR, condition=absent)
    assert not await set_with_expiry(client, {b"a": b"2", b"b": b"2"}, ttl=HOUR, condition=present)
    assert await all_fields(client, b"h") == {b"a": b"1"}
    assert await set_with_expiry(client, {b"a": b"3", b"b": b"3"}, keep_ttl=True)
    assert await ttls_of(client, b"a", b"b") == [ABOUT_AN_HOUR, inf]
    assert await set_with_expiry(client, {b"a": b"4"}, expire_at=Timestamp(seconds=1))
    assert await all_fields(client, b"h") == {b"b": b"3"}


async def test_grpc_can_read_hash_fields_and_expire_or_delete_them_in_one_call(client: Client) -> None:
    await set_fields(client, b"h", {b"a": b"1", b"b": b""})
    renewed = await client.kv.HashGetAndExpire(kv_pb2.HashGetAndExpireRequest(key=b"h", fields=[b"a", b"x"], ttl=HOUR))
    assert list(renewed.lookups) == [kv_pb2.Lookup(value=b"1"), kv_pb2.Lookup()]
    assert await ttls_of(client, b"a") == [ABOUT_AN_HOUR]
    request = kv_pb2.HashGetAndDeleteRequest(key=b"h", fields=[b"b", b"x"], request_id="one")
    for _ in range(2):
        assert list((await client.kv.HashGetAndDelete(request)).lookups) == [kv_pb2.Lookup(value=b""), kv_pb2.Lookup()]
    assert await all_fields(client, b"h") == {b"a": b"1"}


async def test_grpc_hash_expire_rejects_out_of_range_timestamp(client: Client) -> None:
    await set_fields(client, b"h", {b"a": b"1"})
    request = kv_pb2.HashExpireRequest(key=b"h", fields=[b"a"], expire_at=Timestamp(seconds=1 << 40))
    assert (await failure_of(client.kv.HashExpire(request))).code.name == "INVALID_ARGUMENT"
    assert await ttls_of(client, b"a") == [inf]
