"""The Range and DeleteRange RPCs: key order, pagination, page tokens and deletion."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

from kvservice.commands.internal.key_ranges import AT_ONCE_KEYS, DELETED_MAX, PAGE_BYTES_MAX
from kvservice.keyspace.key_order import KeyOrderBuilder
from redan.kv.v1 import kv_pb2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.local_node import Client, LocalNode, failure_of, serving

Node = tuple[LocalNode, Client]
MANY = AT_ONCE_KEYS + 2_000


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    async with serving() as running:
        yield running


def key_range(first: bytes = b"", end: bytes = b"") -> kv_pb2.KeyRange:
    return kv_pb2.KeyRange(first=first, end=end)


async def pages(client: Client, **fields: Any) -> list[kv_pb2.RangeResponse]:
    found: list[kv_pb2.RangeResponse] = []
    token = ""
    for _ in range(1000):
        page = await client.kv.Range(kv_pb2.RangeRequest(page_token=token, **fields))
        found.append(page)
        token = page.next_page_token
        if not token:
            return found
    raise AssertionError("the range has no end")


async def keys_of(client: Client, **fields: Any) -> list[bytes]:
    return [entry.key for page in await pages(client, **fields) for entry in page.entries]


async def store(client: Client, *keys: bytes, value: bytes = b"v") -> None:
    entries = [kv_pb2.KeyValue(key=key, value=value) for key in keys]
    await client.kv.MultiSet(kv_pb2.MultiSetRequest(entries=entries))


KEYS = [b"", b"\x00", b"a", b"a\x00", b"a\xff", b"a\xff\xff", b"b", b"b:1", b"b:10", b"b:2", b"\xff", b"\xff\xff"]


@pytest.mark.parametrize("limit", [0, 1, 2, 5])
async def test_grpc_range_rpc_returns_keys_in_ascending_or_descending_byte_order(node: Node, limit: int) -> None:
    _, client = node
    await store(client, *reversed(KEYS))
    ranges: list[tuple[dict[str, Any], list[bytes]]] = [
        ({}, KEYS),
        ({"prefix": b""}, KEYS),
        ({"prefix": b"a\xff"}, [b"a\xff", b"a\xff\xff"]),
        ({"prefix": b"\xff"}, [b"\xff", b"\xff\xff"]),
        ({"prefix": b"none"}, []),
        ({"range": key_range(b"a", b"b")}, [b"a", b"a\x00", b"a\xff", b"a\xff\xff"]),
        ({"range": key_range(b"b:1")}, [b"b:1", b"b:10", b"b:2", b"\xff", b"\xff\xff"]),
        ({"range": key_range(b"", b"\x00")}, [b""]),
    ]
    for fields, expected in ranges:
        assert await keys_of(client, limit=limit, **fields) == expected
        assert await keys_of(client, limit=limit, reverse=True, **fields) == expected[::-1]


async def test_grpc_range_returns_type_of_every_key_and_value_only_for_strings(node: Node) -> None:
    _, client = node
    await store(client, b"text", value=b"")
    await client.execute(b"SET", b"number", b"17")
    await client.execute(b"APPEND", b"grown", b"ab")
    await client.execute(b"HSET", b"hash", b"f", b"v")
    [page] = await pages(client)
    found = [(one.key, one.type, one.value if one.HasField("value") else None) for one in page.entries]
    assert found == [
        (b"grown", "string", b"ab"),
        (b"hash", "hash", None),
        (b"number", "string", b"17"),
        (b"text", "string", b""),
    ]
    [bare] = await pages(client, keys_only=True)
    assert [(one.type, one.HasField("value")) for one in bare.entries][-1] == ("string", False)


async def test_grpc_range_rpc_limits_size_of_page_and_omits_oversized_values(node: Node) -> None:
    _, client = node
    for number in range(4):
        await store(client, b"%d" % number, value=b"x" * (PAGE_BYTES_MAX // 2 - 10))
    await store(client, b"9", value=b"x" * (PAGE_BYTES_MAX + 1))
    found = await pages(client)
    assert [len(page.entries) for page in found] == [2, 3]
    assert [entry.value_omitted for entry in found[1].entries] == [False, False, True]
    assert len(await pages(client, keys_only=True)) == 1


async def test_grpc_range_skips_expired_keys(node: Node) -> None:
    running, client = node
    await store(client, b"a", b"c")
    await client.execute(b"SET", b"d", b"1", b"PX", b"100000")
    await client.execute(b"SET", b"b", b"1", b"PX", b"1")
    running.start_clock()
    while (await client.execute(b"EXISTS", b"b")).integer:
        pass
    assert running.machine.databases[0].key_count == 4, "it is still stored"
    assert await keys_of(client) == [b"a", b"c", b"d"]
    assert await keys_of(client, limit=1) == [b"a", b"c", b"d"]


async def test_grpc_range_rpc_returns_each_untouched_key_once_despite_writes_between_pages(node: Node) -> None:
    _, client = node
    staying = [b"key:%03d" % number for number in range(300)]
    await store(client, *staying)
    for reverse in (False, True):
        seen: list[bytes] = []
        token = ""
        for turn in range(1000):
            request = kv_pb2.RangeRequest(prefix=b"key:", limit=7, page_token=token, reverse=reverse)
            page = await client.kv.Range(request)
            seen += [entry.key for entry in page.entries]
            token = page.next_page_token
            if not token:
                break
            await store(client, seen[-1] + b"+", seen[-1][:-1] + b"!", b"key:%03d~" % turn)
            await client.kv.Delete(kv_pb2.DeleteRequest(keys=[seen[-1] + b"+", b"key:%03d~" % (turn - 1)]))
        assert [key for key in seen if key in staying] == sorted(staying, reverse=reverse)


async def test_grpc_range_rejects_malformed_page_token_or_token_of_other_request(node: Node) -> None:
    _, client = node
    await store(client, *KEYS)
    token = (await client.kv.Range(kv_pb2.RangeRequest(limit=3))).next_page_token
    for other in (
        kv_pb2.RangeRequest(page_token=token, database=1),
        kv_pb2.RangeRequest(page_token=token, prefix=b"a"),
        kv_pb2.RangeRequest(page_token=token, reverse=True),
        kv_pb2.RangeRequest(page_token=token, range=key_range(b"", b"b")),
    ):
        assert (await failure_of(client.kv.Range(other))).fields == {
            "page_token": "belongs to another request or another cluster"
        }
    for wrong in ("?", "AQ", "x" * 9, "Ag" + token[2:], "\u00fc"):
        failure = await failure_of(client.kv.Range(kv_pb2.RangeRequest(page_token=wrong)))
        assert list(failure.fields) == ["page_token"]


async def test_grpc_range_waits_for_sorted_key_index_to_be_built_while_writes_continue(node: Node) -> None:
    running, client = node
    database = running.machine.databases[0]
    for number in range(MANY):
        database.set(b"%06d" % number, b"v")
    asked = [client.kv.Range(kv_pb2.RangeRequest(limit=2, reverse=True)) for _ in range(3)]
    await until(lambda: database.order is not None)
    assert isinstance(database.order, KeyOrderBuilder)
    await store(client, b"7 is the last")
    for call in asked:
        assert [entry.key for entry in (await call).entries][-1] in (b"%06d" % (MANY - 1), b"%06d" % (MANY - 2))
    assert database.saver is None
    assert await keys_of(client, keys_only=True) == [*(b"%06d" % number for number in range(MANY)), b"7 is the last"]


@pytest.mark.parametrize("count", [50, MANY])
async def test_grpc_delete_range_deletes_keys_by_prefix_or_between_bounds_up_to_a_limit(node: Node, count: int) -> None:
    running, client = node
    database = running.machine.databases[0]
    keys = [b"a%05d" % number for number in range(count)]
    for key in keys:
        database.set(key, b"v")
    await store(client, b"A", b"b")
    await client.execute(b"DEL", keys[1])
    await client.execute(b"HSET", keys[1], b"f", b"v")

    async def delete(**fields: Any) -> int:
        return (await client.kv.DeleteRange(kv_pb2.DeleteRangeRequest(**fields))).deleted

    assert await delete(prefix=b"a", limit=10) == 10, "the first ones"
    assert (await client.kv.Range(kv_pb2.RangeRequest(prefix=b"a"))).entries[0].key == keys[10]
    assert await delete(range=key_range(keys[20], keys[30])) == 10
    assert await delete(prefix=b"a", database=1) == 0
    assert await delete(prefix=b"a") == count - 20
    assert await keys_of(client) == [b"A", b"b"]
    assert await delete(prefix=b"") == 2
    assert database.key_count == 0


async def test_retried_grpc_delete_range_returns_original_result_and_deletes_nothing(node: Node) -> None:
    _, client = node
    await store(client, b"a", b"b")
    request = kv_pb2.DeleteRangeRequest(prefix=b"", request_id="one")
    assert (await client.kv.DeleteRange(request)).deleted == 2
    await store(client, b"c")
    assert (await client.kv.DeleteRange(request)).deleted == 2
    assert await keys_of(client) == [b"c"]


async def test_grpc_delete_range_over_too_many_keys_requires_a_limit(node: Node) -> None:
    running, client = node
    database = running.machine.databases[0]
    for number in range(DELETED_MAX + 2):
        database.set(b"%06d" % number, 1)
    failure = await failure_of(client.kv.DeleteRange(kv_pb2.DeleteRangeRequest(prefix=b"")))
    assert (failure.code.name, failure.reason) == ("FAILED_PRECONDITION", "RANGE_TOO_LONG")
    assert database.key_count == DELETED_MAX + 2
    request = kv_pb2.DeleteRangeRequest(prefix=b"", limit=DELETED_MAX)
    assert [(await client.kv.DeleteRange(request)).deleted for _ in range(2)] == [DELETED_MAX, 2]


async def test_grpc_watch_reports_each_key_deleted_by_delete_range(node: Node) -> None:
    _, client = node
    await store(client, b"a", b"b", b"c")
    changes = client.kv.Watch(kv_pb2.WatchRequest(prefix=b""))
    await changes.read()
    deleted = await client.kv.DeleteRange(kv_pb2.DeleteRangeRequest(range=key_range(b"a", b"c")))
    response = await changes.read()
    assert isinstance(response, kv_pb2.WatchResponse)
    told = [(change.event, change.key, change.index) for change in response.changes]
    assert told == [("del", b"a", deleted.header.index), ("del", b"b", deleted.header.index)]


@pytest.mark.parametrize(
    ("call", "request_", "field"),
    [
        ("Range", kv_pb2.RangeRequest(limit=10_001), "limit"),
        ("Range", kv_pb2.RangeRequest(database=99), "database"),
        ("Range", kv_pb2.RangeRequest(range=key_range(b"b", b"b")), "range.end"),
        ("Range", kv_pb2.RangeRequest(prefix=b"k" * 70_000), "prefix"),
        ("DeleteRange", kv_pb2.DeleteRangeRequest(), "keys"),
        ("DeleteRange", kv_pb2.DeleteRangeRequest(prefix=b"", limit=100_001), "limit"),
        ("DeleteRange", kv_pb2.DeleteRangeRequest(prefix=b"", request_id="x" * 65), "request_id"),
    ],
)
async def test_grpc_range_calls_reject_invalid_field_and_name_it(
    node: Node, call: str, request_: Any, field: str
) -> None:
    running, client = node
    before = running.machine.index
    assert list((await failure_of(getattr(client.kv, call)(request_))).fields) == [field]
    assert running.machine.index == before
