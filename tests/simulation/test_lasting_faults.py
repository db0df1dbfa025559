"""A simulated cluster makes progress while its disks, links or processors stay slow or hung."""

from unittest.mock import patch

import pytest

from kvservice.cluster import fitness
from kvservice.cluster.cut_off import CutOffDetector
from kvservice.cluster.fitness import Fitness
from kvservice.dispatch.clients.blocked import BlockedClients
from kvservice.observability.logs import Event
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.lasting_faults import NODE_FAULTS, SHARED_FAULTS
from kvservice.simulation.report import simulate
from kvservice.simulation.seeds import conditions_of
from replication.core.state import RaftState
from replication.node import Node
from replication.send_queue import SendQueue
from tests.harness.sizes import first_in_ci
from tests.simulation.planted_between_paths import edited

LOSE_JOBS = ("hung follower", "follower without entries")
"""The faults under which a job would be lost if a node kept its waiting clients."""


def run(seed, *faults, nodes=3, lease=False):
    conditions = Conditions(nodes, ("transfer",), fault_seconds=1, scripters=1, lease=lease, lasting_faults=faults)
    return simulate(seed, 1, conditions)


def check_progress(seed, *faults, **options):
    report = run(seed, *faults, **options)
    assert report.failure is None, "\n".join([report.failure.reason, report.failure.detail, *report.failure.events])
    assert set(faults) <= set(report.faults)


@pytest.mark.slow
@pytest.mark.parametrize(
    "fault", [pytest.param(fault, marks=[pytest.mark.nightly] * (fault not in LOSE_JOBS)) for fault in NODE_FAULTS]
)
def test_cluster_with_slow_disks_and_links_makes_progress_under_lasting_node_fault(fault):
    check_progress(NODE_FAULTS.index(fault), *SHARED_FAULTS, fault)


@pytest.mark.nightly
@pytest.mark.parametrize("fault", NODE_FAULTS)
@pytest.mark.parametrize("shared", SHARED_FAULTS)
def test_five_nodes_in_lease_mode_make_progress_under_each_pair_of_lasting_faults(shared, fault):
    check_progress(10 + NODE_FAULTS.index(fault), shared, fault, nodes=5, lease=True)


@pytest.mark.slow
@pytest.mark.parametrize("seed", first_in_ci(range(6)))
def test_leader_keeps_leadership_when_disks_of_majority_hang_at_same_time(seed):
    with patch.object(fitness, "log") as log:
        check_progress(seed, "hung majority")
    assert Event.LEADER_UNFIT not in [call.args[0] for call in log.warning.call_args_list]


BUGS = {
    "long requests are sent whole": (
        lambda: edited(SendQueue, "next_request", "size <= self._options.piece_bytes", "True"),
        ("low bandwidth",),
        "bounded terms",
    ),
    "elections do not wait for the disk": (
        lambda: patch.object(RaftState, "is_saving_hard_state", property(lambda _: False, lambda _, _value: None)),
        ("slow disks", "dead leader"),
        "bounded terms",
    ),
    "an unfit leader stays": (lambda: patch.object(Fitness, "_hand_over"), ("throttled leader",), "no able node"),
    "a stalled leader takes writes": (lambda: patch.object(Fitness, "_stall"), ("hung majority",), "gets no answer"),
    "a follower that is behind keeps its clients": (
        lambda: patch.object(CutOffDetector, "_count_behind", return_value=0),
        ("hung follower",),
        "serves or sends away",
    ),
    "waits are not withdrawn": (
        lambda: patch.object(BlockedClients, "_withdraw_later", lambda _self: None),
        ("follower without entries",),
        "no job is lost",
    ),
    "acknowledgements pile up": (
        lambda: edited(Node, "_promise_later", "earlier[:-1]", "earlier"),
        ("hung follower",),
        "bounded queues",
    ),
}


@pytest.mark.nightly
@pytest.mark.parametrize("name", BUGS)
def test_simulator_detects_planted_bug_under_lasting_faults(name):
    plant, faults, violation = BUGS[name]
    with plant():
        failures = (run(seed, *faults).failure for seed in range(6))
        assert any(failure is not None and violation in failure.reason for failure in failures)


def test_simulator_seeds_cover_every_lasting_fault():
    drawn = {fault for seed in range(200) for fault in conditions_of(seed).lasting_faults}
    assert drawn == {*SHARED_FAULTS, *NODE_FAULTS}
