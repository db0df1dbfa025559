"""Tests of ranges, transactions, watches, leases and locks on a real cluster. They need REDAN_ADDRESSES."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from queue import Queue

import pytest

from redan_client import (
    AsyncClient,
    Client,
    CompactedError,
    LeaseLostError,
    LockHeldError,
    Position,
    RangeEntry,
    RedanError,
    RequestError,
    Swap,
)

ADDRESSES = os.environ.get("REDAN_ADDRESSES", "")
pytestmark = pytest.mark.skipif(not ADDRESSES, reason="REDAN_ADDRESSES names no nodes")


@pytest.fixture
def client() -> Iterator[Client]:
    with Client(ADDRESSES, database=3) as one:
        one.execute("FLUSHDB")
        yield one


@pytest.fixture
async def awaited() -> AsyncIterator[AsyncClient]:
    async with AsyncClient(ADDRESSES, database=4) as one:
        await one.execute("FLUSHDB")
        yield one


def test_client_lists_and_deletes_keys_between_two_bounds_in_sorted_order(client: Client) -> None:
    client.set_many({f"user:{number:03}": number for number in range(100)})
    client.hash_set("user:h", {"f": 1})
    client.set("v", "behind")
    found = list(client.range(prefix="user:", page_size=7))
    assert [entry.key for entry in found] == [*(b"user:%03d" % number for number in range(100)), b"user:h"]
    assert found[42] == RangeEntry(b"user:042", b"42", "string", value_omitted=False)
    assert found[-1] == RangeEntry(b"user:h", None, "hash", value_omitted=False)
    last = client.range(start="user:010", end="user:h", reverse=True, limit=2, keys_only=True, read_mode="stale")
    assert [entry[:2] for entry in last] == [(b"user:099", None), (b"user:098", None)]
    assert client.delete_range(start="user:", end="user:090", limit=5) == 5
    assert client.delete_range(prefix="user:") == 96
    assert [entry.key for entry in client.range()] == [b"v"]


def test_client_compare_and_swap_writes_only_if_current_value_matches(client: Client) -> None:
    assert client.compare_and_swap("k", None, "a", ttl=100)
    assert client.compare_and_swap("k", None, "b") == Swap(False, b"a")
    assert not client.compare_and_swap("k", "b", "c")
    assert client.compare_and_swap("k", "a", "b", keep_ttl=True) == Swap(True, None)
    assert 90 < (client.ttl("k") or 0) <= 100
    assert client.compare_and_swap("k", "b", None)
    assert client.get("k") is None


def test_client_transaction_runs_success_or_failure_branch_by_its_conditions(client: Client) -> None:
    client.set_many({"balance": 10, "name": "b"})
    transaction = client.transaction().expect_value("balance", 10).expect_exists("payment", False)
    transaction.expect_value("name", "a", "greater").expect_value("name", "c", "less").expect_value(
        "x", "", "not_equal"
    )
    transaction.success.increment("balance", -3).set("payment", 3).command("HSET", "h", "f", 1)
    transaction.failure.get("balance")
    result = transaction.execute()
    assert result
    assert result.results == [7, True, 1]
    # A second execute() is a new transaction, not a retry of the first.
    result = transaction.execute()
    assert not result
    assert result.results == [b"7"]
    failing = client.transaction()
    failing.success.increment("name").increment("balance")
    results = failing.execute(raise_errors=False).results
    assert (type(results[0]), results[1]) == (RequestError, 8)
    with pytest.raises(RequestError):
        failing.execute()
    assert client.get("balance") == b"9"


def test_client_reads_accept_linearizable_and_stale_read_modes(client: Client) -> None:
    client.set("k", "v")
    assert client.get("k", read_mode="linearizable") == b"v"
    assert client.pipeline(read_mode="stale").get("none").execute() == [None]
    assert client.execute("GET", "none", read_mode="stale") is None


def test_client_watching_keys_receives_new_changes_and_can_start_from_earlier_ones(client: Client) -> None:
    client.set("user:1", "old")
    with client.watch(prefix="user:", with_previous=True) as watch, client.watch("user:2") as one:
        client.set("other", 1)
        client.set("user:1", "new")
        client.increment("user:2")
        client.delete("user:1")
        stored, counted, removed = (next(watch) for _ in range(3))
        assert (stored.kind, stored.event, stored.key, stored.value) == ("stored", "set", b"user:1", b"new")
        assert (stored.type, stored.previous_type, stored.previous_value) == ("string", "string", b"old")
        assert (counted.key, counted.value, counted.previous_value) == (b"user:2", b"1", None)
        assert (removed.kind, removed.type, removed.value, removed.previous_value) == ("removed", "", None, b"new")
        assert stored.position < counted.position < removed.position
        assert next(one).value == b"1"
        position = watch.position
    assert list(watch) == []
    client.set("user:3", "x")
    with client.watch(start="user:", end="user;", position=stored.position) as again:
        assert [next(again).key for _ in range(4)] == [b"user:1", b"user:2", b"user:1", b"user:3"]
    with client.watch(prefix="", position=position) as behind:
        assert next(behind).key == b"user:3"


def test_closing_a_key_change_stream_ends_its_iteration_in_another_thread(client: Client) -> None:
    told: Queue[bytes | None] = Queue()
    with client.watch("k") as watch, ThreadPoolExecutor() as threads:
        reading = threads.submit(lambda: [told.put(change.value) for change in watch])
        client.set("k", 1)
        assert told.get(timeout=30) == b"1"
        watch.close()
        assert reading.result(30) == [None]


async def test_async_client_loses_no_key_changes_when_waiting_for_the_next_one_is_cancelled(
    awaited: AsyncClient,
) -> None:
    async with awaited.watch("k") as watch:
        for number in range(5):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.01):
                    await anext(watch)
            await awaited.set("k", number)
            assert (await anext(watch)).value == str(number).encode()


async def test_watching_keys_from_compacted_log_position_raises_compacted_error(awaited: AsyncClient) -> None:
    async with awaited.watch("k"):
        with pytest.raises(CompactedError) as raised:
            await anext(awaited.watch("k", position=Position(1, 0)))
    assert int(raised.value.metadata["first_index"]) > 1


async def test_client_lease_keeps_its_keys_alive_until_it_is_closed(awaited: AsyncClient) -> None:
    async with awaited.lease(2) as lease:
        assert lease.id in [number async for number in awaited.list_leases()]
        await awaited.set("k", "v", lease_id=lease.id)
        assert await awaited.compare_and_swap("other", None, "v", lease_id=lease.id)
        assert not await lease.wait_lost(4)  # This exceeds the TTL, so the lease depends on keep-alives.
        info = await awaited.get_lease(lease.id)
        assert 0 < info.remaining <= info.ttl == lease.ttl == 2
        assert sorted(info.keys) == [(4, b"k"), (4, b"other")]
        assert await awaited.get("k") == b"v"
    assert await awaited.exists("k", "other") == 0
    with pytest.raises(LeaseLostError):
        await awaited.get_lease(lease.id)


async def test_client_reports_externally_revoked_lease_as_lost(awaited: AsyncClient) -> None:
    lease = awaited.lease(1)
    await lease.grant()
    await awaited._run(awaited._requests.revoke_lease(lease.id))
    assert await lease.wait_lost(30)
    assert lease.is_lost
    with pytest.raises(LeaseLostError):
        await lease.close()
    lock = awaited.lock("lost", ttl=100)
    await lock.acquire()
    await awaited._run(awaited._requests.revoke_lease(lock.lease.id))
    with pytest.raises(LeaseLostError):
        await lock.__aexit__(None, None, None)
    # An exception raised inside the block takes precedence over LeaseLostError.
    await lock.acquire()
    await awaited._run(awaited._requests.revoke_lease(lock.lease.id))
    await lock.__aexit__(ValueError, ValueError(), None)


async def test_client_lock_has_one_holder_at_a_time_with_increasing_fencing_tokens(awaited: AsyncClient) -> None:
    tokens: list[int] = []
    inside = 0

    async def work() -> None:
        nonlocal inside
        async with awaited.lock("jobs") as lock:
            inside += 1
            assert inside == 1
            tokens.append(lock.token)
            assert (await awaited.get_lock("jobs"))[:2] == (lock.lease.id, lock.token)
            guarded = awaited.transaction().expect_lock("jobs", lock.token)
            guarded.success.increment("done")
            assert await guarded.execute()
            inside -= 1

    await asyncio.gather(*(work() for _ in range(8)))
    assert len(tokens) == 8
    assert tokens == sorted(tokens)
    late = awaited.transaction().expect_lock("jobs", tokens[-1])
    late.success.increment("done")
    assert not await late.execute()
    assert await awaited.get("done") == b"8"
    assert await awaited.get_lock("jobs") == (0, 0, 0)


def test_client_lock_waits_for_release_up_to_the_given_timeout(client: Client) -> None:
    with client.lease(10) as lease, client.lock("a", lease=lease) as first, client.lock("b", lease=lease) as second:
        assert first.token < second.token
        assert sorted(client.get_lease(lease.id).locks) == [b"a", b"b"]
        for wait in (0, 0.1):
            with pytest.raises(LockHeldError), client.lock("a", wait=wait):
                pass
        with ThreadPoolExecutor() as threads:
            waiting = threads.submit(client.lock("a", wait=60).acquire)
            while client.get_lock("a").waiting == 0:
                assert not waiting.done()
            first.release()
            assert waiting.result(30) > second.token
        with pytest.raises(RedanError):
            client.lock("a", wait=0).acquire()


def test_closing_client_releases_its_locks_and_ends_its_watches() -> None:
    with Client(ADDRESSES) as other:
        with Client(ADDRESSES) as client:
            client.lock("left").acquire()
            watch = client.watch("k")
            watch.begin()
        assert other.get_lock("left").lease_id == 0
        assert list(watch) == []
