"""A node's health monitor: gathers `Facts`, evaluates alarms, and serves the console, gRPC and /metrics.

Guarantees: it answers from memory, also while the node is loading or there is no leader. It has no timer and sends no
    messages of its own: it updates on request, and during the digest exchange that runs once a second.
Leaves to the caller: checking permissions for the results (health/answers).
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from shlex import quote
from time import monotonic, time
from typing import Final

from msgspec import UNSET, msgpack

from kvservice.cluster.group import Repairs
from kvservice.cluster.liveness import SILENT_SECONDS
from kvservice.cluster.members import Members
from kvservice.cluster.peer_plane import PeerPlane
from kvservice.dispatch.clients.pauses import Pauses
from kvservice.dispatch.execution.lag import Lag, NodesWithIndexes
from kvservice.dispatch.indexes.indexing import Indexing
from kvservice.dispatch.limits.throttle import Throttle
from kvservice.dispatch.status import ReplicaStatus
from kvservice.health.alarms import Alarms
from kvservice.health.answers import (
    Activity,
    Alarm,
    ClusterName,
    ClusterState,
    History,
    KeySurvey,
    MemberState,
    SnapshotList,
)
from kvservice.health.events import Events
from kvservice.health.facts import Facts, MemberFacts, supervisor_of, unit_of
from kvservice.health.inspection import Inspection
from kvservice.health.progress import ProgressMeter
from kvservice.health.report import Report
from kvservice.health.reporter import Reporter
from kvservice.health.roster import Roster
from kvservice.health.samples import STEP_SECONDS, Samples
from kvservice.health.summary import verdict_of
from kvservice.health.survey import Survey
from kvservice.health.traffic import NO_TRAFFIC, growth
from kvservice.node.cluster_shape import endpoint_of
from kvservice.node.health import NodeHealth
from kvservice.node.shard_summary import for_console, summary_of
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.observability.loop_lag import LoopLag
from kvservice.settings.values import HostPort
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.backups import BackupTable
from kvservice.state_machine.tables.imports import ImportTable
from persistence.disk import Disk
from replication.core.quorum import is_granted

STANDSTILL_SECONDS: Final = SILENT_SECONDS - 1
"""After this node has stalled for this long, the other members' last reports may wrongly appear outdated."""
REST_TURNS: Final = 5
"""After this many idle ticks, update only once in this many ticks. An update costs an idle node 0.3 ms."""

log = Log("vitals")


class Vitals:
    """The health of the cluster, as one node knows it."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        pauses: Pauses,
        throttle: Throttle,
        lag: Lag,
        indexing: Indexing,
        health: NodeHealth,
        members: Members,
        peers: PeerPlane,
        loop_lag: LoopLag,
        snapshots: Path,
        disk: Disk,
        repairs: Callable[[], Repairs | None],
    ) -> None:
        node = self._node = this_node
        self.members = members
        self._supervisor = supervisor_of(members.name, os.environ)
        self._unit = unit_of(os.environ)
        self.roster = Roster(members.name, node.started_s, peers.liveness.is_up)
        self.repairs = repairs
        """Returns the object that compares and repairs members, or None until the node has loaded its state."""
        self._meter = ProgressMeter(machine, this_node, status, pauses, throttle, lag, members, peers)
        self._lag = lag
        self.throttle = throttle
        self._reasons_to_avoid: list[str] = []
        self._reporter = Reporter(
            node, health, members, self._meter, loop_lag, indexing, lambda: peers.is_open, self._repair_obstacle
        )
        self._inspection = Inspection(node, members, peers, snapshots, disk)
        self._survey = Survey(node.machine)
        self._samples = Samples(time())
        self._alarms = Alarms()
        self._raised: dict[tuple[str, str], Alarm] = {}
        self._events = Events()
        self._events.add(node.started_s, f"{members.name} started")
        self._reported_s = monotonic()
        self._content = b""
        """The last report of this node."""
        self._signs: tuple[object, ...] = ()
        self._quiet_turns = 0
        self._progress = (0, 0)
        """The version of the shards' goal, and how many slots it had yet to move at ``_moved_s``."""
        self._moved_s = 0.0
        self._counted = NO_TRAFFIC
        """This node's traffic counters as of the last time they were added to the samples."""
        peers.own_report, peers.on_report = self._own_report, self._report_received

    def _repair_obstacle(self) -> str:
        return repairs.repair.obstacle() if (repairs := self.repairs()) else ""

    def admin_listens(self, address: HostPort, tls_address: HostPort | None) -> None:
        """Record where the admin port is bound, so that the other members' consoles can link to this one."""
        self._reporter.admin_bound, self._reporter.admin_tls_bound = address, tls_address

    # -- answers ------------------------------------------------------------------------------------------------------

    def cluster(self, is_tls: bool = False) -> ClusterState:
        """Return the state of the cluster. `is_tls` selects which of the members' addresses are shown."""
        facts, alarms = self.assess(is_tls)
        verdict, identity = verdict_of(facts, alarms), self.members.cluster_id
        return ClusterState(
            cluster=ClusterName(identity, self._node.config.cluster_name or identity),
            node=facts.node,
            time=int(facts.now_s),
            state=verdict.state,
            headline=verdict.headline,
            spare=verdict.spare,
            speed=verdict.speed,
            majority=facts.majority,
            may_fail=facts.may_fail,
            leader=facts.leader,
            term=facts.own.term,
            members=[self._state_of(member, facts, is_tls) for member in facts.members],
            keys=sum(database.key_count for database in self._node.machine.databases),
            alarms=alarms,
            events=list(self._events.newest),
            shards=for_console(facts.shards, self._node.shard_map, is_tls=is_tls) if facts.shards else UNSET,
        )

    def reasons_not_ready(self, of_raft: list[str]) -> list[str]:
        """Add the reasons that follow from a comparison with other nodes to those that follow from the Raft state."""
        lacks_indexes = self._lag.judge_indexes(self._others_with_indexes)
        if lacks_indexes and not of_raft:
            return ["building indexes", *self._reasons_to_avoid]
        return of_raft + self._reasons_to_avoid

    def _others_with_indexes(self) -> NodesWithIndexes:
        configuration = self.members.configuration
        others = [name for name in configuration.members if name != self.members.name]
        names = set(filter(self.roster.may_have_built_indexes, others))
        if is_granted(configuration.voters, names, configuration.outgoing):
            return NodesWithIndexes.MAJORITY
        return NodesWithIndexes.SOME if names else NodesWithIndexes.NONE

    def history(self) -> History:
        """Return the samples of the last hour."""
        own = self.assess()[0].own
        start, series = self._samples.series()
        without_leader = [period for period in self._events.without_leader if period.end >= start]
        return History(start, STEP_SECONDS, own.memory_bytes_max, own.policy, series, without_leader)

    async def activity(self) -> Activity:
        """Return the slow logs and the clients of all members."""
        return await self._inspection.activity()

    async def survey(self) -> KeySurvey:
        """Return the largest keys and the most frequent prefixes."""
        return await self._survey.result(self._node.consensus.now_ms)

    async def snapshots(self) -> SnapshotList:
        """Return the snapshots of all members."""
        return await self._inspection.snapshots()

    def _state_of(self, member: MemberFacts, facts: Facts, is_tls: bool) -> MemberState:
        name, report, group = member.name, member.report, self._node.group
        # A report may be a second old, so take the leader from this node's own Raft state.
        role = "leader" if name == facts.leader else "follower" if member.is_voter else "learner"
        if facts.leader is None and report is not None and report.role == "candidate":
            role = report.role
        lag = 0 if name == facts.leader else facts.of_leader.lags.get(name)
        is_compared = (group.agreement if name == facts.node else group.agreement_with(name)) != "unknown"
        last = report or self.roster.last_report(name)
        disk = report.disk if report else None
        addresses = self.members.addresses_of(name)
        return MemberState(
            name=name,
            voter=member.is_voter,
            up=member.is_up,
            role=role,
            term=report.term if report else None,
            lag=lag if member.is_up else None,
            not_ready=member.not_ready if member.is_up else ["no answer"],
            address=addresses.for_caller(is_tls=is_tls).resp or addresses.resp,
            version=last.version if last else None,
            digest="diverged" if name in facts.diverged else "equal" if member.is_up and is_compared else None,
            uptime_s=max(0, int(facts.now_s - report.started_s)) if report else None,
            silent_s=int(member.silent_s),
            disk_free_bytes=disk.free_bytes if disk else None,
            disk_bytes=disk.total_bytes if disk else None,
            lag_s=report.progress.lag_s if report else None,
            memory_bytes=report.memory_bytes if report else None,
            resident_bytes=report.resident_bytes or None if report else None,
            unreachable=facts.unreachable_from(member),
            console_url=last.console_url(is_tls=is_tls) if last else None,
        )

    # -- updates ------------------------------------------------------------------------------------------------------

    def assess(self, is_tls: bool = False) -> tuple[Facts, list[Alarm]]:
        """Update the samples, alarms and events, and return the current facts and alarms."""
        own, now_s = self._reporter.report(), time()
        self._node.shard_map.console_urls = own.console_url(is_tls=False), own.console_url(is_tls=True)
        self._samples.advance(now_s, own.memory_bytes)
        if own.traffic != self._counted:
            self._samples.add(now_s, growth(self._counted, own.traffic))
            self._counted = own.traffic
        facts = self._facts(own, now_s, is_tls)
        self._reasons_to_avoid = facts.reasons_to_avoid
        alarms = self._alarms.update(facts)
        self._events.update(facts)
        self._announce(alarms, now_s)
        return facts, alarms

    def _facts(self, own: Report, now_s: float, is_tls: bool) -> Facts:
        leader = self._node.consensus.leader_id
        members = self.roster.members(self.members.configuration, own, leader, monotonic())
        # The Raft core still names a leader that has just died, so check that the leader is up.
        leader = next((one.name for one in members if one.is_up and one.name == leader), None)
        backups = self._node.machine.context.tables.of(BackupTable).backups
        at = self.members.own
        grpc_tls, resp_tls = (at.grpc_tls, at.resp_tls) if is_tls else ("", "")
        host, port = endpoint_of(resp_tls or at.resp)
        shards, plan = summary_of(self._node.shard_map), self._node.shard_map.plan
        if shards and plan and (progress := (plan.goal_version, shards.slots_to_move)) != self._progress:
            self._progress, self._moved_s = progress, now_s
        return Facts(
            now_s=now_s,
            node=self.members.name,
            own=own,
            members=members,
            leader=leader,
            ctl_options=f"--endpoint {quote(grpc_tls or at.grpc)}" + " --tls" * bool(grpc_tls),
            cli_options=f"-h {quote(host)} -p {port}" + " --tls" * bool(resp_tls),
            recent=self._samples.recent,
            usual_ms=self._samples.usual_ms,
            backup_s=backups[0].log_time_ms / 1000 if backups else None,
            supervisor=self._supervisor,
            unit=self._unit,
            cluster_id=self.members.cluster_id,
            shards=shards,
            moved_s=self._moved_s,
            importing=self._node.machine.context.tables.of(ImportTable).running,
            broken_links=self.roster.broken_links(members, monotonic()),
        )

    def _announce(self, alarms: list[Alarm], now_s: float) -> None:
        before, self._raised = self._raised, {(alarm.kind, alarm.node): alarm for alarm in alarms}
        # `Events` already records that a member is down, so that alarm adds no event.
        for key, alarm in before.items():
            if key not in self._raised:
                log.info(Event.ALARM_ENDED, alarm=alarm.kind, member=alarm.node)
                if alarm.kind != "member_down":
                    self._events.add(now_s, f"Alarm ended. {alarm.title}")
        for key, alarm in self._raised.items():
            if key not in before:
                log.warning(Event.ALARM_RAISED, alarm=alarm.kind, member=alarm.node, text=alarm.title)
                if alarm.kind != "member_down":
                    self._events.add(now_s, alarm.title)

    # -- between nodes ------------------------------------------------------------------------------------------------

    def _own_report(self) -> bytes:
        before_s, self._reported_s = self._reported_s, monotonic()
        if not self._may_rest():
            # After a stall, this node has not yet read the others' latest reports, so it must not evaluate them.
            has_stood_still = self._reported_s - before_s >= STANDSTILL_SECONDS
            self._content = msgpack.encode(self._reporter.report() if has_stood_still else self.assess()[0].own)
        return self._content

    def _may_rest(self) -> bool:
        """Return whether the node is idle enough to resend its last report in this tick."""
        node, consensus = self._node, self._node.consensus
        # A node that is stuck looks idle by its counters.
        progress = self._meter.measure(), self.roster.progress()
        signs = (
            node.stats.commands_processed,
            consensus.applied_index,
            consensus.leader_id,
            progress,
            self._meter.hears(),
        )
        is_pending = self._alarms.is_pending or self.roster.broken_since
        self._quiet_turns = self._quiet_turns + 1 if signs == self._signs and not is_pending else 0
        self._signs = signs
        return self._quiet_turns > REST_TURNS and self._quiet_turns % REST_TURNS != 0

    def _report_received(self, name: str, content: bytes) -> None:
        traffic = self.roster.received(name, content, monotonic())
        if traffic != NO_TRAFFIC:
            self._samples.add(time(), traffic)
