"""One node's view of its cluster at one moment. Alarms, events and the summary are pure functions of this view."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from kvservice.cluster.readiness import CATCHING_UP, LOADING_SNAPSHOT
from kvservice.health.report import NOT_WAITING, Progress, Report
from kvservice.health.traffic import NO_TRAFFIC, Traffic
from kvservice.node.shard_summary import ShardsSummary
from kvservice.state_machine.tables.imports import RunningImport

type Supervisor = Literal["systemd", "kubernetes", ""]

WORKING_SYNC_SECONDS: Final = 2
"""The longest sync that counts as slow but working."""
_NOT_ACKNOWLEDGING: Final = frozenset({"no leader", "loading", CATCHING_UP, LOADING_SNAPSHOT})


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

    @property
    def progress(self) -> Progress:
        """What the member has reported that it waits for."""
        return self.report.progress if self.report is not None else NOT_WAITING

    @property
    def is_sync_overdue(self) -> bool:
        """Whether its disk hangs, or may by now: its report can be a second old."""
        return self.progress.sync_age_s > WORKING_SYNC_SECONDS


class BrokenLink(NamedTuple):
    """The member ``source`` cannot reach the member ``target``, although that is running."""

    source: str
    target: str
    error: str


def running(members: list[MemberFacts]) -> set[str]:
    """Return the names of the members that this node, or any that reports to it, is in contact with."""
    heard = {name for member in members if member.report is not None for name in member.report.hears}
    return {member.name for member in members if member.is_up or member.name in heard}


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
    importing: RunningImport | None = None
    broken_links: list[BrokenLink] = []
    """Only those that have lasted for some seconds (health/roster)."""

    @property
    def can_judge(self) -> bool:
        """Whether this node's view of the members is valid. It is not while the node loads or after its removal."""
        return "loading" not in self.own.not_ready and "not a member" not in self.own.not_ready

    @property
    def reports(self) -> dict[str, Report]:
        """The available reports, by member name."""
        return {member.name: member.report for member in self.members if member.report is not None}

    @property
    def of_leader(self) -> Report:
        """The leader's report, or an empty one."""
        return self.reports.get(self.leader or "", Report())

    @property
    def voters(self) -> list[MemberFacts]:
        """The voting members."""
        return [member for member in self.members if member.is_voter]

    @property
    def majority(self) -> int:
        """The quorum size."""
        return len(self.voters) // 2 + 1

    @property
    def reachable_voters(self) -> list[MemberFacts]:
        """The voters that are up and may vote."""
        return [voter for voter in self.voters if voter.is_up and "quarantined" not in voter.not_ready]

    @property
    def reaches_majority(self) -> bool:
        """Whether a majority is up. That is so while there is a leader, because one without a majority steps down."""
        return self.leader is not None or len(self.reachable_voters) >= self.majority

    @property
    def is_stalled(self) -> bool:
        """Whether a majority is up, but cannot commit."""
        if self.of_leader.progress.is_stalled:
            return True
        # There may be no leader to say so.
        voters = self.reachable_voters
        return sum(not voter.progress.is_disk_hung for voter in voters) < self.majority <= len(voters)

    @property
    def may_fail(self) -> int:
        """How many more voters may fail; negative if no majority is able to commit."""
        able = [voter for voter in self.reachable_voters if not voter.progress.is_disk_hung]
        if self.is_stalled or not self.reaches_majority:
            return min(-1, len(able) - self.majority)
        return max(0, len(self.working_voters) - self.majority)

    @property
    def working_voters(self) -> set[str]:
        """The names of the voters that would help to commit after a failure."""
        able = [voter for voter in self.reachable_voters if not voter.progress.is_disk_hung]
        names = {voter.name for voter in able if self.leader is None or _NOT_ACKNOWLEDGING.isdisjoint(voter.not_ready)}
        names -= {voter.name for voter in able if voter.progress.is_disk_full}
        # Any voter may have to lead next, so count only voters that all reach each other.
        while ends := Counter(end for link in self.broken_links if names.issuperset(link[:2]) for end in link[:2]):
            names.remove(ends.most_common(1)[0][0])
        return names

    def unreachable_from(self, member: MemberFacts) -> list[str] | None:
        """Return the members to which a member has no working link, or None if it has not reported its links."""
        if member.report is None:
            return None
        broken = {link.target for link in self.broken_links if link.source == member.name}
        reached = {member.name, *member.report.hears} - broken
        return [other.name for other in self.members if other.name not in reached]

    @property
    def can_others_serve(self) -> bool:
        """Whether the other voters can commit without this node, and one of them is ready for clients."""
        others = [voter for voter in self.reachable_voters if voter.name != self.node and not voter.is_sync_overdue]
        return len(others) >= self.majority and any(not voter.not_ready for voter in others)

    @property
    def reasons_to_avoid(self) -> list[str]:
        """Why clients are better off at another node. A fault that all nodes share is no reason."""
        reasons = []
        if self.own.progress.is_disk_hung and self.can_others_serve:
            reasons.append("disk full" if self.own.progress.is_waiting_for_space else "disk hung")
        if self.leader != self.node and any({self.node, self.leader} == set(link[:2]) for link in self.broken_links):
            reasons.append("cannot reach the leader")
        return reasons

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
