"""Which node is a far better leader than another, and how round trips are measured."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from kvservice.cluster.fitness import Condition, Fitness, Resources, available_cores, is_far_better
from kvservice.cluster.round_trips import SAMPLES, RoundTrips

HEALTHY = Condition(sync_ms=0)
FULL = Condition(is_disk_full=True)
THROTTLED = Condition(is_starved=True, cores=0.1, sync_ms=0)


@pytest.mark.parametrize(
    ("better", "worse"),
    [(HEALTHY, THROTTLED), (HEALTHY, Condition(sync_ms=1000)), (THROTTLED, FULL), (FULL, Condition(is_disk_hung=True))],
)
def test_much_healthier_node_is_preferred_as_leader_over_less_healthy_one(better, worse):
    assert is_far_better(better, worse)
    assert not is_far_better(worse, better)


COMPARABLE = {
    "an overloaded leader": (HEALTHY, Condition(is_starved=True, cores=0.9)),
    "a leader at the limit that all have": (Condition(cores=0.1), THROTTLED),
    "a disk at 200 ms": (HEALTHY, Condition(sync_ms=200)),
    "two slow disks": (Condition(sync_ms=400), Condition(sync_ms=2000)),
    "a slow disk and an idle one": (Condition(), Condition(sync_ms=2000)),
    "a slow disk and a slow processor": (THROTTLED, Condition(sync_ms=2000)),
    "two full disks": (FULL, FULL),
    "two starved nodes": (Condition(is_starved=True, cores=0.9), THROTTLED),
    "a low limit that is not reached": (HEALTHY, Condition(cores=0.1)),
}


@pytest.mark.parametrize(("one", "other"), COMPARABLE.values(), ids=COMPARABLE)
def test_neither_of_two_similarly_healthy_nodes_is_preferred_as_leader(one, other):
    assert not is_far_better(one, other)
    assert not is_far_better(other, one)


@pytest.mark.parametrize(
    ("delays_ms", "expected_ms"),
    [
        ([100, 100], [0, 200]),
        ([1, 1, 900, 300, 200, 400, 1], [0, 2, 2, 2, 2, 2, 2]),
        ([1, *[100] * SAMPLES, 1], [0, *[2] * (SAMPLES - 1), 200, 2]),
    ],
    ids=["slow from the start", "a series of pauses", "slow for a while"],
)
def test_round_trip_estimate_ignores_clock_offsets_and_pauses_but_not_slow_links(delays_ms, expected_ms):
    here, there, offset_ms = RoundTrips(), RoundTrips(), 1_000_000
    measured = []
    for number, delay_ms in enumerate(delays_ms):
        now_ms = 10_000 * number
        there.received("here", now_ms, None, offset_ms + now_ms + delay_ms)
        answered_ms = offset_ms + now_ms + 2000
        here.received("there", answered_ms, there.echoes(answered_ms)["here"], now_ms + 2000 + delay_ms)
        here.sample(["there"])
        measured.append(here.to("there"))
    assert measured == expected_ms


@pytest.mark.parametrize(
    ("peer", "is_better"),
    [
        (Resources(processor_seconds=0.15, run_queue_seconds=0.01), True),
        (Resources(processor_seconds=0.002, run_queue_seconds=0.005), True),
        (Resources(processor_seconds=0.15, run_queue_seconds=0.45), False),
        (Resources(processor_seconds=0.15, cores_max=0.2), False),
    ],
    ids=["free machine", "idle", "equally busy machine", "equal limit"],
)
def test_peer_is_preferred_over_cpu_starved_leader_only_if_it_can_get_more_cpu(peer, is_better):
    condition = Condition(cores=available_cores(Resources(), peer))
    assert is_far_better(condition, Condition(is_starved=True, cores=0.2)) is is_better


def test_stalls_of_a_starved_leader_do_not_make_its_disk_seem_far_faster_than_it_is():
    # Of a sync of 640 ms, a node that stands still for four fifths of the time counts 128 ms.
    node, now_ms = SimpleNamespace(raft=None, is_disk_hung=False, syncs=SimpleNamespace(recent_ms=128)), [0]
    parts = [Mock() for _ in range(10)]
    fitness = Fitness(*parts, node, lambda _name: False, lambda: now_ms[0])
    for second in (1, 2):
        now_ms[0] = 1000 * second
        own = fitness._measure(Resources(late_seconds=0.8 * second, processor_seconds=0.1 * second))
    assert own.sync_ms == pytest.approx(640, abs=1)
    assert is_far_better(Condition(sync_ms=1560), own)
