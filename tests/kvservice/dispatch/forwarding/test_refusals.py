"""No command is lost, repeated or misreported when a leader is deposed, hands over, goes silent or rejects it."""

from __future__ import annotations

import pytest

from kvservice.errors import LeadershipLost, NoLeader
from kvservice.protocol.reply import OK, ErrorReply
from replication.errors import OutcomeUnknown
from tests.kvservice.dispatch.forwarding.fake_cluster import (
    cluster_led_by_n1,
    error_of,
    handing_over,
    link_from,
)

# -- refusals of the leader --------------------------------------------------------------------------------------------


def test_commands_forwarded_in_old_term_are_returned_and_resent_in_order() -> None:
    cluster = cluster_led_by_n1()
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "SET k 1")
    n2.send(peer, "INCR k")
    link = link_from(cluster, "n2")
    link.send()
    cluster.elect("n1")
    link.carry()
    assert peer.taken() == []
    assert not any(entry.payload for entry in cluster.nodes["n1"].driver.log)
    assert n2.replica.forwarder.calls_returned == 2
    cluster.tell_all()
    cluster.settle()
    assert peer.taken() == [OK, 2]


def test_leader_that_stepped_down_returns_forwarded_commands_without_running_them() -> None:
    cluster = cluster_led_by_n1()
    n1, n2 = cluster.nodes["n1"], cluster.nodes["n2"]
    reader, writer = n2.peer(), n2.peer()
    n2.send(reader, "GET j")
    n2.send(writer, "SET k 1")
    link = link_from(cluster, "n2")
    link.send()
    n1.lead(None, 1)
    link.carry()
    n1.turn()
    assert not any(entry.payload for entry in n1.driver.log)
    assert n1.replica.forwarder.calls_pending == 0
    assert n2.replica.forwarder.calls_returned == 2
    cluster.elect("n3")
    cluster.tell_all()
    cluster.settle()
    assert (reader.taken(), writer.taken()) == ([None], [OK])


def test_leader_that_rejects_a_forwarded_request_rejects_all_later_ones_on_that_connection() -> None:
    """Else a later write of a caller would run before an earlier one, which its node sends again."""
    cluster = cluster_led_by_n1()
    n1, n2 = cluster.nodes["n1"], cluster.nodes["n2"]
    peer = n2.peer()
    link = link_from(cluster, "n2")
    n2.send(peer, "APPEND k a")
    link.send()
    n2.send(peer, "APPEND k b")
    link.send()
    assert len(link.requests) == 2
    n1.replica.drain.begin()
    link.arrive()
    n1.replica.status.refusal = None
    link.arrive()
    n1.turn()
    assert not any(entry.payload for entry in n1.driver.log)
    cluster.settle()
    assert peer.taken() == [1, 2]


def test_leadership_transfer_delays_commands_without_failing_them() -> None:
    cluster = cluster_led_by_n1()
    n1, n2 = cluster.nodes["n1"], cluster.nodes["n2"]
    from_before, local, remote = n1.peer(), n1.peer(), n2.peer()
    n1.send(from_before, "APPEND k a")
    cluster.turn()
    n1.driver.refuses = handing_over()
    n1.send(from_before, "APPEND k b")
    n1.send(local, "INCR n")
    n2.send(remote, "INCR m")
    link_from(cluster, "n2").carry()
    cluster.turn()
    for _ in range(3):
        cluster.pass_time()
        cluster.turn()
    assert (from_before.taken(), local.taken(), remote.taken()) == ([], [], [])
    cluster.elect("n3")
    cluster.tell_all()
    n1.driver.refuses = None
    cluster.settle()
    assert (from_before.taken(), local.taken(), remote.taken()) == ([1, 2], [1], [1])


def test_old_leader_serves_waiting_commands_after_failed_leadership_transfer() -> None:
    cluster = cluster_led_by_n1()
    n1 = cluster.nodes["n1"]
    peer = n1.peer()
    n1.driver.refuses = handing_over()
    n1.send(peer, "APPEND k a")
    n1.send(peer, "GET k")
    cluster.turn()
    assert peer.taken() == []
    n1.driver.refuses = None
    cluster.settle()
    assert peer.taken() == [1, b"a"]
    assert not n1.replica.router.is_forwarding


def test_when_old_leader_is_silent_forwarded_writes_return_unknown_error_and_reads_are_retried() -> None:
    cluster = cluster_led_by_n1()
    n2 = cluster.nodes["n2"]
    writer, reader = n2.peer(), n2.peer()
    n2.send(writer, "SET k 1")
    n2.send(reader, "GET k")
    link_from(cluster, "n2").send()
    cluster.elect("n3", surviving=0)
    cluster.tell("n2")
    new = cluster.links[-1]
    new.open()
    cluster.turn()
    new.carry()
    cluster.turn()
    cluster.end_rounds()
    new.carry()
    n2.turn()
    assert reader.taken() == [None], "reads do not wait for the old leader"
    assert writer.taken() == []
    n2.send(writer, "GET k")
    cluster.pass_time(2.0)
    n2.turn()
    assert error_of(writer) is LeadershipLost
    cluster.settle()
    assert writer.taken() == [None]


def test_follower_keeps_waiting_for_last_leaders_reply_while_no_leader_is_known() -> None:
    cluster = cluster_led_by_n1(outcome_timeout_ms=3000)
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "INCR k")
    old = link_from(cluster, "n2")
    old.carry()
    n2.lead(None, 1)
    cluster.pass_time(2.9)
    n2.lead("n1", 1)
    cluster.turn()
    cluster.pass_time()
    assert not old.is_closed, "it leads again, in the same term"
    cluster.commit()
    old.carry()
    n2.turn()
    assert peer.taken() == [1]


def test_forwarded_write_times_out_as_possibly_applied_while_no_leader_is_known() -> None:
    cluster = cluster_led_by_n1(outcome_timeout_ms=3000)
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "INCR k")
    link_from(cluster, "n2").carry()
    n2.lead(None, 1)
    cluster.pass_time(3.0)
    n2.turn()
    assert error_of(peer) is LeadershipLost


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_read_pipelined_with_timed_out_write_fails_without_waiting_again(name: str) -> None:
    cluster = cluster_led_by_n1()
    cluster.settle()
    node = cluster.nodes[name]
    peer = node.peer()
    node.send(peer, "INCR k", "GET j")
    if name == "n1":
        node.turn()
        node.lead(None, 2)
        node.refuse(OutcomeUnknown(1, 1, "the time is over"))
    else:
        link_from(cluster, "n2").carry()
        node.lead(None, 1)
        cluster.pass_time(2.0)
    cluster.pass_time(0.1)
    node.turn()
    assert [type(reply.cause) for reply in peer.taken() if isinstance(reply, ErrorReply)] == [LeadershipLost, NoLeader]


@pytest.mark.parametrize("name", ["n1", "n2"])
@pytest.mark.parametrize(
    ("lines", "prefix"), [(["GET due"], "CLUSTERDOWN"), (["KEYS *"], "CLUSTERDOWN"), (["INCR k", "GET j"], "UNKNOWN")]
)
def test_stalled_leader_returns_error_to_reads_that_wait_for_log_entry_confirming_key_expiry(
    name: str, lines: list[str], prefix: str
) -> None:
    cluster = cluster_led_by_n1()
    leader, node = cluster.nodes["n1"], cluster.nodes[name]
    leader.run(leader.peer(), "SET due 1 PX 10")
    leader.replica.runner.wall_clock_ms = lambda: leader.driver.now_ms + 20
    peer = node.peer()
    node.send(peer, *lines)
    link_from(cluster, "n2").carry()
    leader.turn()
    leader.end_round()
    leader.turn()
    leader.driver.is_stalled = True
    leader.refuse(OutcomeUnknown(2, 1, "the time is over"))
    leader.turn()
    link_from(cluster, "n2").carry()
    replies = peer.taken()
    assert len(replies) == len(lines)
    assert replies[0].cause.resp_prefix == prefix
    assert not leader.driver.queued


@pytest.mark.parametrize("name", ["n1", "n2"])
@pytest.mark.parametrize("line", ["GET due", "KEYS *"])
def test_stalled_leader_refuses_new_read_of_expired_key_without_appending_an_entry(name: str, line: str) -> None:
    cluster = cluster_led_by_n1()
    leader, node = cluster.nodes["n1"], cluster.nodes[name]
    leader.run(leader.peer(), "SET due 1 PX 10")
    leader.replica.runner.wall_clock_ms = lambda: leader.driver.now_ms + 20
    leader.driver.is_stalled = True
    peer = node.peer()
    for _ in range(2):
        node.send(peer, line)
        link_from(cluster, "n2").carry()
        leader.turn()
        leader.end_round()
        leader.turn()
        link_from(cluster, "n2").carry()
        node.turn()
        assert not leader.driver.queued
        assert [reply.cause.resp_prefix for reply in peer.taken()] == ["CLUSTERDOWN"]


def test_stalled_leader_appends_no_entries_that_only_advance_time() -> None:
    cluster = cluster_led_by_n1()
    cluster.settle()
    leader = cluster.nodes["n1"]
    for is_stalled in (True, False):
        leader.driver.is_stalled = is_stalled
        leader.replica.router.move_time()
        leader.turn()
        assert len(leader.driver.queued) == (0 if is_stalled else 1)


def test_forwarded_write_is_still_reported_as_possibly_applied_when_its_follower_becomes_leader() -> None:
    cluster = cluster_led_by_n1()
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "INCR k", "GET j")
    link_from(cluster, "n2").carry()
    cluster.elect("n2", surviving=0)
    # Its own first entry, which would show the outcome, is not committed in time.
    cluster.pass_time(2.0)
    cluster.settle()
    [lost, read] = peer.taken()
    assert isinstance(lost, ErrorReply)
    assert (type(lost.cause), read, peer.is_in_doubt) == (LeadershipLost, None, True)


def test_connection_remembers_possibly_applied_write_until_a_later_write_succeeds() -> None:
    cluster = cluster_led_by_n1(key_bytes_max=512, value_bytes_max=1024)
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "INCR k")
    link = link_from(cluster, "n2")
    link.carry()
    link.cut()
    cluster.pass_time(2.0)
    doubts: list[bool] = []
    for line in ("GET k", "SETRANGE x 2000 aaa", "SET k 1"):
        cluster.settle()
        n2.send(peer, line)
        cluster.settle()
        doubts.append(peer.is_in_doubt)
    assert doubts == [True, True, False]


def test_old_leader_can_still_deliver_reply_of_forwarded_write() -> None:
    cluster = cluster_led_by_n1()
    cluster.settle()
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "INCR k")
    old = link_from(cluster, "n2")
    old.carry()
    cluster.turn()
    cluster.elect("n3", surviving=1)
    cluster.tell("n2")
    assert not old.is_closed
    cluster.tell("n1")
    cluster.learn("n1")
    old.carry()
    n2.turn()
    assert peer.taken() == [1]
    assert old.is_closed, "it has said all that there was to say"
