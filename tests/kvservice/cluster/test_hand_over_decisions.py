"""What a node does about the members' conditions: handing over, refusing writes and adapting timeouts."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec import msgpack

from kvservice.cluster import fitness
from kvservice.cluster.fitness import CONDITION_CHECKS, REFUSE_WRITES_MS, Condition, Fitness, Resources
from kvservice.dispatch.execution.lag import LagReport
from replication.core.membership import Configuration
from replication.node import Node
from replication.sync_timer import HUNG_MS

HEALTHY = Condition(sync_ms=0, reports_lag=True)
SLOW = Condition(sync_ms=2000)
NEARLY_HUNG = Condition(sync_ms=HUNG_MS // 2)
HUNG = Condition(is_disk_hung=True)
FULL = Condition(is_disk_full=True)
STARVED = Condition(is_starved=True, cores=0.125)
CLOCK_OFF = Condition(is_clock_off=True)
STALLED = Condition(is_stalled=True)
BEHIND = Condition(sync_ms=0, lag=LagReport(2000), reports_lag=True)
INDEXING = Condition(lag=LagReport(lacks_indexes=True), reports_lag=True)


@pytest.fixture(autouse=True)
def log(monkeypatch):
    monkeypatch.setattr(fitness, "log", Mock())
    return fitness.log


class Member:
    """n1 in the condition ``own``, and n2, n3, ... in ``others``, where None sends nothing. No transfer succeeds."""

    def __init__(self, own, *others, leader="n1", priority=0):
        self.own = own
        self.others = {f"n{number}": its for number, its in enumerate(others, 2)}
        self.seconds = 0
        self.contained = set()
        self.transfers = []
        self.resources = Resources()
        progress = {name: SimpleNamespace(is_active=True, recent_active=True, match=9) for name in self.others}
        self.raft = SimpleNamespace(
            name="n1",
            leader=leader,
            peers=list(self.others),
            configuration=Configuration(("n1", *self.others)),
            progress=progress if leader == "n1" else {},
            transferee=None,
            unfit=(),
            is_transfer=False,
            is_quarantined=False,
            term=2,
            log=SimpleNamespace(applied=9),
            pending_configuration_index=0,
            term_start_index=9,
            set_delays=Mock(),
        )
        self.node = SimpleNamespace(
            raft=self.raft,
            is_leader=leader == "n1",
            is_stopped=False,
            is_restoring=False,
            log_time=Mock(reading_ms=lambda: 1, off_ms=lambda: 3_600_000 * self.own.is_clock_off),
            is_stalled=False,
            leader_id=leader,
            configuration=self.raft.configuration,
            has_inherited_entries=False,
            applied_index=9,
            commit_index=9,
            commit_age_ms=0,
            progress_age_ms=0,
            set_unfit=lambda members: Node.set_unfit(self.node, members),
            set_behind=lambda members: Node.set_behind(self.node, members),
            stall=lambda: setattr(self.node, "is_stalled", True),
            transfer=lambda to: self.transfers.append((self.seconds, to)),
        )
        self.replica = Mock(throttle=Mock(rate=0), status=Mock(refusal=None, is_cut_off=False))
        self.replica.config.leader_priority = priority
        self.replica.lag.report = lambda: self.own.lag
        self.replica.index_writers.own_backlogs_ms = lambda: self.own.index_backlogs_ms
        self.fitness = Fitness(
            self.replica.config,
            self.replica.machine,
            self.replica.status,
            self.replica.timers,
            self.replica.router,
            self.replica.forwarder,
            self.replica.pipeline_parts,
            self.replica.throttle,
            self.replica.index_writers,
            self.replica.lag,
            self.node,
            self.contained.__contains__,
            lambda: 1000 * self.seconds,
        )
        self.fitness.flow_control = Mock()

    def run(self, seconds=1):
        own = self.own
        self.node.is_disk_hung, self.node.syncs = own.is_disk_hung, SimpleNamespace(recent_ms=own.sync_ms)
        self.fitness.set_disk_full(own.is_disk_full)
        for _ in range(seconds):
            self.seconds += 1
            for name, its in self.others.items():
                if its is not None:
                    self.fitness.received(name, msgpack.encode(its))
            late_seconds = self.resources.late_seconds + own.is_starved / 2
            self.resources = self.resources._replace(late_seconds=late_seconds, processor_seconds=self.seconds / 8)
            self.sends_at_once = self.fitness.tick()
            self.fitness.check(self.resources)
        return self

    @property
    def sent(self):
        return msgpack.decode(self.fitness.condition(), type=Condition)


@pytest.mark.parametrize(
    ("own", "seconds", "reason"),
    [
        (HUNG, [1, 6], "its disk hangs"),
        (FULL, [5, 10], "its disk is full"),
        (SLOW, [10, 20], "its disk is slow"),
        (CLOCK_OFF, [2, 7], "its clock is wrong"),
        (STARVED, [11, 21], "it gets too little processor time"),
    ],
)
def test_unfit_leader_hands_over_and_retries_after_the_time_for_its_fault(log, own, seconds, reason):
    leader = Member(HEALTHY, HEALTHY, HEALTHY).run(10)
    leader.own = own
    assert leader.run(seconds[-1]).transfers == [(10 + second, "n2") for second in seconds]
    assert log.warning.call_args.kwargs["reason"] == reason
    assert leader.sent.has_handed_over == (own in (SLOW, STARVED))


STAYS = {
    "the faster ones are behind": (SLOW, BEHIND, BEHIND),
    "all are slow": (SLOW, SLOW, SLOW),
    "no majority can store a vote": (HUNG, HEALTHY, HUNG),
    "a second disk may hang": (HUNG, HEALTHY, NEARLY_HUNG),
    "no majority has room": (FULL, HEALTHY, FULL),
    "slowness has just moved the leadership": (SLOW, HEALTHY, Condition(has_handed_over=True)),
}


@pytest.mark.parametrize("conditions", STAYS.values(), ids=STAYS)
def test_leader_stays_if_handing_over_would_not_help(conditions):
    assert not Member(*conditions).run(12).transfers


@pytest.mark.parametrize("obstacle", ["behind", "contained", "silent", "transferring", "stopped"])
def test_slow_leader_stays_while_it_cannot_hand_over_to_the_only_better_voter(obstacle):
    leader = Member(SLOW, HEALTHY, SLOW)
    leader.raft.progress["n2"].match -= obstacle == "behind"
    leader.raft.progress["n2"].is_active = obstacle != "silent"
    leader.contained.update(["n2"] if obstacle == "contained" else [])
    leader.raft.transferee = "n3" if obstacle == "transferring" else None
    leader.node.is_stopped = obstacle == "stopped"
    assert not leader.run(12).transfers


@pytest.mark.parametrize(
    ("others", "behind"),
    [
        ((BEHIND, HEALTHY), {"n2"}),
        ((BEHIND, Condition()), set()),
        ((HEALTHY, Condition()), set()),
        ((Condition(lag=LagReport(5000), reports_lag=True), Condition()), {"n2"}),
        ((BEHIND, BEHIND), set()),
        ((HEALTHY, INDEXING), {"n3"}),
        ((BEHIND, INDEXING), {"n2"}),
        ((BEHIND, Condition(is_disk_hung=True, reports_lag=True)), set()),
    ],
)
def test_voter_is_behind_only_if_another_fit_one_would_serve_sooner(others, behind):
    assert Member(HEALTHY, *others).run().raft.behind == behind


@pytest.mark.parametrize("condition", [BEHIND, SLOW])
def test_equally_slow_followers_do_not_leave_the_election_to_their_dead_leader(condition):
    follower = Member(condition, HEALTHY, condition, leader="n2").run()
    follower.raft.leader = None
    follower.run()
    assert (follower.raft.behind, follower.raft.unfit) == (set(), set())


@pytest.mark.parametrize(
    "obstacle", [None, "chosen by a transfer", "its own entries", "behind", "older", "full", "short log"]
)
def test_node_that_is_elected_with_a_backlog_hands_over_to_a_voter_without_one(obstacle):
    others = {"behind": BEHIND, "older": Condition(), "full": Condition(is_disk_full=True, reports_lag=True)}
    leader = Member(BEHIND, BEHIND, others.get(obstacle, HEALTHY)).run()
    leader.node.has_inherited_entries = obstacle != "its own entries"
    leader.raft.is_transfer = obstacle == "chosen by a transfer"
    leader.raft.progress["n3"].match -= obstacle == "short log"
    assert leader.run(3).transfers == ([] if obstacle else [(2, "n3")])


def test_node_sends_its_condition_early_only_when_its_lag_has_changed():
    follower, sent = Member(HEALTHY, HEALTHY, leader="n2"), []
    for follower.own in (HEALTHY, BEHIND, HEALTHY, HEALTHY):
        sent.append((follower.run().sends_at_once, follower.sent.lag.lag_ms))
    assert sent == [(False, 0), (True, 2000), (True, 0), (False, 0)]


def test_successor_is_neither_contained_nor_about_to_hang():
    leader = Member(HUNG, Condition(), NEARLY_HUNG, Condition(), Condition())
    leader.contained.add("n2")
    assert leader.run().transfers == [(1, "n4")]


def test_time_as_an_unfit_follower_does_not_count_towards_a_hand_over():
    member = Member(SLOW, HEALTHY, HEALTHY, leader="n2").run(20)
    member.node.is_leader, member.raft.progress = True, Member(SLOW, HEALTHY, HEALTHY).raft.progress
    assert member.run(10).transfers == [(30, "n2")]


@pytest.mark.parametrize("change", ["contained", "silent", "learner"])
def test_only_a_serving_voter_makes_others_unfit(change):
    leader = Member(SLOW, HEALTHY, SLOW).run()
    assert leader.raft.unfit == {"n1", "n3"}
    if change == "contained":
        leader.contained.add("n2")
    elif change == "silent":
        leader.raft.progress["n2"].is_active = False
    else:
        leader.raft.configuration = Configuration(("n1", "n3"), learners=("n2",))
    assert not leader.run().raft.unfit


@pytest.mark.parametrize(("peer", "after_ms"), [(HEALTHY, REFUSE_WRITES_MS), (HUNG, HUNG_MS), (None, HUNG_MS)])
def test_leader_without_commits_refuses_writes_sooner_if_no_majority_reports_a_working_disk(peer, after_ms):
    leader = Member(HEALTHY, peer, peer)
    leader.node.progress_age_ms = after_ms - 1
    assert not leader.run().sent.is_stalled
    leader.node.progress_age_ms = after_ms
    assert leader.run(2).sent.is_stalled
    leader.replica.router.admit_again.assert_called_once()


@pytest.mark.parametrize(
    ("own", "leader", "stops"),
    [(HEALTHY, HEALTHY, False), (HEALTHY, None, False), (HUNG, HEALTHY, True), (HEALTHY, STALLED, True)],
)
def test_follower_stops_waiting_for_its_log_if_its_disk_hangs_or_the_leader_stalls(own, leader, stops):
    assert Member(own, leader, HEALTHY, leader="n2").run().replica.forwarder.stop_waiting_for_log.called == stops


@pytest.mark.parametrize("cause", ["old", "unreadable", "removed"])
def test_follower_forgets_a_condition_that_no_longer_holds(cause):
    follower = Member(SLOW, STALLED, HEALTHY, leader="n2").run()
    assert follower.fitness.is_leader_stalled()
    assert follower.raft.unfit
    for name in follower.others:
        follower.others[name] = None
        if cause == "unreadable":
            follower.fitness.received(name, b"")
        elif cause == "removed":
            follower.raft.peers.remove(name)
    follower.run(CONDITION_CHECKS if cause == "old" else 1)
    assert not follower.fitness.is_leader_stalled()
    assert not follower.raft.unfit


@pytest.mark.parametrize(
    ("conditions", "leader", "full"),
    [
        ((HEALTHY, HEALTHY, FULL), "n1", ()),
        ((FULL, HEALTHY, HEALTHY), "n1", ("n1",)),
        ((HEALTHY, FULL, FULL), "n1", ("n2", "n3")),
        ((HEALTHY, FULL, None), "n1", ()),
        ((FULL, HEALTHY, None), "n2", ()),
    ],
)
def test_full_disks_refuse_writes_only_on_the_leader_or_without_a_majority_of_others(conditions, leader, full):
    assert Member(*conditions, leader=leader).run().fitness.full_disks() == full


def test_leader_does_not_count_a_silent_voter_as_having_room():
    leader = Member(HEALTHY, FULL, None)
    leader.raft.progress["n3"].is_active = False
    assert leader.run().fitness.full_disks() == ("n2",)


@pytest.mark.parametrize("own", [HEALTHY, SLOW])
def test_forwarder_is_told_whether_the_disk_is_slow(own):
    assert Member(own).run().replica.lag.is_disk_slow == (own is SLOW)


def test_node_is_starved_only_while_it_was_late_in_both_of_the_last_two_seconds():
    member, seen = Member(HEALTHY), []
    for is_late in (True, True, False):
        member.own = Condition(is_starved=is_late, sync_ms=100)
        sent = member.run().sent
        seen.append((sent.is_starved, sent.cores, sent.sync_ms))
    assert seen == [(False, 1, 100), (True, 0.125, 200), (False, 1, 100)]


def test_core_is_told_the_round_trip_to_the_leader_and_the_syncs_of_working_disks():
    follower = Member(SLOW, Condition(echoes_ms={"n1": 700}), HUNG, leader="n2").run(2)
    follower.raft.set_delays.assert_called_with(30, {"n1": 200, "n2": 0})


@pytest.mark.parametrize(
    ("leader", "lags_ms", "expected_ms"),
    [
        ("n1", (200, 0, 0), 200),
        ("n1", (0, 900, 0), 0),
        ("n1", (0, 900, 400), 400),
        ("n2", (900, 0, 0), 0),
        ("n2", (0, 200, 0), 200),
        ("n2", (900, 0, 400), 400),
        ("n2", (900, 0, 900, 0, 0), 0),
        ("n2", (0, 0, 900, 500, 700), 500),
    ],
)
def test_lag_of_an_index_counts_on_the_leader_or_on_a_majority(leader, lags_ms, expected_ms):
    member = Member(*(Condition(index_backlogs_ms={7: ms} if ms else {}) for ms in lags_ms), leader=leader)
    member.run()
    assert member.replica.index_writers.deciding_backlogs_ms().get(7, 0) == expected_ms


@pytest.mark.parametrize("other", [CLOCK_OFF, BEHIND, SLOW, HUNG, Condition(has_handed_over=True)])
def test_leader_with_a_wrong_clock_stays_unless_a_fit_voter_can_lead_and_delays_no_election(other):
    leader = Member(Condition(is_clock_off=True, sync_ms=0), other, other).run(20)
    assert (leader.transfers, "n1" in leader.raft.unfit) == ([], False)
