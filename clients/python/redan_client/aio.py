"""The client for asyncio.

Guarantees: an address that the caller did not give gets only Status, until the right cluster has answered on that
connection. Every other call to it names that cluster, so that a node of another one refuses it. Only lease renewal runs
in the background. A write that is cancelled may still be applied.
Leaves to the caller: closing, or a with statement.
Reference: redan_client.requests (what calls mean), policy (what is repeated), routes (who is asked), connections.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from time import monotonic
from types import TracebackType
from typing import Any, Final, Self

import grpc
import grpc.aio

from redan_client.calls import Argument, Call, ReadMode, Seconds, Text, encoded, expiry, to_seconds
from redan_client.channels import credentials_of, open_channel
from redan_client.collections_aio import AsyncCollections
from redan_client.connections import Checkout, Connection, Connections
from redan_client.coordination_requests import LeaseInfo, LockInfo
from redan_client.errors import NotAppliedError, RedanError, RequestError, error_of_failure
from redan_client.leases_aio import AsyncLease, AsyncLock
from redan_client.policy import Attempts, Settings, is_node_at_fault
from redan_client.range_requests import PAGE_KEYS_MAX, Position, RangeEntry, Swap, keys_between
from redan_client.requests import Entry, ExpireCondition, Requests, SetCondition, Versioned
from redan_client.routes import Routes
from redan_client.scans_aio import streamed
from redan_client.sending_aio import AsyncPipeline, AsyncTransaction
from redan_client.stubs import cluster_pb2, cluster_pb2_grpc, shard_pb2, shard_pb2_grpc
from redan_client.tls import Tls
from redan_client.watches_aio import AsyncWatch

DEFAULT_SETTINGS: Final = Settings()


class AsyncClient(AsyncCollections):
    """The client for asyncio.

    It reads and writes keys of a cluster, and connects on the first call.
    """

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        user: str | None = None,
        password: str | None = None,
        tls: Tls | None = None,
        database: int = 0,
        request_ids: bool = True,
        settings: Settings = DEFAULT_SETTINGS,
    ) -> None:
        """Create a client, given the host:port addresses of one or more nodes.

        Raise ValueError for an invalid address, or if a password without a user is not printable ASCII.

        Without a user the password is that of the default user. With tls every connection uses TLS. Without
        request_ids, a write with an unknown outcome is not retried, and raises OutcomeUnknownError.
        """
        self._routes = Routes(addresses)
        self._requests = Requests(database, request_ids=request_ids)
        self._settings = settings
        self._metadata = credentials_of(password, user)
        self._connections = Connections(lambda address: open_channel(grpc.aio, address, tls))
        self._opened: set[AsyncLease | AsyncWatch] = set()
        """What is closed with the client."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """End all open leases and watches, and close all connections."""
        for opened in list(self._opened):
            with suppress(RedanError):
                await opened.close()
        for channel in self._connections.take_channels():
            await channel.close()

    async def get(self, key: Text, *, read_mode: ReadMode | None = None) -> bytes | None:
        """Return the string at a key, or None if there is none."""
        return await self._run(self._requests.get(key).reading(read_mode))

    async def get_versioned(self, key: Text, *, read_mode: ReadMode | None = None) -> Versioned:
        """Return a key of any type together with its version, which a transaction can compare."""
        return await self._run(self._requests.get_versioned(key).reading(read_mode))

    async def version(self, key: Text, *, read_mode: ReadMode | None = None) -> int:
        """Return the version of a key of any type, 0 if it does not exist. Every change increases it."""
        return await self._run(self._requests.version(key).reading(read_mode))

    async def set(
        self,
        key: Text,
        value: Argument,
        *,
        ttl: Seconds | None = None,
        expire_at: datetime | None = None,
        keep_ttl: bool = False,
        lease_id: int | None = None,
        condition: SetCondition = "always",
    ) -> bool:
        """Store a string, optionally with a TTL, an expiry time or a lease; return whether it was stored."""
        expires = expiry(ttl, expire_at, keep_ttl, lease_id)
        return await self._run(self._requests.set(key, value, condition, expires))

    async def swap(
        self,
        key: Text,
        value: Argument,
        *,
        ttl: Seconds | None = None,
        expire_at: datetime | None = None,
        keep_ttl: bool = False,
        lease_id: int | None = None,
    ) -> bytes | None:
        """Store a string and return the previous value."""
        return await self._run(self._requests.swap(key, value, expiry(ttl, expire_at, keep_ttl, lease_id)))

    async def compare_and_swap(
        self,
        key: Text,
        expected: Argument | None,
        value: Argument | None,
        *,
        ttl: Seconds | None = None,
        expire_at: datetime | None = None,
        keep_ttl: bool = False,
        lease_id: int | None = None,
    ) -> Swap:
        """Store a string atomically if the key has the expected value; the result is truthy if it was stored.

        If expected is None, the key must not exist. If value is None, the key is deleted.
        """
        expires = expiry(ttl, expire_at, keep_ttl, lease_id)
        return await self._run(self._requests.compare_and_swap(key, expected, value, expires))

    async def delete(self, *keys: Text) -> int:
        """Remove keys atomically; return how many were removed."""
        return await self._run(self._requests.delete(keys))

    async def exists(self, *keys: Text, read_mode: ReadMode | None = None) -> int:
        """Return how many of the keys exist."""
        return await self._run(self._requests.exists(keys).reading(read_mode))

    async def increment(self, key: Text, delta: int = 1) -> int:
        """Increment the integer at a key (0 if missing); return the new value."""
        return await self._run(self._requests.increment(key, delta))

    async def expire(
        self,
        key: Text,
        *,
        ttl: Seconds | None = None,
        at: datetime | None = None,
        condition: ExpireCondition = "always",
    ) -> bool:
        """Set a key's TTL in seconds, or its expiry time; return whether it was set."""
        if (ttl is None) == (at is None):
            raise ValueError("either ttl or at is needed")
        return await self._run(self._requests.expire(key, ttl, at, condition))

    async def persist(self, key: Text) -> bool:
        """Remove the expiry time of a key; return whether there was one."""
        return await self._run(self._requests.expire(key, None, None, "always"))

    async def ttl(self, key: Text, *, read_mode: ReadMode | None = None) -> float | None:
        """Return a key's TTL in seconds: NEVER (infinite) if it has none, and None if the key does not exist."""
        return await self._run(self._requests.ttl(key).reading(read_mode))

    async def get_many(self, *keys: Text, read_mode: ReadMode | None = None) -> list[bytes | None]:
        """Return the strings at several keys, read atomically."""
        return await self._run(self._requests.get_many(keys).reading(read_mode))

    async def set_many(self, entries: Mapping[Any, Argument], *, if_all_absent: bool = False) -> bool:
        """Store several strings atomically; return whether they were stored."""
        return await self._run(self._requests.set_many(entries, if_all_absent))

    async def scan(
        self, match: Text = "", *, with_values: bool = False, page_size: int = 0, read_mode: ReadMode | None = None
    ) -> AsyncIterator[Entry]:
        """Yield the keys that match a Redis glob pattern, all of them by default.

        A key that exists throughout the iteration is yielded at least once.
        """
        token = ""
        while True:
            call = self._requests.scan(match, with_values, page_size, token).reading(read_mode)
            entries, token = await self._run(call)
            for entry in entries:
                yield entry
            if not token:
                return

    def scan_stream(
        self, match: Text = "", *, with_values: bool = False, page_size: int = 0, read_mode: ReadMode | None = None
    ) -> AsyncIterator[Entry]:
        """Like `scan`, but use one gRPC stream instead of a call per page.

        If the stream breaks, it resumes where it stopped, on any node.
        """
        return streamed(self, self._requests.scan_stream(match, with_values, page_size, read_mode))

    async def range(
        self,
        *,
        prefix: Text | None = None,
        start: Text | None = None,
        end: Text | None = None,
        limit: int = 0,
        reverse: bool = False,
        keys_only: bool = False,
        page_size: int = 0,
        read_mode: ReadMode | None = None,
    ) -> AsyncIterator[RangeEntry]:
        """Yield keys in byte order: all, those with a prefix, or those from start up to end, exclusive.

        limit is the maximum number of keys, or 0 for all. A key that exists throughout the iteration is yielded exactly
        once.
        """
        keys, token, left = keys_between(prefix, start, end), "", limit
        size = min(page_size or limit, limit or page_size, PAGE_KEYS_MAX)
        while True:
            call = self._requests.range(keys, size, reverse, keys_only, token).reading(read_mode)
            entries, token = await self._run(call)
            if limit:
                entries = entries[:left]
                left -= len(entries)
            for entry in entries:
                yield entry
            if not token or (limit and not left):
                return

    async def delete_range(
        self, *, prefix: Text | None = None, start: Text | None = None, end: Text | None = None, limit: int = 0
    ) -> int:
        """Remove the keys with a prefix, or from start up to end, exclusive, atomically; return how many were removed.

        A positive limit removes only the first limit keys. With 0, the call fails if the range has more than 100,000
        keys. Prefix "" means all keys.
        """
        keys = keys_between(prefix, start, end)
        if not keys:
            raise ValueError("a prefix, start or end is needed")
        return await self._run(self._requests.delete_range(keys, limit))

    async def execute(self, *args: Argument, read_mode: ReadMode | None = None) -> Any:
        """Run any command of the Redis API and return its reply."""
        return await self._run(self._requests.execute(args).reading(read_mode))

    def pipeline(self, *, read_mode: ReadMode | None = None) -> AsyncPipeline:
        """Return an empty pipeline: commands that are sent together, which is by far the fastest way to send many."""
        return AsyncPipeline(self, read_mode)

    def transaction(self) -> AsyncTransaction:
        """Return an empty transaction: commands that run atomically, depending on conditions on keys."""
        return AsyncTransaction(self)

    def watch(
        self,
        key: Text | None = None,
        *,
        prefix: Text | None = None,
        start: Text | None = None,
        end: Text | None = None,
        with_previous: bool = False,
        position: Position | None = None,
    ) -> AsyncWatch:
        """Return an iterator over changes to one key, to keys with a prefix, or to keys from start to end, exclusive.

        The watch starts now, or at position if one is given. with_previous adds the previous values. If its node fails,
        it resumes on another one, without missing or repeating a change. Raises CompactedError for changes that no node
        has retained. A with statement starts it at once, and closes it at the end.
        """
        keys = keys_between(prefix, start, end)
        if (key is not None) == bool(keys):
            raise ValueError("either a key, a prefix, or start and end are needed")
        if key is not None:
            keys = {"key": encoded(key)}
        return AsyncWatch(self, self._requests.watch(keys, with_previous, position))

    def lease(self, ttl: Seconds) -> AsyncLease:
        """Return a lease, a TTL shared by keys and locks, as a context manager that renews it until the block exits.

        If this program ends or loses its connection, its keys and locks expire after ttl seconds. ttl must be between 1
        second and 30 days.
        """
        return AsyncLease(self, to_seconds(ttl))

    async def get_lease(self, lease_id: int, *, read_mode: ReadMode | None = None) -> LeaseInfo:
        """Return the state of a lease. Raise LeaseLostError if it has ended."""
        return await self._run(self._requests.get_lease(lease_id).reading(read_mode))

    async def list_leases(self, *, read_mode: ReadMode | None = None) -> AsyncIterator[int]:
        """Yield the ids of all leases, in the order of their creation."""
        token = ""
        while True:
            entries, token = await self._run(self._requests.list_leases(token).reading(read_mode))
            for entry in entries:
                yield entry
            if not token:
                return

    def lock(
        self,
        name: Text,
        *,
        ttl: Seconds = 10.0,
        wait: Seconds | None = None,
        lease: AsyncLease | None = None,
    ) -> AsyncLock:
        """Return a distributed lock, as a context manager that acquires and releases it.

        On entry it blocks until the lock is free. If wait is given, it raises LockHeldError after that many seconds. If
        this program ends or loses its connection, the lock is released after ttl seconds. Its fencing token is greater
        than that of every earlier holder, so writes of an earlier holder can be rejected; see
        `transaction().expect_lock`. If you pass a lease, that lease holds the lock and ttl is ignored.
        """
        return AsyncLock(self, name, to_seconds(ttl), None if wait is None else to_seconds(wait), lease)

    async def get_lock(self, name: Text, *, read_mode: ReadMode | None = None) -> LockInfo:
        """Return the holder of a lock and the number of waiting clients."""
        return await self._run(self._requests.get_lock(name).reading(read_mode))

    async def status(self) -> cluster_pb2.StatusResponse:
        """Return the status of the cluster, as one of its nodes sees it."""
        attempts = self._attempts(only_reads=True)
        while True:
            for address in self._routes.candidates(monotonic()):
                try:
                    with self._connections.checkout(address) as checkout:
                        return await self._ask_status(checkout, attempts.seconds(monotonic()))
                except RequestError:
                    raise
                except RedanError as failure:
                    error = failure
                    self._failed(address)
            await asyncio.sleep(attempts.pause_after(error, monotonic(), runs_once=True))

    async def _run[T](self, call: Call[T], settings: Settings | None = None) -> T:
        """Make a call, as often as is safe. Raise RedanError."""
        attempts = self._attempts(settings, only_reads=call.only_reads, waits=call.waits)
        while True:
            address = await self._find(attempts)
            if not call.only_reads and getattr(call.request, "request_id", None):
                attempts.set_age(call.request, monotonic())
            try:
                with self._connections.checkout(address, may_wait=call.may_block or call.waits > 0) as checkout:
                    send = getattr((await self._verified(checkout, attempts)).kv, call.method)
                    seconds = attempts.seconds(monotonic())
                    response = await send(call.request, timeout=seconds, metadata=checkout.metadata)
            except (grpc.RpcError, RedanError) as failure:
                await self._pause(attempts, address, error_of_failure(failure), runs_once=call.runs_once)
            else:
                self._routes.answered(response.header)
                return call.read(response)

    def _attempts(self, settings: Settings | None = None, *, only_reads: bool = False, waits: float = 0.0) -> Attempts:
        return Attempts(settings or self._settings, monotonic(), random.random, only_reads=only_reads, waits=waits)

    async def _pause(self, attempts: Attempts, address: str, error: RedanError, *, runs_once: bool) -> None:
        """Wait until the next attempt. Raise the error if there is none."""
        if is_node_at_fault(error):
            self._failed(address)
        await asyncio.sleep(attempts.pause_after(error, monotonic(), runs_once=runs_once))

    def _failed(self, address: str) -> None:
        self._routes.failed(address, monotonic())
        self._connections.forget_ids(address)

    async def _find(self, attempts: Attempts) -> str:
        """Return the node to ask: the leader, if any reachable node knows it."""
        if target := self._routes.target():
            return target
        candidates = self._routes.candidates(monotonic())
        leaderless: tuple[str, cluster_pb2.StatusResponse] | None = None
        for address in candidates:
            try:
                with self._connections.checkout(address) as checkout:
                    status = await self._ask_status(checkout, attempts.probe_seconds(monotonic()))
            except RequestError:
                # A user may lack the right to Status. Any node passes calls on to the leader.
                self._routes.use(address)
                return address
            except RedanError:
                self._failed(address)
            else:
                if status.leader:
                    return self._routes.learned(address, status, monotonic())
                # It may be cut off, and would answer stale reads with old values for as long as that lasts.
                leaderless = leaderless or (address, status)
        return self._routes.learned(*leaderless, monotonic()) if leaderless else candidates[0]

    async def _verified(self, checkout: Checkout, attempts: Attempts) -> Connection:
        """Return the connection for any call but Status. Raise NotAppliedError unless the right cluster is there."""
        checkout.metadata = self._metadata
        if checkout.address not in self._routes.given:
            cluster_id = checkout.connection.cluster_id
            if not self._routes.is_own(cluster_id):
                cluster_id = (await self._ask_status(checkout, attempts.probe_seconds(monotonic()))).cluster_id
            checkout.metadata += (("redan-cluster-id", cluster_id or ""),)
        return checkout.connection

    async def _ask_status(self, checkout: Checkout, seconds: float) -> cluster_pb2.StatusResponse:
        """Return the status of a node of this cluster. Raise RedanError; a RequestError only for a given address."""
        address, connection = checkout.address, checkout.connection
        stub: Any = cluster_pb2_grpc.ClusterServiceStub(connection.channel)
        try:
            status: cluster_pb2.StatusResponse = await stub.Status(
                cluster_pb2.StatusRequest(), timeout=seconds, metadata=self._metadata
            )
        except grpc.RpcError as failure:
            error = error_of_failure(failure)
            if address in self._routes.given:
                raise error from None
            raise NotAppliedError(f"{address} did not name its cluster: {error}", code="UNAVAILABLE") from None
        connection.cluster_id = status.cluster_id
        self._routes.identified(address, status.cluster_id)
        if address not in self._routes.given and not self._routes.is_own(status.cluster_id):
            raise NotAppliedError(f"{address} leads to another cluster, {status.cluster_id}", code="UNAVAILABLE")
        return status

    async def _learn_shards(self, address: str, attempts: Attempts) -> None:
        """Ask a node for the cluster ids of all shards. Without them, other shards are used only at given addresses."""
        with suppress(grpc.RpcError, RedanError), self._connections.checkout(address) as checkout:
            stub: Any = shard_pb2_grpc.ShardServiceStub((await self._verified(checkout, attempts)).channel)
            listed = await stub.ListShards(
                shard_pb2.ListShardsRequest(), timeout=attempts.probe_seconds(monotonic()), metadata=checkout.metadata
            )
            self._routes.learned_shards(shard.cluster_id for shard in listed.shards)
