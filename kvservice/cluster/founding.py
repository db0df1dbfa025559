"""Decides whether a node may serve as a cluster of its own.

It may not while there is evidence that it belongs elsewhere:

A. Its data directory is empty, and files of a Redis lie beside it. Clients would find an empty database.
B. Its directory is a cluster of one, as after a restore, but its settings name other members, which it would ignore.
C. It has saved or set aside data that a new cluster would lack: a supervisor may have restarted it, and nobody may have
   read why it stopped.
D. It starts alone on an empty directory, and a node of an existing cluster claims it as a member. It has lost its disk,
   and returns in quarantine. It waits CLAIM_SECONDS for a claim before it founds a cluster.
E. Such a claim arrives only after it has founded an empty cluster, which has fewer than ESTABLISHED_VOTERS. It
   stops serving. Without keys and other members, it starts again as in D. Otherwise an operator has to choose.
   The claim of a node that is catching up does not count here: it dials former members, and a recovered copy dials the
   members of its original.

Guarantees: a claim of case E is durable, so a restart does not undo it. A cluster that was restored, recovered, or
founded by an earlier version is never claimed: the members that it has replaced may still be running.
Leaves to the caller: passing on only the claims of callers that are allowed to be members.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from math import inf
from pathlib import Path
from typing import Final, NamedTuple

from kvservice.cluster.bootstrap import POLL_SECONDS, REMIND_SECONDS, BootstrapRefused
from kvservice.cluster.cluster_meta import ClusterMeta
from kvservice.cluster.rescued import Rescue
from kvservice.observability.logs import Event, Log
from kvservice.settings.config import Config
from kvservice.snapshots.scheduler import Scheduler
from persistence.data_dir import DAMAGED, DataDir, Founding
from replication.wiring import unconnected

CLAIM_SECONDS: Final = 2.0
"""Twice the longest pause between two attempts of a member to reach another."""
ESTABLISHED_VOTERS: Final = 3
"""Fewer may all have lost their disks together. In a cluster of so many, a claim comes from a forgotten machine."""

log = Log("cluster")


class Claim(NamedTuple):
    """A node of another cluster has taken this one for a member of that cluster."""

    cluster_id: str
    sender: str
    peer_address: str
    """Where the sender tells who the members are; empty if it belongs to another shard."""
    may_be_outdated: bool = False
    """The sender has yet to catch up. If it is right, it claims this node again once it has."""

    def __str__(self) -> str:
        return f"{self.sender} takes this node for a member of the cluster {self.cluster_id}"


def starts_alone(config: Config) -> bool:
    """Return whether the settings name no other node to found a cluster with, or to join."""
    return len(config.initial_cluster) < 2 and not config.join


def refuse_beside_redis_files(config: Config, files: Sequence[Path]) -> None:
    """Case A, for a directory without data. A node that joins gets the data of its cluster."""
    if not files or config.join:
        return
    imported = f"`redan import FOLDER/{files[0].name}`"
    if len(files) > 1:
        imported = "`redan import` with what Redis would load (the RDB file, unless it has `appendonly yes`)"
    raise BootstrapRefused(
        f"{' and '.join(map(str, files))}: this is data of Redis, and the node would serve an empty database in its "
        "place. Move it to another folder. If this node returns to a cluster that runs, that is all. Otherwise start "
        "it where no client finds it (--resp-addr 127.0.0.1:0, and no Unix socket or TLS port), run "
        f"{imported}, and restart it as usual"
    )


def refuse_other_members(config: Config, directory: DataDir, cluster_meta: ClusterMeta) -> None:
    """Case B. A node that has ever had other members keeps its settings."""
    members = {*cluster_meta.configuration.members, *cluster_meta.latest.members, *directory.meta.peer_generations}
    if members == {config.name} and not starts_alone(config):
        flag = "--join" if config.join else "--initial-cluster"
        raise BootstrapRefused(
            f"{config.data_dir} holds a cluster of its own, as after a restore, and cannot become part of the one in "
            f"{flag}. Keep the data on one node only, start that node without {flag} and with --advertise-peer-addr, "
            "and start the others on empty directories with --join"
        )


def refuse_beside_own_data(config: Config, rescues: Sequence[Rescue], snapshot_index: int, *, has_damage: bool) -> None:
    """Case C, for a node that starts alone. ``snapshot_index`` is 0 unless it would found a cluster on a snapshot."""
    if rescues and (not snapshot_index or snapshot_index < rescues[0].last_index):
        raise BootstrapRefused(
            f"the log of this node was deleted, and it founds no new cluster beside {rescues[0].folder}: start it with "
            f"--join if its cluster still runs; {rescues[0].advice(config)}"
        )
    if has_damage and not snapshot_index:
        raise BootstrapRefused(
            f"the data of this node is in {config.data_dir / DAMAGED}: start it with its usual --initial-cluster or "
            f"--join, or run `redan restore {config.data_dir} --data-dir NEW`"
        )


def is_abandoned(directory: DataDir, cluster_meta: ClusterMeta) -> bool:
    """Return whether a directory holds a cluster that was founded by mistake (case E)."""
    return directory.meta.founding.cluster_id == cluster_meta.cluster_id and bool(directory.meta.founding.claim)


def leave_abandoned(directory: DataDir) -> None:
    """Move the files of such a cluster aside. Raises BootstrapRefused if it was in use, and DiskFailed."""
    founding, path, name = directory.meta.founding, directory.path, directory.identity.decode()
    if founding.is_in_use:
        raise BootstrapRefused(
            f"{founding.claim}, but this node has founded a cluster of its own on an empty directory, which has taken "
            f"writes or members. To return, move {path} away and start this node with --join, and do the same on any "
            f"node that has joined it. To keep a separate cluster, run `redan recover {path} --name {name} --yes`"
        )
    directory.abandon_cluster(founding.cluster_id)


class Claims:
    """Cases D and E."""

    def __init__(self, directory: DataDir, scheduler: Scheduler) -> None:
        self._directory = directory
        self._scheduler = scheduler
        self._latest: Claim | None = None
        self._is_founded = False
        self.late: Claim | None = None
        """The claim that has stopped this node."""
        self.voters_before_start = 0
        """A restart goes through the earlier configurations again, and reaches the last only once there is a leader."""
        self.count_voters: Callable[[], int] = unconnected()
        self.stop_serving: Callable[[], None] = unconnected()

    def received(self, claim: Claim) -> None:
        """Take a claim."""
        if claim.peer_address:
            self._latest = claim
        if self._is_founded and self.late is None and not (claim.may_be_outdated or self._is_established()):
            log.error(Event.CLUSTER_MISTAKEN, text=f"{claim}, so this node has lost its disk; it stops serving")
            self.late = claim
            self.stop_serving()

    def _is_established(self) -> bool:
        return max(self.count_voters(), self.voters_before_start) >= ESTABLISHED_VOTERS

    def watch(self, cluster_id: str) -> None:
        """Note that the node has read its log, and begins to serve this cluster."""
        self._is_founded = self._directory.meta.founding.cluster_id == cluster_id
        # The peer port opens before the node knows its cluster. Until then, its own members seem to claim it.
        if self._latest is not None and self._latest.cluster_id != cluster_id:
            self.received(self._latest)

    async def answer(
        self, come_back: Callable[[Claim], Awaitable[ClusterMeta | None]], seconds: float
    ) -> ClusterMeta | None:
        """Return to the cluster of a member that claims this node within ``seconds``; return None if none does."""
        while (claim := await self._next_claim(seconds)) is not None:
            if (cluster_meta := await come_back(claim)) is not None:
                return cluster_meta
            # The cluster exists, even though that member does not answer now.
            seconds = inf
        return None

    async def _next_claim(self, seconds: float) -> Claim | None:
        scheduler = self._scheduler
        began_s = reminded_s = scheduler.now()
        while self._latest is None and scheduler.now() - began_s < seconds:
            await scheduler.sleep(POLL_SECONDS / 2)
            if scheduler.now() - reminded_s >= REMIND_SECONDS:
                reminded_s = scheduler.now()
                missing = (
                    "the members of the cluster that takes this node for one of them; if none is left, restore a "
                    "backup, or start on an empty directory to found a new cluster"
                )
                log.info(Event.CLUSTER_AWAITED, missing=missing, seconds=round(reminded_s - began_s))
        claim, self._latest = self._latest, None
        return claim

    def record_late(self, *, is_in_use: bool) -> None:
        """Store the claim that has stopped this node, for its next start. Blocks; raises DiskFailed."""
        self._directory.write_founding(Founding(self._directory.meta.founding.cluster_id, str(self.late), is_in_use))
