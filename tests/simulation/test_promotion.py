"""Simulated clusters grow by automatic promotion while everything fails."""

import os
from collections import Counter

import pytest

from kvservice.cluster.promotion import Promotion, Vote
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.environment import SECOND_US
from kvservice.simulation.faults import FAULTS
from kvservice.simulation.world import World
from replication.core.membership import ADD_LEARNER, Change
from replication.feature_level import NEWEST_LEVEL
from tests.simulation.repairs import SimulatedRepairs

SEEDS = int(os.environ.get("PROMOTION_SEEDS", "4"))
MEMBERS = 5
DATA_LOSSES = ("rot", "lost write", "misdirected write", "wipe")
"""The simulator allows these only between changes of the members, and it does not know when a leader promotes."""


class GrowingWorld(World):
    """An operator adds learners, one at a time, and never promotes one."""

    def __init__(self, seed):
        faults = tuple(fault for fault in FAULTS if fault not in ("members", *DATA_LOSSES))
        super().__init__(seed, Conditions((1, 1, 2, 3)[seed % 4], faults, 1_500_000, first_level=NEWEST_LEVEL))
        self._statuses = {}
        self._attach()
        self._add_learner()

    def _attach(self):
        self.clock.after(SECOND_US // 10, self._attach)
        for host in self.hosts.values():
            process, before = host.process, self._statuses.get(host.name)
            if process is not None and process.is_up and (before is None or before.process is not process):
                self._statuses[host.name] = SimulatedRepairs(process, self._statuses)
                promotion = Promotion(
                    process.node,
                    process.state.replica.lag,
                    process.loader.containment,
                    process.scheduler.now,
                    Vote.WANTED,
                    lambda: False,
                )
                process.later(0, lambda process=process, promotion=promotion: self._check(process, promotion))

    def _check(self, process, promotion):
        process.later(1, lambda: self._check(process, promotion))
        promotion.check()

    def _add_learner(self):
        self.clock.after(self.random.randrange(6 * SECOND_US), self._add_learner)
        leader = self.leader()
        if leader is not None and self.may_change_members() and len(self.configuration.members) < MEMBERS:
            self.change(leader, [Change(ADD_LEARNER, self.new_member(), "host:1")])

    def configuration_applied(self, name, index, configuration):
        super().configuration_applied(name, index, configuration)
        assert len(configuration.voters) != 2 or configuration.voters == self.founding.voters
        if configuration.is_joint:
            self.count("joint configurations")

    def grow(self):
        self.run(40)
        self._until(200, lambda: len(self.configuration.voters) == MEMBERS, "not all learners get a vote")
        self._liveness()
        return self.counts


@pytest.mark.nightly
def test_learners_are_promoted_automatically_under_faults_but_never_from_one_voter_to_two():
    counts = sum((GrowingWorld(seed).grow() for seed in range(SEEDS)), Counter())
    assert counts["joint configurations"]
