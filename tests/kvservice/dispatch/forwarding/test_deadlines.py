"""Callers who give up: what was not sent on by then is not sent any more."""

from __future__ import annotations

import pytest

from kvservice.errors import DeadlinePassed, NoLeader
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1, error_of, link_from


def test_what_waits_for_a_leader_ends_with_its_deadline_and_is_never_proposed() -> None:
    cluster = cluster_led_by_n1(leader_wait_ms=10_000)
    follower = cluster.benches["n2"]
    hasty, patient = follower.peer(), follower.peer()
    hasty.due_s = 5.0
    follower.lead(None, 1)
    follower.send(hasty, "INCR k")
    follower.send(patient, "INCR k")
    cluster.pass_time(4.9)
    cluster.turn()
    assert (hasty.taken(), patient.taken()) == ([], [])
    cluster.pass_time(0.1)
    cluster.turn()
    assert error_of(hasty) is DeadlinePassed
    cluster.elect("n3")
    cluster.tell_all()
    cluster.settle()
    assert patient.taken() == [1]
    assert follower.machine.databases[0].get(b"k") == 1
    assert hasty.pending == follower.replica.forwarder.bytes_pending == 0


def test_what_a_busy_link_has_not_taken_is_not_sent_once_its_caller_has_left() -> None:
    cluster = cluster_led_by_n1()
    follower = cluster.benches["n2"]
    gone, other = follower.peer(), follower.peer()
    for peer in (gone, other, gone):
        follower.send(peer, "INCR k")
    gone.due_s = 0.0
    cluster.settle()
    assert other.taken() == [1]
    assert [type(reply.cause) for reply in gone.taken()] == [DeadlinePassed] * 2  # type: ignore[union-attr]


def test_what_was_sent_keeps_its_answer_after_the_deadline() -> None:
    cluster = cluster_led_by_n1()
    follower = cluster.benches["n2"]
    peer = follower.peer()
    follower.send(peer, "INCR k")
    link_from(cluster, "n2").carry()
    peer.due_s = 0.0
    follower.send(peer, "INCR k")
    cluster.settle()
    first, second = peer.taken()
    assert (first, type(second.cause)) == (1, DeadlinePassed)  # type: ignore[union-attr]


@pytest.mark.parametrize("adds_origin_headers", [False, True])
def test_a_call_that_comes_back_from_a_lost_leader_is_sent_to_no_other_after_its_deadline(
    adds_origin_headers: bool,
) -> None:
    cluster = cluster_led_by_n1(adds_origin_headers=adds_origin_headers)
    follower = cluster.benches["n2"]
    peer = follower.peer()
    follower.send(peer, "SET k 1")
    link_from(cluster, "n2").carry()
    cluster.elect("n3", surviving=0)
    cluster.tell_all()
    peer.due_s = 0.0
    cluster.settle()
    assert error_of(peer) is DeadlinePassed
    assert follower.machine.databases[0].get(b"k") is None


def test_who_gives_no_deadline_waits_as_long_as_the_setting_says() -> None:
    cluster = cluster_led_by_n1(leader_wait_ms=1000)
    follower = cluster.benches["n2"]
    peer = follower.peer()
    follower.lead(None, 1)
    follower.send(peer, "INCR k")
    cluster.pass_time(1.0)
    cluster.turn()
    assert error_of(peer) is NoLeader
