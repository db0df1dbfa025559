"""Tests of every client method on a real cluster. They are skipped unless REDAN_ADDRESSES names its nodes."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest

from redan_client import NEVER, AsyncClient, Client, RankRange, RequestError, ScoreRange, Settings

ADDRESSES = os.environ.get("REDAN_ADDRESSES", "")
pytestmark = pytest.mark.skipif(not ADDRESSES, reason="REDAN_ADDRESSES names no nodes")


@pytest.fixture
def client() -> Iterator[Client]:
    with Client(ADDRESSES, database=1) as one:
        one.execute("FLUSHDB")
        yield one


def test_client_string_methods_support_conditional_set_swap_and_increment(client: Client) -> None:
    assert client.get("k") is None
    assert client.set("k", "v")
    assert client.get(b"k") == b"v"
    assert not client.set("k", "w", condition="if_absent")
    assert client.set("k", b"\x00\xff", condition="if_present")
    assert client.swap("k", 1.5) == b"\x00\xff"
    assert client.swap("new", 1) is None
    assert client.get("k") == b"1.5"
    assert client.increment("n") == 1
    assert client.increment("n", -(2**62)) == 1 - 2**62
    assert client.exists("k", "k", "none") == 2
    assert client.delete("k", "n", "none") == 2
    client.set("text", "a")
    with pytest.raises(RequestError) as raised:
        client.increment("text")
    assert raised.value.metadata["outcome"] == "rejected"


def test_client_can_set_keep_and_remove_ttl_of_key(client: Client) -> None:
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    assert client.ttl("k") is None
    client.set("k", "v", ttl=1000.5)
    assert 900 < (client.ttl("k") or 0) <= 1000.5
    client.set("k", "w", keep_ttl=True)
    assert 900 < (client.ttl("k") or 0) <= 1000.5
    client.set("k", "w", expire_at=tomorrow)
    assert 80_000 < (client.ttl("k") or 0) <= 86_400
    assert client.persist("k")
    assert client.ttl("k") == NEVER == math.inf
    assert not client.persist("k")
    assert client.expire("k", ttl=100, condition="if_none")
    assert not client.expire("k", ttl=200, condition="if_sooner")
    assert client.expire("k", at=tomorrow)
    assert not client.expire("none", ttl=1)
    assert client.expire("k", at=datetime(1980, 1, 1, tzinfo=UTC))
    assert client.get("k") is None


def test_client_multi_key_methods_and_paged_scans_return_all_keys(client: Client) -> None:
    entries = {f"key:{number}": number for number in range(300)}
    assert client.set_many(entries)
    assert not client.set_many({"key:1": 0, "other": 0}, if_all_absent=True)
    assert client.get_many("key:7", "none", "key:8") == [b"7", None, b"8"]
    found = list(client.scan("key:*", with_values=True, page_size=20))
    assert {entry.key.decode(): int(entry.value or b"") for entry in found} == entries
    assert list(client.scan("other")) == list(client.scan_stream("other")) == []
    assert list(client.scan_stream("key:*", with_values=True, page_size=20)) == found


def test_client_transaction_can_be_conditional_on_version_of_key_read_earlier(client: Client) -> None:
    def holds(version: int) -> bool:
        transaction = client.transaction().expect_version("k", version)
        transaction.success.set("k", "v")
        return bool(transaction.execute())

    assert client.get_versioned("k") == (0, "none", None, None)
    assert [holds(0), holds(0)] == [True, False]
    version = client.version("k")
    assert client.get_versioned("k") == (version, "string", b"v", None)
    assert not client.transaction().expect_version("k", version, "not_equal").execute()
    assert [holds(version), holds(version)] == [True, False]
    client.execute("HSET", "hash", "f", "v")
    found = client.get_versioned("hash")
    assert (found.version > version, found.type, found.collection) == (True, "hash", {b"f": b"v"})


def test_client_execute_and_pipeline_return_decoded_replies(client: Client) -> None:
    client.set_many({"a": 1, "b": 2})
    assert client.execute("MGET", "a", b"b", "none") == [b"1", b"2", None]
    assert client.execute("SET", "c", 3) == "OK"
    assert isinstance(client.execute("PING"), str)
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    pipeline = client.pipeline().set("p", "v", ttl=100).ttl("p").persist("p").ttl("p").ttl("none")
    pipeline.expire("p", at=tomorrow, condition="if_none").expire("p", ttl=5, condition="if_later").exists("p", "a")
    pipeline.get_many("p", "none").set_many({"x": 1}).delete("x").command("STRLEN", "p").set("q", 1, expire_at=tomorrow)
    first, ttl, *rest = pipeline.execute()
    assert first is True
    assert 90 < ttl <= 100
    assert rest == [True, NEVER, None, True, False, 2, [b"v", None], True, 1, 1, True]
    results = client.pipeline().set("text", "a").increment("text").get("text").execute(raise_errors=False)
    assert isinstance(results.pop(1), RequestError)
    assert results == [True, b"a"]


def test_client_pipeline_executes_more_commands_than_fit_in_one_rpc() -> None:
    # On a busy machine, a call of 10,000 commands takes longer than the default limit of an attempt.
    with Client(ADDRESSES, database=1, settings=Settings(timeout=120, attempt_timeout=120)) as client:
        big = client.pipeline().delete("sum")
        for number in range(11_000):
            big.increment("sum", number)
        assert big.execute()[-1] == sum(range(11_000))


def test_cluster_status_read_by_client_names_a_member_as_leader(client: Client) -> None:
    status = client.status()
    assert status.leader in {member.name for member in status.members}


async def test_async_client_has_same_methods_as_sync_client() -> None:
    async with AsyncClient(ADDRESSES.split(","), database=2) as client:
        await client.execute("FLUSHDB")
        assert await client.set("k", "v", ttl=10)
        assert await client.get_many("k", "none") == [b"v", None]
        assert [entry.key async for entry in client.scan()] == [b"k"]
        assert [entry.key async for entry in client.scan_stream()] == [b"k"]
        assert await client.pipeline().increment("n").get("k").execute() == [1, b"v"]
        assert (await client.status()).leader
        assert {name for name in dir(Client) if name[0] != "_"} == {name for name in dir(client) if name[0] != "_"}


def test_client_can_set_read_and_remove_ttls_of_hash_fields(client: Client) -> None:
    assert client.hash_set_with_expiry("e", {"a": 1, "b": 2, "c": 3}, ttl=1000)
    assert not client.hash_set_with_expiry("e", {"a": 9, "d": 9}, keep_ttl=True, condition="if_absent")
    assert client.hash_persist("e", "b", "none") == [True, False]
    assert client.hash_expire("e", "a", "b", ttl=5000, condition="if_some") == [True, False]
    longer, *others = client.hash_ttl("e", "a", "b", "none")
    assert longer is not None
    assert (1000 < longer <= 5000, others) == (True, [NEVER, None])
    assert client.hash_get_and_expire("e", "a", "none", persist=True) == [b"1", None]
    assert client.hash_ttl("e", "a") == [NEVER]
    assert client.hash_get_and_expire("e", "a", at=datetime(2000, 1, 1, tzinfo=UTC)) == [b"1"]
    assert client.hash_get_and_delete("e", "a", "b") == [None, b"2"]
    assert client.hash_get_all("e") == {b"c": b"3"}


def test_client_hash_methods_write_and_read_fields(client: Client) -> None:
    assert client.hash_set("h", {"a": 1, b"\xff": "x"}) == 2
    assert client.hash_set("h", {"a": 2}, if_absent=True) == 0
    assert client.hash_increment("h", "a", 4) == 5
    assert (client.hash_get("h", "a"), client.hash_get("h", "none")) == (b"5", None)
    assert client.hash_get_many("h", "none", b"\xff") == [None, b"x"]
    assert client.hash_get_all("h") == dict(client.hash_scan("h", page_size=1)) == {b"a": b"5", b"\xff": b"x"}
    assert client.hash_delete("h", "a", "none") == 1
    assert client.hash_get_all("none") == {}


def test_client_list_methods_push_pop_move_and_trim_elements(client: Client) -> None:
    assert client.list_push("l", 1, 2, "three") == 3
    assert client.list_push("l", 0, end="head") == 4
    assert client.list_push("none", 0, if_present=True) == 0
    assert client.list_range("l") == [b"0", b"1", b"2", b"three"]
    assert client.list_move("l", "m") == b"0"
    assert client.list_pop("none", "l", count=2, end="tail") == (b"l", [b"three", b"2"])
    assert client.list_pop("none") is None
    assert client.list_pop("none", wait=0.01) is None
    assert client.list_pop("m", wait=30) == (b"m", [b"0"])
    client.list_push("l", 2, 3)
    client.list_trim("l", 1, -1)
    assert (client.list_range("l", 0, 0), client.list_length("l")) == ([b"2"], 2)


def test_client_blocking_pop_can_wait_longer_than_request_timeout() -> None:
    settings = Settings(timeout=0.5, attempt_timeout=0.5)
    with Client(ADDRESSES, database=1, settings=settings) as client, ThreadPoolExecutor() as threads:
        client.delete("queue")
        popped = threads.submit(client.list_pop, "queue", wait=30)
        with pytest.raises(TimeoutError):
            popped.result(1.0)
        client.list_push("queue", "late")
        assert popped.result(30) == (b"queue", [b"late"])


def test_client_set_methods_add_remove_and_combine_members(client: Client) -> None:
    assert client.set_add("s", "a", "b", 3) == 3
    assert client.set_contains("s", "a", "none") == [True, False]
    assert client.set_members("s") == set(client.set_scan("s")) == {b"a", b"b", b"3"}
    assert client.set_remove("s", "a", "none") == 1
    client.set_add("t", "b", "c")
    assert client.set_combine("s", "t") == {b"b", b"3", b"c"}
    assert client.set_combine("s", "t", operation="difference") == {b"3"}
    assert client.set_store("u", "s", "t", operation="intersection") == 1
    assert client.set_pop("u", 5) == {b"b"}
    assert client.set_pop("u") == set()


def test_client_sorted_set_methods_add_rank_and_remove_members(client: Client) -> None:
    assert client.sorted_set_add("z", {"a": 1, "b": 2.5, "c": 4}) == 3
    assert client.sorted_set_add("z", {"a": 0, "b": 3}, condition="if_greater") == 1
    assert client.sorted_set_increment("z", "a") == 2.0
    assert client.sorted_set_score("z", "a", "none") == [2.0, None]
    assert client.sorted_set_rank("z", "a") == 0
    assert client.sorted_set_rank("z", "a", reverse=True) == 2
    assert client.sorted_set_rank("z", "none") is None
    assert client.sorted_set_range("z", reverse=True, limit=1) == [(b"c", 4.0)]
    assert client.sorted_set_range("z", ScoreRange(min=2, min_excluded=True)) == [(b"b", 3.0), (b"c", 4.0)]
    assert (client.sorted_set_count("z"), client.sorted_set_count("z", ScoreRange(max=3))) == (3, 2)
    assert client.sorted_set_remove("z", within=RankRange(start=-1)) == 1
    assert client.sorted_set_pop("none", "z", highest=True, count=5) == (b"z", [(b"b", 3.0), (b"a", 2.0)])
    assert client.sorted_set_pop("z", wait=0.01) is None


def test_client_pipeline_decodes_replies_of_collection_commands(client: Client) -> None:
    pipeline = client.pipeline().command("HSET", "h", "a", 1).command("HGETALL", "h").command("SADD", "s", "x")
    pipeline.command("SMEMBERS", "s").command("ZADD", "z", 0.5, "m").command("ZSCORE", "z", "m")
    pipeline.command("ZRANGE", "z", 0, -1, "WITHSCORES").command("RPUSH", "l", 1, 2).command("LPOP", "l", 2)
    replies = pipeline.execute()
    assert replies == [1, {b"a": b"1"}, 1, [b"x"], 1, 0.5, [[b"m", 0.5]], 2, [b"1", b"2"]]
