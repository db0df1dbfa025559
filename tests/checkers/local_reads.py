"""Counts the reads that nodes answer under their read leases, because a run without any says nothing about leases."""

from __future__ import annotations

from collections import Counter

from tests.checkers.cluster import Cluster
from tests.checkers.plan import FOLLOWER_LEASE, Report


class ReadCounter:
    """A node's counters end with its process, so a run collects them before and after each fault."""

    def __init__(self, cluster: Cluster, report: Report):
        self._cluster, self._report = cluster, report
        self._seen: Counter[tuple[int, str]] = Counter()

    def collect(self, *, discard: bool = False) -> None:
        """Add each node's reads since the last call to the report, under the role that the node has now."""
        if self._report.plan.read_mode != FOLLOWER_LEASE:
            return
        for node in (node for shard in self._cluster.shards for node in shard.nodes):
            if "raft_local_reads" not in (info := node.info()):
                continue
            role = "leader" if info["raft_role"] == "leader" else "followers"
            for kind, counts in (("local", self._report.local_reads), ("fallback", self._report.fallback_reads)):
                key, total = (node.process.pid, kind), int(info[f"raft_{kind}_reads"])
                counts[role] += 0 if discard else total - self._seen[key]
                self._seen[key] = total
