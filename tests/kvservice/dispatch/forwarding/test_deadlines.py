"""A command that has not been forwarded by its client's deadline is never forwarded."""

from __future__ import annotations

from kvservice.errors import DeadlinePassed, NoLeader
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1, error_of, link_from


def test_command_waiting_for_leader_fails_at_deadline_and_is_never_proposed() -> None:
    cluster = cluster_led_by_n1(leader_wait_ms=10_000)
    follower = cluster.nodes["n2"]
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


def test_queued_command_is_not_forwarded_after_its_deadline() -> None:
    cluster = cluster_led_by_n1()
    follower = cluster.nodes["n2"]
    gone, other = follower.peer(), follower.peer()
    for peer in (gone, other, gone):
        follower.send(peer, "INCR k")
    gone.due_s = 0.0
    cluster.settle()
    assert other.taken() == [1]
    assert [type(reply.cause) for reply in gone.taken()] == [DeadlinePassed] * 2  # type: ignore[union-attr]


def test_already_forwarded_command_still_gets_its_reply_after_deadline() -> None:
    cluster = cluster_led_by_n1()
    follower = cluster.nodes["n2"]
    peer = follower.peer()
    follower.send(peer, "INCR k")
    link_from(cluster, "n2").carry()
    peer.due_s = 0.0
    follower.send(peer, "INCR k")
    cluster.settle()
    first, second = peer.taken()
    assert (first, type(second.cause)) == (1, DeadlinePassed)  # type: ignore[union-attr]


def test_command_lost_with_old_leader_is_not_resent_after_its_deadline() -> None:
    cluster = cluster_led_by_n1()
    follower = cluster.nodes["n2"]
    peer = follower.peer()
    follower.send(peer, "SET k 1")
    link_from(cluster, "n2").carry()
    cluster.elect("n3", surviving=0)
    cluster.tell_all()
    peer.due_s = 0.0
    cluster.settle()
    assert error_of(peer) is DeadlinePassed
    assert follower.machine.databases[0].get(b"k") is None


def test_command_without_deadline_waits_for_leader_up_to_configured_time() -> None:
    cluster = cluster_led_by_n1(leader_wait_ms=1000)
    follower = cluster.nodes["n2"]
    peer = follower.peer()
    follower.lead(None, 1)
    follower.send(peer, "INCR k")
    cluster.pass_time(1.0)
    cluster.turn()
    assert error_of(peer) is NoLeader
