"""The Lock, Unlock and LockGet RPCs, and transactions that succeed only for the lock's holder."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest
import pytest_asyncio
from google.protobuf.duration_pb2 import Duration

from kvservice.state_machine.tables.leases import LeaseTable
from redan.kv.v1 import kv_pb2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.local_node import DEADLINE_SECONDS, Client, LocalNode, failure_of, serving
from tests.kvservice.grpc.test_leases import lease_of

Node = tuple[LocalNode, Client]
WAIT = Duration(seconds=600)


@pytest_asyncio.fixture(params=[True, False], ids=["front", "grpc.aio"])
async def node(request: pytest.FixtureRequest) -> AsyncIterator[Node]:
    async with serving(grpc_front=request.param) as running:
        yield running


async def lock(client: Client, lease_id: int, **fields: Any) -> kv_pb2.LockResponse:
    return await client.kv.Lock(kv_pb2.LockRequest(name=b"l", lease_id=lease_id, **fields))


async def unlock(client: Client, lease_id: int) -> bool:
    return bool((await client.kv.Unlock(kv_pb2.UnlockRequest(name=b"l", lease_id=lease_id))).released)


def waiting_at(node: LocalNode) -> int:
    return node.machine.tables.of(LeaseTable).locks.count_waiting(b"l")


async def test_unlocked_grpc_lock_passes_to_next_waiter_with_increased_fencing_token(node: Node) -> None:
    running, client = node
    first, second = await lease_of(client), await lease_of(client)
    held = await lock(client, first)
    assert held.acquired
    assert held.token > 0
    assert (await lock(client, first)).token == held.token
    refused = await lock(client, second)
    assert (refused.acquired, refused.token) == (False, 0)
    waiting = asyncio.ensure_future(lock(client, second, wait=WAIT))
    await until(lambda: waiting_at(running) == 1)
    found = await client.kv.LockGet(kv_pb2.LockGetRequest(name=b"l"))
    assert (found.lease_id, found.token, found.waiting) == (first, held.token, 1)
    leased = await client.kv.LeaseGet(kv_pb2.LeaseGetRequest(lease_id=first, with_attached=True))
    assert list(leased.locks) == [b"l"]
    assert await unlock(client, first)
    passed_on = await waiting
    assert passed_on.acquired
    assert passed_on.token > held.token
    assert not await unlock(client, first)
    assert await unlock(client, second)


async def test_grpc_lock_wait_times_out_without_acquiring(node: Node) -> None:
    running, client = node
    first, second = await lease_of(client), await lease_of(client)
    await lock(client, first)
    running.start_clock()
    assert not (await lock(client, second, wait=Duration(nanos=20_000_000))).acquired
    assert waiting_at(running) == 0


async def test_grpc_lock_waiter_leaves_queue_on_cancellation_or_deadline(node: Node) -> None:
    running, client = node
    first, second, third = [await lease_of(client) for _ in range(3)]
    await lock(client, first)
    cancelled = client.kv.Lock(kv_pb2.LockRequest(name=b"l", lease_id=second, wait=WAIT))
    late = client.kv.Lock(kv_pb2.LockRequest(name=b"l", lease_id=third, wait=WAIT), timeout=DEADLINE_SECONDS)
    await until(lambda: waiting_at(running) == 2)
    cancelled.cancel()
    assert (await failure_of(late)).code is grpc.StatusCode.DEADLINE_EXCEEDED
    await until(lambda: waiting_at(running) == 0)
    assert await unlock(client, first)
    assert (await client.kv.LockGet(kv_pb2.LockGetRequest(name=b"l"))).lease_id == 0


async def test_grpc_lock_waiter_leaves_queue_when_its_connection_closes(node: Node) -> None:
    running, client = node
    first, second = await lease_of(client), await lease_of(client)
    await lock(client, first)
    async with running.channel() as channel:
        waiting = asyncio.ensure_future(lock(Client(channel), second, wait=WAIT))
        await until(lambda: waiting_at(running) == 1)
    with pytest.raises(asyncio.CancelledError):
        await waiting
    await until(lambda: waiting_at(running) == 0)


async def test_grpc_lock_passes_to_waiter_when_holder_lease_expires(node: Node) -> None:
    running, client = node
    first, second = await lease_of(client, seconds=1), await lease_of(client)
    await lock(client, first)
    running.start_clock()
    assert (await lock(client, second, wait=WAIT)).acquired
    failure = await failure_of(lock(client, first))
    assert (failure.code, failure.reason) == (grpc.StatusCode.NOT_FOUND, "LEASE_NOT_FOUND")


async def test_grpc_txn_with_fencing_token_succeeds_only_for_current_lock_holder(node: Node) -> None:
    _, client = node
    first, second = await lease_of(client), await lease_of(client)

    async def write(token: int) -> bool:
        compare = kv_pb2.Compare(key=b"l", lock_token=token)
        command = kv_pb2.Command(args=[b"SET", b"k", b"%d" % token])
        return bool((await client.kv.Txn(kv_pb2.TxnRequest(compare=[compare], success=[command]))).succeeded)

    old = (await lock(client, first)).token
    assert await write(old)
    await unlock(client, first)
    new = (await lock(client, second)).token
    assert not await write(old)
    assert await write(new)
    assert (await client.execute(b"GET", b"k")).bulk == b"%d" % new
    # A read-only transaction can also compare the lock token.
    compare = kv_pb2.Compare(key=b"l", lock_token=new)
    read = kv_pb2.TxnRequest(compare=[compare], success=[kv_pb2.Command(args=[b"GET", b"k"])])
    assert (await client.kv.Txn(read)).succeeded


@pytest.mark.parametrize(
    ("method", "request_", "field"),
    [
        ("Lock", kv_pb2.LockRequest(lease_id=1), "name"),
        ("Lock", kv_pb2.LockRequest(name=b"l"), "lease_id"),
        ("Lock", kv_pb2.LockRequest(name=b"l", lease_id=1, wait=Duration(seconds=-1)), "wait"),
        ("Unlock", kv_pb2.UnlockRequest(name=b"l"), "lease_id"),
        ("LockGet", kv_pb2.LockGetRequest(), "name"),
        (
            "Txn",
            kv_pb2.TxnRequest(
                compare=[kv_pb2.Compare(key=b"l", lock_token=1, result=kv_pb2.COMPARE_RESULT_LESS)],
            ),
            "compare[0].result",
        ),
    ],
)
async def test_grpc_lock_calls_reject_invalid_field_and_name_it(
    node: Node, method: str, request_: Any, field: str
) -> None:
    failure = await failure_of(getattr(node[1].kv, method)(request_))
    assert failure.code is grpc.StatusCode.INVALID_ARGUMENT
    assert list(failure.fields) == [field]
