"""Exports cluster health to /metrics: the same facts and alarms that the console shows.

Guarantees: unknown values are omitted. A scrape does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from kvservice.health.alarms import KINDS, SHARD_KINDS
from kvservice.health.monitor import Vitals


class VitalsMetrics(Collector):
    """Metrics of members, disk, backups and alarms."""

    def __init__(self, vitals: Vitals) -> None:
        self._vitals = vitals

    def collect(self) -> Iterator[Metric]:
        """Yield every metric family."""
        facts, alarms = self._vitals.assess()
        raised = GaugeMetricFamily("redan_alarms", "Alarms of each kind that this node has raised.", labels=["alarm"])
        for kind in KINDS:
            if facts.shards is not None or kind not in SHARD_KINDS:
                raised.add_metric([kind], sum(alarm.kind == kind for alarm in alarms))
        yield raised
        if facts.can_judge:
            yield GaugeMetricFamily(
                "redan_cluster_may_fail",
                "Voters that can fail without an outage; negative if no majority can commit.",
                facts.may_fail,
            )
            silent = GaugeMetricFamily(
                "redan_member_silent_seconds",
                "Time since another member last responded; 0 while it responds.",
                labels=["peer"],
            )
            for member in facts.members:
                if member.name != facts.node:
                    silent.add_metric([member.name], member.silent_s)
            yield silent
            slowed = GaugeMetricFamily(
                "redan_writes_slowed",
                "1 while this node leads and slows writes to the speed at which the peer applies them.",
                labels=["peer"],
            )
            for member in facts.members:
                if member.name != facts.node:
                    slowed.add_metric([member.name], member.name == facts.own.progress.writes_slowed_for)
            yield slowed
            yield GaugeMetricFamily(
                "redan_backup_last_time_seconds",
                "When a backup was last reported, since the epoch; 0 = never.",
                facts.backup_s or 0,
            )
        progress = facts.own.progress
        yield GaugeMetricFamily(
            "redan_wal_sync_age_seconds", "For how long the running sync of the log has lasted.", progress.sync_age_s
        )
        yield GaugeMetricFamily(
            "redan_raft_commit_age_seconds",
            "For how long entries have waited without any commit.",
            progress.commit_age_s,
        )
        yield GaugeMetricFamily(
            "redan_raft_lag_seconds",
            "For how long a committed entry has been waiting to be applied here.",
            progress.lag_s,
        )
        yield CounterMetricFamily(
            "redan_writes_slowed_seconds",
            "For how long this node has slowed writes, because a majority was behind.",
            self._vitals.throttle.slowed_seconds,
        )
        if (disk := facts.own.disk) is not None:
            yield GaugeMetricFamily("redan_disk_free_bytes", "Free space for the data directory.", disk.free_bytes)
            yield GaugeMetricFamily(
                "redan_disk_size_bytes", "Size of the file system of the data directory.", disk.total_bytes
            )
            yield GaugeMetricFamily(
                "redan_disk_needed_bytes", "Space for the next snapshot, and for the log until then.", disk.needed_bytes
            )
        yield GaugeMetricFamily(
            "redan_peer_tls_certificate_end_seconds",
            "First expiry of a certificate or CA for peers, since the epoch; 0 = none.",
            facts.own.certificate_ends.get("peers", 0),
        )
