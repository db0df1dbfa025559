"""The gRPC client of `redan backup`: finds the cluster's nodes and calls their BackupService.

Guarantees: all nodes used in a run belong to one cluster, also after a connection was made again. Every piece is
verified against the node's checksum. No call waits longer than the timeout for its next response.
Leaves to the caller: retrying after a NodeError.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import aclosing, contextmanager
from typing import Any, Final

import google_crc32c
import grpc
import msgspec
from google.protobuf.message import Message

from kvservice.backup.catalog import Snapshot
from kvservice.backup.errors import BackupError, MixedEndpointsError, NodeError, NotKeptError
from kvservice.cluster.client import ADVICE_FOR_OLD_CLUSTERS, explained, naming
from kvservice.errors import WrongCluster
from kvservice.settings.printable import printable
from redan.backup.v1 import backup_pb2, backup_pb2_grpc
from redan.cluster.v1 import cluster_pb2, cluster_pb2_grpc
from replication.aio_reads import shielded
from replication.core.messages import Entry

STATUS_SECONDS: Final = 5.0
"""How long an unresponsive node can delay the choice of a node."""
_RETRYABLE: Final = (
    "UNAVAILABLE",
    "DEADLINE_EXCEEDED",
    "ABORTED",
    "CANCELLED",
    "RESOURCE_EXHAUSTED",
    "INTERNAL",
    "UNKNOWN",
)
"""Status codes after which another attempt may succeed."""
OTHER_CLUSTER: Final = "the address now belongs to a node of another cluster"

Metadata = tuple[tuple[str, str], ...]


class Source:
    """One node. Calls raise NodeError, or BackupError if no other node would do better."""

    def __init__(self, endpoint: str, channel: grpc.aio.Channel, metadata: Metadata, timeout_seconds: float) -> None:
        self.endpoint = endpoint
        self.channel = channel
        self.status = cluster_pb2.StatusResponse()
        """As of the last ``refresh``."""
        self.failures = 0
        self._backup: Any = backup_pb2_grpc.BackupServiceStub(channel)
        self._cluster: Any = cluster_pb2_grpc.ClusterServiceStub(channel)
        self._metadata = metadata
        self._timeout_seconds = timeout_seconds

    @property
    def is_leader(self) -> bool:
        """Whether the node was the leader at the last ``refresh``."""
        return self.status.role == cluster_pb2.ROLE_LEADER

    @property
    def _named(self) -> Metadata:
        """The metadata for every call but Status."""
        return naming(self.status.cluster_id, self._metadata)

    def __str__(self) -> str:
        return f"{self.status.node} ({'leader' if self.is_leader else 'follower'}, {self.endpoint})"

    async def refresh(self) -> None:
        """Ask for the node's status. Refuse a node that would not check which cluster a call names."""
        seconds = min(STATUS_SECONDS, self._timeout_seconds)
        with self._mapping_errors():
            status = await self._cluster.Status(cluster_pb2.StatusRequest(), metadata=self._metadata, timeout=seconds)
        if not status.header.feature_level:
            raise BackupError(f"{self.endpoint}: the node is older than 0.7.0. {ADVICE_FOR_OLD_CLUSTERS}")
        self.status = status

    async def begin(self) -> int:
        """Wait until the node has every acknowledged write; return the index of an entry after them."""
        return int((await self._call(self._backup.BeginBackup, backup_pb2.BeginBackupRequest())).index)

    async def shards(self, *, with_slots: bool = False) -> backup_pb2.ReadShardsResponse:
        """Return what the node knows of shards."""
        request = backup_pb2.ReadShardsRequest(with_slots=with_slots)
        response: backup_pb2.ReadShardsResponse = await self._call(self._backup.ReadShards, request)
        return response

    async def adopt(self, version: int, plan: bytes) -> None:
        """Replace that version of the shard's plan. With no plan, only wait until the node has every write."""
        await self._call(self._backup.AdoptPlan, backup_pb2.AdoptPlanRequest(version=version, plan=plan))

    async def record(self, target: str, snapshots: list[Snapshot], log_index: int) -> None:
        """Record in the cluster the newest of a target's snapshots, and which is the oldest."""
        request = backup_pb2.RecordBackupRequest(
            target=printable(target)[:1024],
            snapshot_index=snapshots[-1].index,
            size_bytes=snapshots[-1].size_bytes,
            log_index=log_index,
            oldest_snapshot_index=snapshots[0].index,
        )
        await self._call(self._backup.RecordBackup, request)

    async def snapshot(self, resume: Snapshot | None, offset: int) -> AsyncGenerator[int | Snapshot | bytes]:
        """Yield counts of saved keys as progress, then the snapshot's metadata, then its bytes from ``offset``."""
        request = backup_pb2.ReadSnapshotRequest(resume=msgspec.to_builtins(resume), offset=offset)
        async with aclosing(self._stream(self._backup.ReadSnapshot, request)) as responses:
            async for response in responses:
                if response.HasField("file"):
                    yield msgspec.convert(response.file, Snapshot, from_attributes=True)
                else:
                    yield self._checked(response.content, response.crc32c) or response.keys_saved

    async def log(self, first_index: int) -> AsyncGenerator[Entry]:
        """Yield the committed entries that the node currently has, starting at ``first_index``."""
        request = backup_pb2.ReadLogRequest(first_index=first_index)
        index, pieces = first_index, []
        async with aclosing(self._stream(self._backup.ReadLog, request)) as responses:
            async for response in responses:
                for entry in response.entries:
                    if entry.index != index:
                        raise NodeError(f"{self.endpoint}: sent entry {entry.index} instead of {index}")
                    pieces.append(self._checked(entry.payload, entry.crc32c))
                    if not entry.continues:
                        yield Entry(entry.term, index, entry.kind, entry.stamp_ms, b"".join(pieces))
                        index, pieces = index + 1, []

    def _require_cluster(self, cluster_id: str) -> None:
        if cluster_id != self.status.cluster_id:
            raise NodeError(f"{self.endpoint}: {OTHER_CLUSTER}")

    async def _call(self, method: Any, request: Message) -> Any:
        with self._mapping_errors():
            return await method(request, metadata=self._named, timeout=self._timeout_seconds)

    async def _stream(self, method: Any, request: Message) -> AsyncGenerator[Any]:
        call = method(request, metadata=self._named)
        try:
            while True:
                with self._mapping_errors():
                    async with asyncio.timeout(self._timeout_seconds):
                        response = await shielded(call.read())
                if not isinstance(response, backup_pb2.ReadSnapshotResponse | backup_pb2.ReadLogResponse):
                    return
                self._require_cluster(response.header.cluster_id)
                yield response
        finally:
            call.cancel()

    def _checked(self, content: bytes, crc32c: int) -> bytes:
        if google_crc32c.value(content) != crc32c:
            raise NodeError(f"{self.endpoint}: a message was corrupted in transit")
        return content

    @contextmanager
    def _mapping_errors(self) -> Iterator[None]:
        try:
            yield
        except TimeoutError:
            raise NodeError(f"{self.endpoint}: timed out") from None
        except grpc.aio.AioRpcError as error:
            failure = explained(self.endpoint, error)[0]
            if failure.reason == WrongCluster.reason:
                raise NodeError(f"{self.endpoint}: {OTHER_CLUSTER}") from None
            if failure.reason == "NOT_KEPT":
                raise NotKeptError(failure) from None
            raise (NodeError if error.code().name in _RETRYABLE else BackupError)(failure) from None


class Sources:
    """The nodes of one cluster: the given endpoints, and the members that they list."""

    def __init__(
        self,
        endpoints: Sequence[str],
        open_channel: Callable[[str], grpc.aio.Channel],
        metadata: Metadata,
        timeout_seconds: float,
        cluster_id: str = "",
    ) -> None:
        self._endpoints = list(dict.fromkeys(endpoints))
        self._open: Callable[[str], Source] = lambda endpoint: Source(
            endpoint, open_channel(endpoint), metadata, timeout_seconds
        )
        self._known: dict[str, Source] = {}
        self._members: dict[str, str] = {}
        """Each member's address by name, kept for when all the endpoints are down."""
        self._reported: list[str] = []
        """The addresses that nodes of other shards have named."""
        self.cluster_id = cluster_id

    def add(self, addresses: Sequence[str], *, is_given: bool) -> None:
        """Add endpoints, or replace the addresses that other shards have named, which may be outdated."""
        if is_given:
            self._endpoints = list(dict.fromkeys([*self._endpoints, *addresses]))
        elif addresses:
            self._reported = [*addresses]

    def source_at(self, endpoint: str) -> Source:
        """Return the node at an address, without asking it anything."""
        if endpoint not in self._known:
            self._known[endpoint] = self._open(endpoint)
        return self._known[endpoint]

    async def find(self, *, with_members: bool) -> list[Source]:
        """Return the nodes that answer, at least one: the ready ones first, and among those the endpoints."""
        found, errors = await self._ask(self._endpoints)
        for source in found:
            self.cluster_id = self.cluster_id or source.status.cluster_id
            if source.status.cluster_id != self.cluster_id:
                raise MixedEndpointsError(
                    f"{source.endpoint} belongs to the cluster {source.status.cluster_id}, not to {self.cluster_id}"
                )
            self._members = {member.name: member.grpc_address for member in source.status.members}
        if with_members:
            names = {source.status.node for source in found}
            addresses = [address for name, address in self._members.items() if address and name not in names]
            addresses = list(dict.fromkeys([*addresses, *self._reported]))
            others, failures = await self._ask([address for address in addresses if address not in self._endpoints])
            errors = errors if self._endpoints else failures
            found += [source for source in others if source.status.cluster_id == self.cluster_id]
        if not found:
            final = [error for error in errors if not isinstance(error, NodeError)]
            raise final[0] if final else NodeError("; ".join(map(str, errors)) or self._unknown())
        return sorted(found, key=lambda source: (bool(source.status.not_ready), not source.status.leader))

    def _unknown(self) -> str:
        return f"no node of the shard with the cluster id {self.cluster_id} is known; add one to --endpoint"

    async def _ask(self, endpoints: list[str]) -> tuple[list[Source], list[BackupError]]:
        async def ask(endpoint: str) -> Source | BackupError:
            source = self.source_at(endpoint)
            try:
                await source.refresh()
            except BackupError as error:
                return error
            return source

        results = await asyncio.gather(*map(ask, endpoints))
        return [one for one in results if isinstance(one, Source)], [
            one for one in results if not isinstance(one, Source)
        ]

    def forget_failures(self) -> None:
        """Reset every node's failure count."""
        for source in self._known.values():
            source.failures = 0

    async def close(self) -> None:
        """Close all channels."""
        for source in self._known.values():
            await source.channel.close()
