"""Locks on three real nodes whose leader is killed have one holder at a time, and no client waits forever."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any
from uuid import uuid4

import grpc
import pytest
from google.protobuf.duration_pb2 import Duration

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import NodeProcess

PAUSE_S = 0.05
CALL_S = 20.0
TURNS = 60
TTL = Duration(seconds=10)
WAIT = Duration(seconds=15)
PASSING = (
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.ABORTED,
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.DEADLINE_EXCEEDED,
)


class Worker:
    """Increments a number under the lock, with a write fenced by its token. It retries calls at the next node."""

    def __init__(self, endpoints: list[str]) -> None:
        self._endpoints = endpoints
        self.added = 0
        self.breaks = 0

    async def ask[T](self, call: Callable[[Any], Awaitable[T]]) -> T:
        """Retry a call until it is answered. All calls here are safe to repeat."""
        while True:
            async with grpc.aio.insecure_channel(self._endpoints[0]) as channel:
                try:
                    return await call(kv_pb2_grpc.KVServiceStub(channel))
                except grpc.aio.AioRpcError as error:
                    if error.code() not in PASSING:
                        raise
            self.breaks += 1
            self._endpoints.append(self._endpoints.pop(0))
            await asyncio.sleep(PAUSE_S)

    async def grant(self) -> int:
        """Return a new lease."""
        request = kv_pb2.LeaseGrantRequest(ttl=TTL, request_id=str(uuid4()))
        return int((await self.ask(lambda stub: stub.LeaseGrant(request, timeout=CALL_S))).lease_id)

    async def lock(self, lease: int) -> int:
        """Wait for the lock, and return the token."""
        keep = kv_pb2.LeaseKeepAliveRequest(lease_id=lease)
        request = kv_pb2.LockRequest(name=b"l", lease_id=lease, wait=WAIT)
        while True:
            await self.ask(lambda stub: stub.LeaseKeepAlive(keep, timeout=CALL_S))
            waiting = asyncio.ensure_future(self.ask(lambda stub: stub.Lock(request, timeout=CALL_S)))
            while not (await asyncio.wait([waiting], timeout=TTL.seconds / 4))[0]:
                await self.ask(lambda stub: stub.LeaseKeepAlive(keep, timeout=CALL_S))
            if (answer := waiting.result()).acquired:
                return int(answer.token)

    async def add(self, token: int) -> None:
        """Add one to the number, if the lock is still held."""
        read = kv_pb2.GetRequest(key=b"number")
        number = int((await self.ask(lambda stub: stub.Get(read, timeout=CALL_S))).value or 0)
        request = kv_pb2.TxnRequest(
            compare=[kv_pb2.Compare(key=b"l", lock_token=token)],
            success=[
                kv_pb2.Command(args=[b"SET", b"number", b"%d" % (number + 1)]),
                kv_pb2.Command(args=[b"RPUSH", b"tokens", b"%d" % token]),
            ],
            request_id=str(uuid4()),
        )
        self.added += (await self.ask(lambda stub: stub.Txn(request, timeout=CALL_S))).succeeded

    async def run(self, is_over: Callable[[], bool]) -> None:
        """Lock, increment and unlock until ``is_over`` returns true."""
        lease = await self.grant()
        unlock = kv_pb2.UnlockRequest(name=b"l", lease_id=lease)
        while not is_over():
            await self.add(await self.lock(lease))
            await self.ask(lambda stub: stub.Unlock(unlock, timeout=CALL_S))


async def test_lock_has_one_holder_at_a_time_across_failover(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, "--fsync", "os") as cluster:
        endpoints = [node.grpc_endpoint for node in cluster.nodes.values()]
        workers = [Worker([*endpoints[at % 3 :], *endpoints[: at % 3]]) for at in range(6)]
        added = lambda: sum(worker.added for worker in workers)  # noqa: E731
        tasks = [asyncio.create_task(worker.run(lambda: added() >= 2 * TURNS)) for worker in workers]
        async with asyncio.timeout(120):
            while added() < TURNS:
                await asyncio.sleep(PAUSE_S)
            leader = await asyncio.to_thread(cluster.leader)
            leader.kill()
            await asyncio.gather(*tasks)
        with cluster.running()[0].client() as client:
            assert int(client.get("number") or 0) == added()
            tokens = [int(token) for token in client.lrange("tokens", 0, -1)]
    assert tokens == sorted(set(tokens))
    assert len(tokens) == added()
    assert any(worker.breaks for worker in workers)
    assert all(worker.added for worker in workers)


@pytest.mark.nightly
async def test_lock_of_dead_client_passes_to_next_waiter_despite_failover(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, "--fsync", "os") as cluster:
        leader = cluster.leader()
        endpoints = [node.grpc_endpoint for node in cluster.followers()]
        dead, waiting = Worker([*endpoints]), Worker([*endpoints])
        old = await dead.lock(await dead.grant())
        taken = asyncio.create_task(waiting.lock(await waiting.grant()))
        look = kv_pb2.LockGetRequest(name=b"l")
        async with asyncio.timeout(120):
            while not (await dead.ask(lambda stub: stub.LockGet(look, timeout=CALL_S))).waiting:
                await asyncio.sleep(PAUSE_S)
            leader.kill()
            assert await taken > old
        await dead.add(old)
        assert dead.added == 0


@pytest.mark.nightly
def test_leases_and_locks_survive_debug_reload_and_restart(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, "--enable-debug-command", "yes") as node:

        def ask(method: str, request: Any) -> Any:
            host, port = node.addresses["grpc"]
            with grpc.insecure_channel(f"{host}:{port}") as channel:
                return getattr(kv_pb2_grpc.KVServiceStub(channel), method)(request, timeout=CALL_S)

        granted = kv_pb2.LeaseGrantRequest(ttl=Duration(seconds=600))
        lease, other = ask("LeaseGrant", granted).lease_id, ask("LeaseGrant", granted).lease_id
        ask("Set", kv_pb2.SetRequest(key=b"k", value=b"v", lease_id=lease))
        token = ask("Lock", kv_pb2.LockRequest(name=b"l", lease_id=lease)).token

        def reload() -> None:
            with node.client() as client:
                client.execute_command("DEBUG RELOAD")

        def end_and_start(end: Callable[[], object]) -> None:
            end()
            node.start()

        for begin_anew in (reload, lambda: end_and_start(node.kill), lambda: end_and_start(node.stop)):
            begin_anew()
            ask("LeaseKeepAlive", kv_pb2.LeaseKeepAliveRequest(lease_id=lease))
            found = ask("LeaseGet", kv_pb2.LeaseGetRequest(lease_id=lease, with_attached=True))
            assert ([place.key for place in found.keys], list(found.locks)) == ([b"k"], [b"l"])
            assert not ask("Lock", kv_pb2.LockRequest(name=b"l", lease_id=other)).acquired
        assert ask("LeaseRevoke", kv_pb2.LeaseRevokeRequest(lease_id=lease)).deleted == 1
        assert ask("Lock", kv_pb2.LockRequest(name=b"l", lease_id=other)).token > token
