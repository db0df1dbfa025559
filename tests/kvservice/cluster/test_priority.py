"""When a leader hands over for priority, and whom it prefers when it has to go."""

from itertools import pairwise

import pytest
from msgspec.structs import replace

from kvservice.cluster.priority import NO_CANDIDACY, Candidacy
from replication.core.membership import Configuration
from tests.kvservice.cluster.test_hand_over_decisions import BEHIND, CLOCK_OFF, FULL, HEALTHY, HUNG, SLOW, Member

HOUR_MS = 3_600_000


def having(priority, condition=HEALTHY, able_ms=HOUR_MS, **fields):
    return replace(condition, candidacy=Candidacy(priority, able_ms, **fields))


def successor_of(leader):
    return leader.fitness.priorities.successor(leader.raft, lambda _peer: False)


def test_leader_hands_over_to_the_highest_priority_and_backs_off_after_each_failure():
    transfers = Member(HEALTHY, having(1), having(2)).run(11).transfers
    assert transfers == [(11, "n3")]
    seconds = [second for second, _ in Member(HEALTHY, having(1), HEALTHY).run(1300).transfers]
    assert [later - earlier for earlier, later in pairwise(seconds)] == [10, 20, 40, 80, 160, 300, 300, 300]


STAYS = {
    "equal priorities": (having(1), having(1)),
    "lower priorities": (having(0), HEALTHY),
    "versions without conditions": (None, None),
    "not able": (having(2, able_ms=0), HEALTHY),
    "restarting again and again": (having(2, able_ms=9000), HEALTHY),
    "behind": (having(2, BEHIND), HEALTHY),
    "slow": (having(2, SLOW), HEALTHY),
    "not hearing a member": (having(2, misses=("n3",)), HEALTHY),
    "not hearing the leader": (having(2, misses=("n1",)), HEALTHY),
    "not heard by a member": (having(2), having(0, misses=("n2",))),
    "too few can vote": (having(2), *[having(0, cannot_vote=True)] * 3),
}


@pytest.mark.parametrize("name", STAYS)
def test_leader_stays_without_a_good_successor_of_higher_priority(name):
    assert Member(HEALTHY, *STAYS[name], priority=1).run(30).transfers == []


OBSTACLES = {
    "lacks entries": lambda leader: setattr(leader.raft.progress["n2"], "match", 8),
    "does not respond": lambda leader: setattr(leader.raft.progress["n2"], "is_active", False),
    "is contained": lambda leader: leader.contained.add("n2"),
    "is a learner": lambda leader: setattr(leader.raft, "configuration", Configuration(("n1", "n3"), learners=("n2",))),
    "is stopping": lambda leader: leader.others.update(n2=having(2, able_ms=0)),
}


@pytest.mark.parametrize("name", OBSTACLES)
def test_voter_is_passed_over_from_the_moment_of_an_obstacle(name):
    leader = Member(HEALTHY, having(2), having(1), priority=1).run(9)
    assert successor_of(leader) == "n2"
    OBSTACLES[name](leader)
    leader.raft.progress["n3"].match = 10
    assert (leader.run(30).transfers, successor_of(leader)) == ([], "n3")


def test_member_that_is_down_for_all_does_not_hold_up_a_handover():
    leader = Member(HEALTHY, having(1, misses=("n3",)), None)
    leader.raft.progress["n3"].is_active = False
    assert leader.run(11).transfers == [(11, "n2")]


def test_unfit_leader_prefers_priority_to_a_longer_log():
    leader = Member(HUNG, HEALTHY, having(1), priority=2)
    leader.raft.progress["n2"].match = 10
    assert leader.run().transfers == [(1, "n3")]


def test_voter_that_keeps_losing_the_leadership_waits_longer_until_it_has_been_steady():
    member = Member(HEALTHY, having(1, able_ms=100_000), HEALTHY)
    member.node.is_leader = False
    for leader in ("n2", "n3") * 3:
        member.raft.leader = leader
        member.run()
    member.raft.leader, member.raft.term, member.node.is_leader = "n1", 9, True
    assert member.run(41).transfers == [(6 + 41, "n2")]


@pytest.mark.parametrize(("chosen_term", "second"), [(2, 301), (1, 11)])
def test_leader_that_an_operator_has_chosen_stays_for_five_minutes(chosen_term, second):
    leader = Member(HEALTHY, having(1), having(1, chosen_term=chosen_term))
    assert leader.run(second).transfers == [(second, "n2")]


def test_former_leader_reports_the_choice_of_an_operator_at_once():
    member = Member(HEALTHY, HEALTHY, HEALTHY, leader="n2", priority=1).run()
    member.fitness.keep_leader()
    assert member.sent.candidacy.chosen_term == member.run().sent.candidacy.chosen_term == member.raft.term


INABILITIES = {
    "full disk": lambda member: setattr(member, "own", FULL),
    "hung disk": lambda member: setattr(member, "own", HUNG),
    "wrong clock": lambda member: setattr(member, "own", CLOCK_OFF),
    "short of memory": lambda member: setattr(member, "resources", member.resources._replace(is_short_of_memory=True)),
    "quarantined": lambda member: setattr(member.raft, "is_quarantined", True),
    "loading a snapshot": lambda member: setattr(member.node, "is_restoring", True),
    "refusing clients": lambda member: setattr(member.replica.status, "refusal", Exception()),
    "cut off": lambda member: setattr(member.replica.status, "is_cut_off", True),
    "stopping": lambda member: member.fitness.set_stopping(),
}


@pytest.mark.parametrize("name", INABILITIES)
def test_node_reports_that_it_is_not_able_to_lead(name):
    member = Member(HEALTHY, HEALTHY, None, leader="n2", priority=3).run(3)
    assert member.sent.candidacy == Candidacy(3, 2000, misses=("n3",))
    INABILITIES[name](member)
    assert member.run().sent.candidacy.able_ms == 0


def test_nodes_without_priorities_send_nothing_about_them():
    member = Member(HEALTHY, HEALTHY, None).run(3)
    assert member.sent.candidacy == NO_CANDIDACY
    assert b"candidacy" not in member.fitness.condition()
