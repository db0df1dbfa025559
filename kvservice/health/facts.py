"""One node's view of its cluster at one moment. Alarms, events and the summary are pure functions of this view."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal, TypeAlias

from msgspec import Struct

from kvservice.health.report import Report
from kvservice.health.traffic import NO_TRAFFIC, Traffic
from kvservice.node.shard_summary import ShardsSummary

Supervisor: TypeAlias = Literal["systemd", "kubernetes", ""]


def supervisor_of(name: str, environment: Mapping[str, str]) -> Supervisor:
    """Return what has started the node `name`. Kubernetes counts only if the node is named after its pod."""
    if "KUBERNETES_SERVICE_HOST" in environment and environment.get("HOSTNAME") == name:
        return "kubernetes"
    return "systemd" if environment.get("NOTIFY_SOCKET") else ""


def unit_of(environment: Mapping[str, str]) -> str:
    """Return the node's systemd unit. An instance of redan@.service is known by its RuntimeDirectory."""
    shard = environment.get("RUNTIME_DIRECTORY", "").rpartition("/redan-")[2]
    return f"redan@{shard}" if shard.isdecimal() else "redan"


class MemberFacts(Struct, frozen=True):
    """One member."""

    name: str
    is_voter: bool = True
    is_up: bool = True
    silent_s: float = 0.0
    report: Report | None = None
    """None if this node is not receiving the member's reports, or the member's version sends none."""

    @property
    def not_ready(self) -> list[str]:
        """The reasons that the member has reported for not being ready."""
        return self.report.not_ready if self.report is not None else []


class Facts(Struct, frozen=True):
    """The state of the cluster, as seen by the node `node`."""

    now_s: float
    node: str
    own: Report
    members: list[MemberFacts]
    leader: str | None
    ctl_options: str
    """The options with which `redan ctl` reaches this node."""
    cli_options: str
    """The options with which redis-cli reaches this node."""
    recent: Traffic = NO_TRAFFIC
    usual_ms: float | None = None
    backup_s: float | None = None
    """When a backup was last reported; None if there never was one."""
    supervisor: Supervisor = ""
    """What has started this node. Advice assumes that the other members are started in the same way."""
    unit: str = "redan"
    cluster_id: str = ""
    shards: ShardsSummary | None = None
    moved_s: float = 0.0
    """When this node last saw the plan of the shards change, or a slot move."""

    @property
    def can_judge(self) -> bool:
        """Whether this node's view of the members is valid. It is not while the node loads or after its removal."""
        return "loading" not in self.own.not_ready and "not a member" not in self.own.not_ready

    @property
    def reports(self) -> dict[str, Report]:
        """The available reports, by member name."""
        return {member.name: member.report for member in self.members if member.report is not None}

    @property
    def voters(self) -> list[MemberFacts]:
        """The voting members."""
        return [member for member in self.members if member.is_voter]

    @property
    def majority(self) -> int:
        """The quorum size."""
        return len(self.voters) // 2 + 1

    @property
    def may_fail(self) -> int:
        """How many more voters may fail; negative without a majority."""
        able = [voter for voter in self.voters if voter.is_up and "quarantined" not in voter.not_ready]
        if self.leader is None:
            return len(able) - self.majority
        # A voter that is cut off from the leader acknowledges nothing, so it does not count. The result cannot be
        # negative, because a leader without a majority steps down.
        return max(0, sum("no leader" not in voter.not_ready for voter in able) - self.majority)

    @property
    def has_lost_majority(self) -> bool:
        """Whether so many voters have lost their data that starting the others would not restore a majority."""
        return sum("quarantined" not in voter.not_ready for voter in self.voters) < self.majority

    @property
    def survivors(self) -> list[str]:
        """The members that report a log while they have no leader, the best one to recover from first."""
        reports = {name: report for name, report in self.reports.items() if report.last_entry[1]}
        return sorted(
            reports,
            key=lambda name: ("diverged" not in reports[name].not_ready, reports[name].last_entry),
            reverse=True,
        )

    @property
    def diverged(self) -> list[str]:
        """The members that diverged and stopped serving, or else all that tie for the most digest mismatches."""
        if contained := [member.name for member in self.members if "diverged" in member.not_ready]:
            return contained
        pairs = {frozenset((name, other)) for name, report in self.reports.items() for other in report.differs_from}
        if not pairs:
            return []
        counts = {member.name: sum(member.name in pair for pair in pairs) for member in self.members}
        return [name for name, count in counts.items() if count == max(counts.values())]
