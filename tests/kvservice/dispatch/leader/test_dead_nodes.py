"""Cleanup after a dead node: elements that its blocked clients certainly did not get, and its subscriber counts."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from kvservice.commands.pubsub import HEAR, HEAR_NOT
from kvservice.dispatch.status import UniqueIds
from replication.core.log import RaftLog
from replication.core.messages import HardState
from tests.kvservice.fake_node import Bench


@pytest.mark.parametrize(
    ("hard_state", "left"),
    [
        pytest.param(HardState(1, "n2"), [b"job"], id="a follower applies only what its disk has"),
        pytest.param(HardState(1, "n1"), [], id="a leader applies what its followers have"),
        pytest.param(HardState(1, "", True), [], id="a lost disk says nothing"),
    ],
)
def test_restarted_node_pushes_back_popped_element_only_if_certainly_undelivered(hard_state, left):
    bench = Bench()
    replica, node = bench.replica, bench.node
    replica.begin_incarnation("n1", 1)
    bench.run(bench.peer(), "BLPOP jobs 0")
    # The next start finds a log that ends before the push.
    node.hard_state = hard_state
    replica.node = node
    bench.run(bench.peer(), "RPUSH jobs job")
    node.raft = SimpleNamespace(log=RaftLog(node.last_index, 1, 0, runs=[(0, 0), (1, 1)]))
    replica.begin_incarnation("n1", 2)
    replica.blocked.tidy()
    assert bench.run(bench.peer(), "LRANGE jobs 0 -1", "DEL none")[0] == left


def test_node_with_lost_disk_does_not_push_back_elements_popped_while_catching_up():
    bench = Bench()
    replica, node = bench.replica, bench.node
    replica.begin_incarnation("n1", 1)
    bench.run(bench.peer(), "BLPOP jobs 0")
    node.hard_state, node.is_quarantined = HardState(1, "", True), True
    replica.node = node
    replica.begin_incarnation("n1", 2)
    # The push was delivered before the disk was lost, and precedes whatever the node writes now.
    bench.send(bench.peer(), "RPUSH jobs job")
    replica.blocked.tidy()
    assert bench.run(bench.peer(), "LRANGE jobs 0 -1", "DEL none")[0] == []
    node.is_quarantined = False
    replica.blocked.tidy()
    assert bench.run(bench.peer(), "LRANGE jobs 0 -1", "DEL none")[0] == []


@pytest.mark.parametrize(("cut_off_after_ms", "closed_s"), [(5000, 5), (20_000, 20), (0, 5)])
def test_subscribers_of_silent_node_are_counted_until_it_would_have_disconnected_them(cut_off_after_ms, closed_s):
    bench = Bench(cut_off_after_ms=cut_off_after_ms)
    bench.replica.client.ask(0, [[HEAR, UniqueIds("n2").incarnation, b"1", b"clock", b"1"]], list)
    bench.node.missed["n2"] = 0
    counts = []
    for now_s in (0, closed_s + 2 * bench.config.election_timeout_ms / 1000, closed_s + 10):
        bench.now_s = now_s
        bench.run(bench.peer(), "SET k v")
        bench.connections.pubsub.tidy()
        counts += bench.run(bench.peer(), "PUBLISH lock x")
    assert counts == [1, 1, 0]


def test_node_disconnects_subscribers_after_cluster_drops_their_subscriptions():
    bench = Bench()
    subscriber, other = bench.peer(), bench.peer()
    bench.run(subscriber, "SUBSCRIBE lock")
    bench.replica.client.ask(0, [[HEAR_NOT, bench.replica.ids.incarnation]], list)
    bench.run(other, "PING")
    assert (subscriber.is_closed, other.is_closed) == (True, False)
    assert bench.run(other, "PUBSUB NUMSUB lock") == [[b"lock", 0]]
