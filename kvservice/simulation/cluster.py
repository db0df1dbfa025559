"""The hosts of a simulated cluster, and the operator actions on them: membership changes and leadership transfer.

Guarantees: ``may_lose_bytes`` and ``may_change_members`` allow only what Raft is meant to survive.
Leaves to the caller: when to trigger them (simulation/faults, simulation/world).
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from kvservice.simulation.conditions import Conditions
from kvservice.simulation.environment import SECOND_US, Environment
from kvservice.simulation.host import Host
from kvservice.simulation.process import NodeHost, Process
from replication.core.membership import Change, ChangeKind, Configuration
from replication.core.raft import Role
from replication.errors import ReplicationError


class Cluster(Environment[NodeHost]):
    """The hosts of one run, and their membership."""

    host_prefix = "n"
    process_type = Process

    def __init__(self, seed: int, conditions: Conditions, beside: Cluster | None = None) -> None:
        super().__init__(seed, conditions, beside)
        self._configuration_index = -1
        self._is_changing = False

    def add_host(self) -> NodeHost:
        """Add a machine that was never used."""
        name = f"{self.host_prefix}{len(self.hosts) + 1}"
        host = self.hosts[name] = Host(name, self, Random(self.random.random()), self.process_type)
        self.rules.disks[name] = host.durable
        return host

    def peer_address(self, name: str) -> str:
        """Return where other shards reach a host; "" if there are none. Members reach each other by name."""
        return ""

    def leader(self) -> NodeHost | None:
        """Return a running node that considers itself the leader, of the highest term."""
        leaders = [
            (host.process.node.term, host.name)
            for host in self.hosts.values()
            if host.process is not None and host.process.is_up and host.process.node.raft.role is Role.LEADER
        ]
        return self.hosts[max(leaders)[1]] if leaders else None

    def configuration_applied(self, name: str, index: int, configuration: Configuration) -> None:
        """Record a configuration that a node has applied, and schedule the retirement of removed members."""
        if index > self._configuration_index:
            self._configuration_index = index
            self.configuration = configuration
            self.trace("%s applies the members %s", name, configuration)
            for known in self.hosts.values():
                if known.name in configuration.members:
                    known.was_member = True
                elif known.was_member:
                    self.clock.after(self.random.randrange(5 * SECOND_US), self._retire, known.name)

    def _retire(self, name: str) -> None:
        """Retire a removed member once a majority has applied its removal, as an operator must."""
        if name in self.configuration.members or self.hosts[name].is_retired:
            return
        voters = self.configuration.voters
        if sum(map(self._has_members, voters)) * 2 > len(voters):
            self.trace("%s is taken away", name)
            self.hosts[name].retire()
        else:
            self.clock.after(SECOND_US, self._retire, name)

    def _has_members(self, name: str, if_down: bool = False) -> bool:
        """Return whether a node has applied the newest configuration."""
        process = self.hosts[name].process
        if process is None or not process.is_up:
            return if_down
        return process.node.applied_index >= self._configuration_index

    # ---- helpers for faults

    def end_storm(self) -> None:
        """Restore the run's normal network behaviour."""
        self.network.weather = self.weather

    def _doubtful(self) -> int:
        """Return how many members have lost durable data and have not recovered it yet."""
        return sum(
            host.is_damaged or host.durable.is_doubtful or (host.process is not None and host.process.is_quarantined)
            for host in self.members()
        )

    def may_lose_bytes(self) -> NodeHost | None:
        """Return a voter that can lose durable data while a majority stays intact, or None.

        No membership change may be in progress, and the other voters must have applied the current configuration; one
        that had not would keep asking the damaged node for its vote.
        """
        configuration = self.configuration
        if configuration.is_joint or self._is_changing:
            return None
        if len(configuration.voters) - self._doubtful() - 1 <= len(configuration.voters) // 2:
            return None
        host = self.hosts[self.random.choice(configuration.voters)]
        if not all(self._has_members(name, if_down=True) for name in configuration.voters if name != host.name):
            return None
        return host if host.has_log and not host.is_damaged else None

    def may_change_members(self) -> bool:
        """Return whether a membership change may start: none is in progress, and no member has lost data."""
        return not self._is_changing and not self.configuration.is_joint and not self._doubtful()

    def new_member(self) -> str:
        """Return the name of a machine that was never a member, or may become one again."""
        for host in self.hosts.values():
            if not host.was_member and not host.is_retired:
                return host.name
        return self.add_host().name

    def change(self, leader: NodeHost, changes: Sequence[Change]) -> None:
        """Ask the leader to change the members."""
        process = leader.process
        assert process is not None
        self._is_changing = True
        self.trace("%s is asked for %s", leader.name, changes)
        for change in changes:
            if change.kind is ChangeKind.ADD_LEARNER:
                self.hosts[change.name].start()
        leader.enter(process, process.node.change, changes, self._changed)
        # The leader may crash before it reports the outcome.
        self.clock.after(20 * SECOND_US, self._changed, None)

    def _changed(self, error: Exception | None) -> None:
        self._is_changing = False
        if error is not None:
            self.trace("the change of members failed: %s", error)

    def transfer(self, leader: NodeHost, to: str) -> None:
        """Ask the leader to transfer leadership."""
        process = leader.process
        assert process is not None

        def ask() -> None:
            try:
                process.node.transfer(to)
            except (ValueError, ReplicationError) as error:
                self.trace("%s does not hand over: %s", leader.name, error)

        leader.enter(process, ask)
