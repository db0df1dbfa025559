"""Cleanup after a dead node: elements that its blocked clients certainly did not get, and its subscriber counts."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from kvservice.commands.pubsub import HEAR, HEAR_NOT
from kvservice.dispatch.status import UniqueIds
from replication.core.log import RaftLog
from replication.core.messages import HardState
from tests.kvservice.fake_node import FakeNode


@pytest.mark.parametrize(
    ("hard_state", "left"),
    [
        pytest.param(HardState(1, "n2"), [b"job"], id="a follower applies only what its disk has"),
        pytest.param(HardState(1, "n1"), [], id="a leader applies what its followers have"),
        pytest.param(HardState(1, "", True), [], id="a lost disk says nothing"),
    ],
)
def test_restarted_node_pushes_back_popped_element_only_if_certainly_undelivered(hard_state, left):
    node = FakeNode()
    replica, member = node.replica, node.driver
    replica.begin_incarnation("n1", 1)
    node.run(node.peer(), "BLPOP jobs 0")
    # The next start finds a log that ends before the push.
    member.hard_state = hard_state
    replica.attach_node(member)
    node.run(node.peer(), "RPUSH jobs job")
    member.raft = SimpleNamespace(log=RaftLog(member.last_index, 1, 0, runs=[(0, 0), (1, 1)]))
    replica.begin_incarnation("n1", 2)
    replica.blocked.tidy()
    assert node.run(node.peer(), "LRANGE jobs 0 -1", "DEL none")[0] == left


def test_node_with_lost_disk_does_not_push_back_elements_popped_while_catching_up():
    node = FakeNode()
    replica, member = node.replica, node.driver
    replica.begin_incarnation("n1", 1)
    node.run(node.peer(), "BLPOP jobs 0")
    member.hard_state, member.is_quarantined = HardState(1, "", True), True
    replica.attach_node(member)
    replica.begin_incarnation("n1", 2)
    # The push was delivered before the disk was lost, and precedes whatever the node writes now.
    node.send(node.peer(), "RPUSH jobs job")
    replica.blocked.tidy()
    assert node.run(node.peer(), "LRANGE jobs 0 -1", "DEL none")[0] == []
    member.is_quarantined = False
    replica.blocked.tidy()
    assert node.run(node.peer(), "LRANGE jobs 0 -1", "DEL none")[0] == []


@pytest.mark.parametrize(("cut_off_after_ms", "closed_s"), [(5000, 5), (20_000, 20), (0, 5)])
def test_publish_counts_subscribers_of_unreachable_node_until_it_must_have_disconnected_them(
    cut_off_after_ms, closed_s
):
    node = FakeNode(cut_off_after_ms=cut_off_after_ms)
    node.replica.client.ask(0, [[HEAR, UniqueIds("n2").incarnation, b"1", b"clock", b"1"]], list)
    node.driver.missed["n2"] = 0
    counts = []
    for now_s in (0, closed_s + 2 * node.config.election_timeout_ms / 1000, closed_s + 10):
        node.now_s = now_s
        node.run(node.peer(), "SET k v")
        node.replica.pubsub.tidy()
        counts += node.run(node.peer(), "PUBLISH lock x")
    assert counts == [1, 1, 0]


def test_node_disconnects_subscribers_after_cluster_drops_their_subscriptions():
    node = FakeNode()
    subscriber, other = node.peer(), node.peer()
    node.run(subscriber, "SUBSCRIBE lock")
    node.replica.client.ask(0, [[HEAR_NOT, node.replica.ids.incarnation]], list)
    node.run(other, "PING")
    assert (subscriber.is_closed, other.is_closed) == (True, False)
    assert node.run(other, "PUBSUB NUMSUB lock") == [[b"lock", 0]]
