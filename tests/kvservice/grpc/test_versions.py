"""Key versions over gRPC: Get returns a key's version, and Txn compares it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

from kvservice.commands.internal.versions import LOOK
from kvservice.grpc.session import ApiSession
from kvservice.protocol.table import Args
from redan.kv.v1 import kv_pb2
from tests.kvservice.grpc.local_node import Client, LocalNode, serving
from tests.kvservice.grpc.test_txn import plain, request_of
from tests.kvservice.grpc.test_users import add, basic, told

Node = tuple[LocalNode, Client]
WITH_CONTENT = kv_pb2.GetRequest(key=b"k", versioning=kv_pb2.VERSIONING_WITH_CONTENT)
WITHOUT_CONTENT = kv_pb2.GetRequest(key=b"k", versioning=kv_pb2.VERSIONING_WITHOUT_CONTENT)


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    async with serving() as running:
        yield running


@pytest.mark.parametrize(
    ("kind", "write", "read"),
    [
        ("hash", b"HSET k f v", b"HGETALL k"),
        ("list", b"RPUSH k a b", b"LRANGE k 0 -1"),
        ("set", b"SADD k a", b"SMEMBERS k"),
        ("zset", b"ZADD k 0.5 a", b"ZRANGE k 0 -1 WITHSCORES"),
        ("stream", b"XADD k 1 f v", b"XRANGE k - +"),
    ],
)
async def test_grpc_get_returns_collection_with_version_that_txn_can_compare(
    node: Node, kind: str, write: bytes, read: bytes
) -> None:
    _, client = node
    await client.execute(*write.split())
    whole, alone = await client.kv.Get(WITH_CONTENT), await client.kv.Get(WITHOUT_CONTENT)
    assert (whole.type, whole.collection, whole.HasField("value")) == (kind, await client.execute(*read.split()), False)
    assert (alone.type, alone.version, alone.HasField("collection")) == (kind, whole.version, False)
    delete = request_of(kv_pb2.Compare(key=b"k", version=whole.version), success=("DEL k",))
    assert [plain(await client.kv.Txn(delete)) for _ in range(2)] == [(True, [1]), (False, [])]


async def test_reading_version_of_key_writes_to_raft_log_only_the_first_time_after_key_changes(node: Node) -> None:
    running, client = node
    index = running.machine.index
    absent = await client.kv.Get(WITH_CONTENT)
    assert (absent.version, absent.type, absent.HasField("value"), running.machine.index) == (0, "none", False, index)
    await client.execute(b"SET", b"k", b"")
    first, second = await client.kv.Get(WITH_CONTENT), await client.kv.Get(WITH_CONTENT)
    assert (first.value, first.HasField("value"), first.type) == (b"", True, "string")
    assert first.version == second.version > 0
    assert running.machine.index == index + 2


async def test_retried_grpc_txn_that_checks_version_of_key_returns_original_response(node: Node) -> None:
    _, client = node
    await client.execute(b"SET", b"k", b"1")
    seen = kv_pb2.Compare(key=b"k", version=(await client.kv.Get(WITH_CONTENT)).version)
    assert [plain(await client.kv.Txn(request_of(seen, success=("INCR k",), request_id=name))) for name in "aab"] == [
        (True, [2]),
        (True, [2]),
        (False, []),
    ]
    seen.result = kv_pb2.COMPARE_RESULT_NOT_EQUAL
    assert plain(await client.kv.Txn(request_of(seen))) == (True, [])


async def test_grpc_get_with_key_version_returns_new_content_if_key_changes_during_the_call(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, client = node
    await client.execute(b"SET", b"k", b"v")
    before = (await client.kv.Get(WITH_CONTENT)).version
    run = ApiSession.run

    async def run_and_change(session: ApiSession, commands: list[Args]) -> Any:
        replies = await run(session, commands)
        if commands[0][0] == LOOK:
            await run(session, [[b"DEL", b"k"], [b"RPUSH", b"k", b"a"]])
        return replies

    monkeypatch.setattr(ApiSession, "run", run_and_change)
    # The first call of a connection has a session of its own.
    async with node[0].channel() as channel:
        found = await Client(channel).kv.Get(WITH_CONTENT)
    assert (found.type, [value.bulk for value in found.collection.array.values]) == ("list", [b"a"])
    assert found.version > before


async def test_acl_permissions_for_version_of_key_and_for_its_content_are_checked_separately(node: Node) -> None:
    running, client = node
    await client.execute(b"HSET", b"k", b"f", b"v")
    compare = request_of(kv_pb2.Compare(key=b"k", version=1))
    for name, rules, expected in (
        ("reader", b"%R~k +get +hgetall", ["OK", "OK", "OK"]),
        ("getter", b"~k +get", ["PERMISSION_DENIED", "OK", "OK"]),
        ("writer", b"%W~k +@all", ["PERMISSION_DENIED"] * 3),
        ("other", b"~other +@all", ["PERMISSION_DENIED"] * 3),
        ("hasher", b"~k +hgetall", ["PERMISSION_DENIED"] * 3),
    ):
        await add(running, name.encode(), b"on", b">pw", *rules.split())
        calls = (("Get", WITH_CONTENT), ("Get", WITHOUT_CONTENT), ("Txn", compare))
        assert (name, [await told(client, *call, basic(name)) for call in calls]) == (name, expected)
