"""Finds the nodes of every shard of a cluster, from the endpoints of any of them.

Guarantees: a node is used for a shard only if it has that shard's cluster id.
Leaves to the caller: calling ``close``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import cache

import grpc

from kvservice.backup.errors import BackupError, NodeError, UsageError
from kvservice.backup.source import Metadata, Source, Sources
from kvservice.state_machine.shard_plan import HOME, Plan
from redan.backup.v1 import backup_pb2


class ShardSources:
    """The nodes of all shards: those at the given endpoints, and those that other nodes name."""

    def __init__(
        self,
        endpoints: Sequence[str],
        open_channel: Callable[[str], grpc.aio.Channel],
        metadata: Metadata,
        timeout_seconds: float,
    ) -> None:
        self._endpoints = list(dict.fromkeys(endpoints))
        # One channel for each address, because a second one to a load balancer could lead to another shard.
        self._connecting = cache(open_channel), metadata, timeout_seconds
        self._by_id: dict[str, Sources] = {}
        self.given = Sources(self._endpoints, *self._connecting)
        """The endpoints as one cluster, which they are unless there are shards."""
        self.home_id = ""
        self.plan: Plan | None = None
        """The newest that an endpoint had at ``discover``."""
        self.asked: dict[str, int] = {}
        """The shard number of each cluster id at the endpoints."""

    def of(self, cluster_id: str) -> Sources:
        """Return the nodes of one shard."""
        if cluster_id not in self._by_id:
            self._by_id[cluster_id] = Sources((), *self._connecting, cluster_id=cluster_id)
        return self._by_id[cluster_id]

    def learn(self, shards: backup_pb2.ReadShardsResponse) -> None:
        """Note the addresses that a node knows."""
        for shard in shards.shards:
            self.of(shard.cluster_id).add(shard.grpc_addresses, is_given=False)

    async def discover(self) -> None:
        """Ask every endpoint which shard it belongs to. Raises BackupError."""
        answers = await asyncio.gather(*map(self._ask, self._endpoints))
        homes: set[str] = set()
        for endpoint, answer in zip(self._endpoints, answers, strict=True):
            if isinstance(answer, BackupError):
                continue
            self.learn(answer)
            self.of(answer.header.cluster_id).add([endpoint], is_given=True)
            self.asked[answer.header.cluster_id] = answer.shard
            plan = plan_of(answer)
            homes.add(answer.header.cluster_id if plan is None else plan.shards[HOME].cluster_id)
            if plan is not None and (self.plan is None or plan.version > self.plan.version):
                self.plan = plan
        if not homes:
            errors = [answer for answer in answers if isinstance(answer, BackupError)]
            final = [error for error in errors if not isinstance(error, NodeError)]
            raise final[0] if final else NodeError("; ".join(map(str, errors)))
        if len(homes) > 1:
            raise UsageError(f"the endpoints belong to different clusters: {', '.join(sorted(homes))}")
        [self.home_id] = homes

    async def _ask(self, endpoint: str) -> backup_pb2.ReadShardsResponse | BackupError:
        source = self.source_at(endpoint)
        try:
            return await source.shards()
        except BackupError as error:
            return error

    def source_at(self, endpoint: str) -> Source:
        """Return the node at an address, whichever shard it belongs to."""
        return self.given.source_at(endpoint)

    async def close(self) -> None:
        """Close all channels."""
        for sources in (self.given, *self._by_id.values()):
            await sources.close()


def plan_of(shards: backup_pb2.ReadShardsResponse) -> Plan | None:
    """Return the plan in a response; None if the cluster is not prepared for shards."""
    return Plan.decode(shards.plan) if shards.plan else None
