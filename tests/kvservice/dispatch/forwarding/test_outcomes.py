"""A follower learns the outcome of its forwarded calls from its own log, even if their leader is gone."""

from __future__ import annotations

import pytest

from kvservice.dispatch.forwarding.pending_call import OLD_LEADER_SECONDS
from kvservice.errors import LeadershipLost
from kvservice.protocol import origins
from kvservice.protocol.origins import end_of_origin_header
from kvservice.protocol.reply import OK, ErrorReply
from replication.core.membership import Configuration
from replication.core.messages import InstallSnapshot
from tests.kvservice.dispatch.forwarding.fake_cluster import (
    FakeCluster,
    WireLink,
    cluster_led_by_n1,
    error_of,
    link_from,
)
from tests.kvservice.dispatch.slicing.long_work import next_slices
from tests.kvservice.dispatch.slicing.test_turn_budget import use_up_at_once
from tests.kvservice.fake_node import Peer, resp, texts


@pytest.fixture
def cluster() -> FakeCluster:
    cluster = cluster_led_by_n1()
    cluster.settle()
    return cluster


def sent_and_cut(cluster: FakeCluster, peer: Peer, *chunks: str) -> None:
    """Have the leader propose each chunk that a client of n2 sends, and then cut the link between the two nodes."""
    for chunk in chunks:
        cluster.nodes["n2"].send(peer, *chunk.split("; "))
    link = link_from(cluster, "n2")
    link.send()
    while link.requests:
        link.arrive()
    cluster.turn()
    link.cut()


def test_forwarded_write_that_survives_failover_returns_its_reply(cluster: FakeCluster) -> None:
    other, peer = cluster.nodes["n3"].peer(), cluster.nodes["n2"].peer()
    cluster.nodes["n3"].send(other, "INCRBY k 11")
    link_from(cluster, "n3").carry()
    sent_and_cut(cluster, peer, "INCR k")
    assert peer.taken() == []
    cluster.elect("n3")
    cluster.settle()
    assert (other.taken(), peer.taken()) == ([11], [12])
    assert not peer.is_in_doubt


def test_forwarded_write_lost_in_failover_is_applied_once_by_next_leader(cluster: FakeCluster) -> None:
    peer = cluster.nodes["n2"].peer()
    sent_and_cut(cluster, peer, "INCR k", "INCR k")
    cluster.elect("n3", surviving=0)
    cluster.settle()
    assert peer.taken() == [1, 2]
    assert cluster.nodes["n1"].machine.databases[0].get(b"k") == 2


def test_forwarded_reads_between_writes_return_correct_values_after_failover(cluster: FakeCluster) -> None:
    peer = cluster.nodes["n2"].peer()
    sent_and_cut(cluster, peer, "SET k 1; GET k", "GET k", "SELECT 3", "INCR k; GET k; INCR k", "GET k")
    cluster.elect("n3")
    cluster.settle()
    assert peer.taken() == [OK, b"1", b"1", OK, 1, b"1", 2, b"2"]


def test_pipelined_read_and_write_on_follower_keep_order_when_leader_runs_them_separately(cluster: FakeCluster) -> None:
    peer = cluster.nodes["n2"].peer()
    cluster.nodes["n2"].send(peer, "SET a text")
    cluster.settle()
    cluster.nodes["n2"].send(peer, "GET a", "COPY a b")
    link = link_from(cluster, "n2")
    link.send()
    link.arrive()
    # The leader accepts the write once the read is answered. The follower applies the entry before either reply comes.
    cluster.turn()
    cluster.end_rounds()
    cluster.turn()
    cluster.commit()
    cluster.learn("n2")
    assert cluster.nodes["n2"].machine.databases[0].get(b"b") == b"text"
    cluster.settle()
    assert peer.taken() == [OK, b"text", 1]


def test_entry_with_commands_from_several_nodes_applies_identically_after_failover(cluster: FakeCluster) -> None:
    callers = [cluster.nodes[name].peer() for name in ("n1", "n2", "n3", "n2")]
    for number, peer in enumerate(callers):
        peer.db = number % 2
        member = ("n1", "n2", "n3", "n2")[number]
        cluster.nodes[member].send(peer, "APPEND k a", f"APPEND k {number}", "SET j 1")
        if member != "n1":
            link_from(cluster, member).carry()
    cluster.turn()
    link_from(cluster, "n2").cut()
    cluster.elect("n2")
    cluster.settle()
    states = [node.machine for node in cluster.nodes.values()]
    assert all(states[0].is_equal(other) for other in states[1:])
    assert [callers[1].taken(), callers[3].taken()] == [[1, 2, OK], [3, 4, OK]]


def test_follower_recovers_forwarded_script_reply_from_log_after_failover(cluster: FakeCluster) -> None:
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.connections.submit(peer, [[b"EVAL", b"return redis.call('INCR', KEYS[1])", b"1", b"k"]], None)
    sent_and_cut(cluster, peer)
    cluster.elect("n3")
    cluster.settle()
    assert peer.taken() == [1]


def test_forwarded_script_whose_reply_is_too_large_for_log_returns_unknown_error_after_failover(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvservice.dispatch.batch.ANSWER_BYTES_MAX", 10)
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.connections.submit(peer, [[b"EVAL", b"redis.call('INCR', 'k') return 'eleven bytes'", b"0"]], None)
    sent_and_cut(cluster, peer)
    cluster.elect("n3")
    cluster.settle()
    assert error_of(peer) is LeadershipLost


def test_forwarded_pipeline_partly_rejected_by_leader_returns_unknown_error_after_failover() -> None:
    cluster = cluster_led_by_n1(key_bytes_max=512, value_bytes_max=1024)
    cluster.settle()
    peer = cluster.nodes["n2"].peer()
    sent_and_cut(cluster, peer, "INCR k; SETRANGE k 2000 x", "INCR k")
    cluster.elect("n3")
    cluster.settle()
    replies = texts(peer.taken())
    assert [str(reply).split(" ")[0] for reply in replies] == ["UNKNOWN", "UNKNOWN", "2"]


def test_forwarded_write_that_installed_snapshot_may_contain_is_reported_as_possibly_applied(
    cluster: FakeCluster,
) -> None:
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    sent_and_cut(cluster, peer, "INCR k")
    n2.replica.runner.on_restore.append(lambda _snapshot: None)
    n2.replica.runner.restore(InstallSnapshot(1, 1, 1, Configuration(("n1",))))
    n2.turn()
    assert error_of(peer) is LeadershipLost


def test_leader_does_not_propose_queued_forwarded_write_in_later_term(cluster: FakeCluster) -> None:
    n1, n2 = cluster.nodes["n1"], cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "GET k")
    n2.send(peer, "INCR k")
    link = link_from(cluster, "n2")
    link.send()
    link.arrive()
    [session] = link.stream._sessions.values()
    assert session.backlog, "a write waits behind a read"
    n1.turn()
    n1.lead("n1", 2, is_leader=True)
    n1.end_round()
    n1.turn()
    assert resp("INCR k") not in b"".join(n1.payloads())


def test_log_entry_names_the_forwarding_node_in_its_header() -> None:
    cluster = cluster_led_by_n1()
    peer = cluster.nodes["n2"].peer()
    cluster.nodes["n2"].send(peer, "SET k v")
    cluster.settle()
    assert peer.taken() == [OK]
    payloads = [entry.payload for entry in cluster.log if entry.payload]
    assert end_of_origin_header(payloads[-1]) > 0
    assert payloads[-1].startswith(origins.BEGINNING)
    assert payloads[-1].endswith(resp("SET k v"))


def test_forwarded_write_is_answered_once_when_its_log_entry_arrives_before_reply_of_leader(
    cluster: FakeCluster,
) -> None:
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "INCR k", "NOSUCH")
    link = link_from(cluster, "n2")
    link.send()
    link.arrive()
    cluster.turn()
    cluster.commit()
    cluster.learn("n2")
    [first, refused] = peer.taken()
    assert first == 1
    assert isinstance(refused, ErrorReply)
    link.carry()
    cluster.settle()
    assert peer.taken() == []


def log_comes_first(cluster: FakeCluster, peer: Peer, *chunks: list[list[bytes]]) -> WireLink:
    """Have n2 apply the entries for its client's commands before the leader's replies have been sent."""
    link = link_from(cluster, "n2")
    for chunk in chunks:
        cluster.nodes["n2"].connections.submit(peer, chunk, None)
        cluster.turn()
        link.send()
        link.arrive()
        for _ in chunk:
            cluster.turn()
            cluster.commit()
            cluster.learn("n2")
    cluster.turn()
    return link


COUNT = [b"INCR", b"k"]
SCRIPT = [b"EVAL", b"return redis.call('INCR', 'k')", b"0"]
LONG_SCRIPT = [
    b"EVAL",
    b"redis.call('INCR', 'k') return string.rep('x', ARGV[1])",
    b"0",
    b"%d" % origins.ANSWER_BYTES_MAX,
]
LONG_REPLY = b"x" * origins.ANSWER_BYTES_MAX


@pytest.mark.parametrize(
    ("chunks", "replies"),
    [
        ([[LONG_SCRIPT]], [LONG_REPLY]),
        ([[LONG_SCRIPT], [COUNT], [COUNT]], [LONG_REPLY, 2, 3]),
        ([[COUNT, SCRIPT, COUNT, SCRIPT], [COUNT]], [1, 2, 3, 4, 5]),
        ([[SCRIPT] * 400], list(range(1, 401))),
    ],
    ids=["long reply", "writes behind it", "scripts among writes", "many short replies"],
)
def test_reply_that_follower_cannot_derive_from_log_comes_from_leader(cluster: FakeCluster, chunks, replies) -> None:
    peer = cluster.nodes["n2"].peer()
    log_comes_first(cluster, peer, *chunks)
    cluster.settle()
    assert peer.taken() == replies


@pytest.mark.parametrize("is_deposed", [False, True])
def test_committed_forwarded_write_is_not_resent_when_its_reply_is_lost(cluster: FakeCluster, is_deposed: bool) -> None:
    peer = cluster.nodes["n2"].peer()
    link = log_comes_first(cluster, peer, [LONG_SCRIPT], [COUNT])
    assert peer.taken() == []
    link.cut()
    if is_deposed:
        cluster.elect("n3")
    cluster.settle()
    lost, count = peer.taken()
    assert (type(lost.cause), count) == (LeadershipLost, 2)
    assert cluster.nodes["n3"].machine.databases[0].get(b"k") == 2


REFUSED_IN_PART = [COUNT, [b"SETRANGE", b"text", b"5000", b"x"]]


@pytest.mark.parametrize("next_leader", ["n2", "n3"])
@pytest.mark.parametrize("is_committed_by_old_leader", [False, True])
@pytest.mark.parametrize("commands", [[LONG_SCRIPT], REFUSED_IN_PART], ids=["long reply", "refused in part"])
def test_reply_that_follower_cannot_derive_from_log_comes_from_old_leader_after_leader_change(
    commands, is_committed_by_old_leader: bool, next_leader: str
) -> None:
    cluster = cluster_led_by_n1(key_bytes_max=512, value_bytes_max=4096)
    cluster.settle()
    peer = cluster.nodes["n2"].peer()
    if is_committed_by_old_leader:
        log_comes_first(cluster, peer, commands)
    else:
        cluster.nodes["n2"].connections.submit(peer, commands, None)
        cluster.turn()
        link = link_from(cluster, "n2")
        link.send()
        link.arrive()
        cluster.turn()
    cluster.elect(next_leader)
    cluster.tell_all()
    cluster.commit()
    cluster.learn("n2")
    cluster.turn()
    cluster.nodes["n2"].send(peer, "INCR k")
    assert peer.taken() == []
    cluster.settle()
    *replies, count = peer.taken()
    assert (replies[0], count) == (1 if commands is REFUSED_IN_PART else LONG_REPLY, 2)
    assert not any(str(text).startswith("UNKNOWN") for text in texts(replies))


def test_follower_waits_only_briefly_for_reply_from_silent_old_leader(cluster: FakeCluster) -> None:
    peer = cluster.nodes["n2"].peer()
    log_comes_first(cluster, peer, [LONG_SCRIPT])
    cluster.elect("n3")
    cluster.tell("n2")
    cluster.commit()
    cluster.learn("n2")
    cluster.turn()
    assert peer.taken() == []
    cluster.pass_time(OLD_LEADER_SECONDS)
    assert error_of(peer) is LeadershipLost


@pytest.mark.parametrize("slices_before_replies", range(5))
def test_replies_of_the_leader_that_arrive_while_their_entry_is_paused_are_kept(slices_before_replies: int) -> None:
    cluster = cluster_led_by_n1(key_bytes_max=512, value_bytes_max=1024)
    cluster.settle()
    n2, link = cluster.nodes["n2"], link_from(cluster, "n2")
    peer, not_in_the_log = n2.peer(), ("INCR k", "SETRANGE k 2000 x")
    for calls in [not_in_the_log], [["LREM list 1 none"] * 3, not_in_the_log]:
        cluster.learn("n2")
        for call in calls:
            n2.send(peer, *call)
        n2.turn()
        link.send()
        link.arrive()
        cluster.turn()
        cluster.commit()
    use_up_at_once(n2)
    cluster.learn("n2")
    assert n2.machine.is_paused
    for _ in range(slices_before_replies):
        next_slices(n2)
    link.carry()
    # As in an event loop, the next slice runs before the forwarder checks its calls.
    n2.timers.sort(key=lambda timer: timer[0])
    while n2.machine.is_paused:
        next_slices(n2)
    cluster.settle()
    assert [str(reply).split(" ")[0] for reply in texts(peer.taken())] == ["1", "ERR", "0", "0", "0", "2", "ERR"]
