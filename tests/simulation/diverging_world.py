"""A simulated cluster whose nodes suffer memory corruption, to test containment and repair under faults.

A node is corrupted by adding a key that no client uses, and a wrong reply to its digest. Histories must therefore stay
linearizable whichever state a repair chooses, and the usual checkers catch a repair that loses an entry or applies one
twice. The added keys also show which node has whose state, independently of the digests.

Additional invariants:

- a node that has stopped serving stays stopped across restarts;
- no restart brings back a state that a repair has replaced;
- no two voters load a replacement state at the same time;
- in a healed cluster, a node that differs from a majority neither serves nor leads;
- once an operator has trusted any one member that has data, all members have its state and serve.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from kvservice.cluster.standing import Standing
from kvservice.errors import RedanError
from kvservice.observability.logs import Event
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.environment import SECOND_US
from kvservice.simulation.process import NodeHost, Process
from kvservice.simulation.rules import RuleBroken, digest_of
from kvservice.simulation.world import HEAL_SECONDS, World
from replication.crash_points import REPAIR_CRASH_POINTS
from tests.simulation.repairs import SimulatedRepairs

LOOK_US: Final = 100_000
CORRUPTION_US: Final = 25 * SECOND_US
"""The mean time between corruptions. An operator intervenes after a third of them."""
NOTICED_SECONDS: Final = 20
KILLED_SHARE: Final = 0.4
"""The share of repairs whose process is killed at one of the repair's crash points."""


class DivergingWorld(World):
    """A run with injected corruption."""

    def __init__(self, seed: int, conditions: Conditions) -> None:
        super().__init__(seed, conditions)
        self.rules.compares_states = False
        self._repairs: dict[str, SimulatedRepairs] = {}
        self._holders: dict[bytes, set[str]] = {}
        """For each corrupt key, the hosts that have had it."""
        self._before_repair: dict[str, frozenset[bytes]] = {}
        self._replaced: dict[str, frozenset[bytes]] = {}
        """For each host, the corrupt keys that its last repair removed."""
        self._refusals: dict[str, str] = {}
        """For each host, why an operator could not trust it."""
        self._look()
        self._corrupt()

    def _wrong_keys(self, process: Process) -> frozenset[bytes]:
        database = process.state.machine.databases[0]
        return frozenset(key for key in self._holders if database.get(key) is not None)

    def _settled(self) -> list[Process]:
        """Return the processes of the members whose state is loaded."""
        found = [host.process for host in self.members()]
        return [each for each in found if each is not None and each.is_up and not each.node.is_restoring]

    # ---- injected events

    def _corrupt(self) -> None:
        self.clock.after(1 + int(self.random.expovariate(1 / CORRUPTION_US)), self._corrupt)
        processes = [each for each in self._settled() if not each.state.machine.is_paused and not each.host.is_paused]
        if not self._has_faults or not processes:
            return
        process, key = self.random.choice(processes), b"wrong %d" % len(self._holders)
        self.trace("%s has %s", process.host.name, key)
        self.count("corruptions")
        self._holders[key] = {process.host.name}
        machine = process.state.machine
        machine.databases[0].set(key, b"")
        machine.digests.answered([key])
        if self.random.random() < 1 / 3:
            self.clock.after(self.random.randrange(10 * SECOND_US), self._trust, process.host.name)

    def _trust(self, trusted: str) -> None:
        """Act as an operator who tells a random node to trust the member ``trusted``."""
        repairs = self._repairs.get(self.random.choice(self.members()).name)
        if repairs is None or repairs.process.host.process is not repairs.process:
            return

        async def ask() -> None:
            try:
                await repairs.repair.trust(trusted)
            except RedanError as error:
                self._refusals[trusted] = str(error)

        self.trace("%s is asked to trust %s", repairs.process.host.name, trusted)
        repairs.process.scheduler.spawn(ask())

    def _logged(self, event: str, fields: dict[str, object]) -> None:
        super()._logged(event, fields)
        host = self.acting
        if event == Event.REPAIR_STARTED and host.process is not None:
            self.count("automatic repairs" if fields["automatic"] else "ordered repairs")
            self._before_repair[host.name] = self._wrong_keys(host.process)
            if self._has_faults and self.random.random() < KILLED_SHARE:
                host.crash_point = self.random.choice(list(REPAIR_CRASH_POINTS)), 1
        elif event == Event.REPAIR_FINISHED and host.process is not None:
            self.count("repairs finished")
            self._replaced[host.name] = self._before_repair[host.name] - self._wrong_keys(host.process)

    # ---- invariants

    def _look(self) -> None:
        self.clock.after(LOOK_US, self._look)
        loading = []
        for host in self.hosts.values():
            process = host.process
            if process is None or not process.is_up:
                continue
            before = self._repairs.get(host.name)
            if before is None or before.process is not process:
                self._started(host, process, before)
                self._repairs[host.name] = SimulatedRepairs(process, self._repairs)
            for key in self._wrong_keys(process):
                self._holders[key].add(host.name)
            if process.loader.containment.status.is_contained and process.state.replica.status.refusal is None:
                raise RuleBroken("containment", f"{host.name} is known to differ, and serves")
            is_loading = process.loader.containment.status.is_repairing and process.node.is_restoring
            if is_loading and self.configuration.is_voter(host.name) and not host.is_paused:
                loading.append(host.name)
        if len(loading) > 1:
            raise RuleBroken("one repair at a time", f"{' and '.join(loading)} load another state")

    def _started(self, host: NodeHost, process: Process, before: SimulatedRepairs | None) -> None:
        # A process that had found its state correct again may have ended just after persisting that.
        was_contained = (
            before is not None
            and before.containment.status.is_contained
            and before.containment.standing is not Standing.AGREES
        )
        if was_contained and not host.is_wiped and not process.loader.containment.status.is_contained:
            raise RuleBroken("containment", f"{host.name} has forgotten over a restart that it differs")
        for key in self._replaced.get(host.name, frozenset()) & self._wrong_keys(process):
            if self._holders[key] == {host.name}:
                raise RuleBroken("a repair lasts", f"{host.name} starts with {key!r}, which a repair had removed")

    def _core(self) -> None:
        """Skip the majority-only phase: a bare majority may include nodes that must not serve."""

    def _liveness(self) -> None:
        self.trace("-- the network heals, and no operator comes yet")
        self._heal(self.members())
        self.clock.run_until(self.clock.now_us + NOTICED_SECONDS * SECOND_US)
        self._check_containment()
        trusted = self.random.choice(self.members()).name
        for _ in range(HEAL_SECONDS // 5):
            if self._are_alike():
                break
            with_data = [process.host.name for process in self._settled() if process.node.last_index]
            if trusted not in with_data and "has no data" in self._refusals.get(trusted, ""):
                trusted = self.random.choice(with_data)
            self._trust(trusted)
            self.clock.run_until(self.clock.now_us + 5 * SECOND_US)
        else:
            raise RuleBroken("liveness", f"trusting {trusted} does not make all alike and serve; {self._status_text()}")
        super()._liveness()

    def _check_containment(self) -> None:
        voters, processes = self.configuration.voters, self._settled()
        states = Counter(self._wrong_keys(process) for process in processes if process.host.name in voters)
        if any(repairs.containment.status.order for repairs in self._repairs.values()):
            return
        for state in [state for state, count in states.items() if 2 * count > len(voters)]:
            for process in processes:
                is_active = process.state.replica.status.refusal is None or process.node.is_leader
                if self._wrong_keys(process) != state and is_active:
                    raise RuleBroken("containment", f"{process.host.name} differs from a majority, and serves or leads")

    def _are_alike(self) -> bool:
        processes = self._settled()
        do_all_serve = len(processes) == len(self.members()) and all(
            process.state.replica.status.refusal is None for process in processes
        )
        return do_all_serve and len(set(map(self._wrong_keys, processes))) == 1

    def _compare(self) -> None:
        machines = [process.state.machine for process in self._settled()]
        if len({(each.digests.value, digest_of(each.databases, each.clock.stamp_ms)) for each in machines}) > 1:
            raise RuleBroken("equal states", f"the members differ after their repair; {self._status_text()}")
        self.count("convergences")
