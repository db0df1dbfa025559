"""The start of a first node that has lost its disk, and whose settings name no other member (cluster/founding).

The members dial it once a second, as their links do. If it founds a cluster of its own before one gets through, it has
only that cluster's metadata here, and no clients: the checkers know of one cluster.

Guarantees: a node that founds or keeps a cluster of its own after a member has reached it breaks a rule.
"""

from __future__ import annotations

from math import inf
from typing import Any, Final

from kvservice.cluster import cluster_meta as meta_format
from kvservice.cluster.cluster_meta import ClusterMeta
from kvservice.cluster.founding import CLAIM_SECONDS, Claim, Claims, is_abandoned, leave_abandoned
from kvservice.cluster.opening import stored_cluster_meta
from kvservice.simulation.host import Host, Killed
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.scheduler import SimulatedScheduler
from persistence.data_dir import DataDir, Founding
from replication.core.membership import Configuration

OWN_CLUSTER: Final = "founded by mistake"
DIAL_SECONDS_MAX: Final = 1.0


class LoneStart:
    """One such start."""

    def __init__(
        self, host: Host[Any], scheduler: SimulatedScheduler, directory: DataDir, member_meta: ClusterMeta
    ) -> None:
        self._host = host
        self._scheduler = scheduler
        self._directory = directory
        self._member_meta = member_meta
        self._claims = Claims(directory, scheduler)
        self._claims.count_voters = lambda: 1
        self._claims.stop_serving = self._stop
        self._was_reached = self._has_returned = False

    async def run(self) -> None:
        """Return once the node may enter the real cluster. Ends the process if it has to start again first."""
        host, scheduler, directory, claims = self._host, self._scheduler, self._directory, self._claims
        scheduler.spawn(self._be_dialed())
        found = stored_cluster_meta(directory)
        if found is None or is_abandoned(directory, found):
            if found is not None:
                await scheduler.in_thread(leave_abandoned, directory)
            if await claims.answer(self._come_back, CLAIM_SECONDS if found is None else inf):
                self._has_returned = True
                host.world.count("first nodes that returned")
                return
            directory.write_founding(Founding(OWN_CLUSTER))
            alone = Configuration((host.name,))
            directory.write_cluster_meta(meta_format.encode(ClusterMeta(OWN_CLUSTER, alone)))
            host.world.count("clusters founded by mistake")
        claims.watch(OWN_CLUSTER)
        while not self._was_reached:
            await scheduler.sleep(DIAL_SECONDS_MAX)
        raise RuleBroken("one cluster", f"{host.name} keeps a cluster of its own, although a member dials it")

    async def _come_back(self, _claim: Claim) -> ClusterMeta:
        return self._member_meta

    async def _be_dialed(self) -> None:
        name, world = self._host.name, self._host.world
        while not self._has_returned:
            await self._scheduler.sleep(DIAL_SECONDS_MAX * self._host.random.random())
            for other in world.configuration.members:
                if world.network.is_attached(other) and not world.network.connection(other, name).cut:
                    self._was_reached = True
                    self._claims.received(Claim(self._member_meta.cluster_id, other, other))

    def _stop(self) -> None:
        self._claims.record_late(is_in_use=False)
        raise Killed
