"""A follower forwards the scripts of many connections as one call, and each connection gets its own replies."""

import pytest

from kvservice.errors import LeadershipLost
from kvservice.protocol.reply import OK, ErrorReply
from kvservice.protocol.session import CONNECTION
from redan.raft.v1 import raft_pb2
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1, error_of, link_from

COUNT = [b"EVAL", b"return redis.call('INCR', KEYS[1])", b"1", b"k"]
LONG = [b"EVAL", b"redis.call('INCR', 'k') return string.rep('x', 2000)", b"0"]


@pytest.fixture
def cluster():
    cluster = cluster_led_by_n1()
    cluster.settle()
    return cluster


def connect(cluster, count):
    peers = [cluster.nodes["n2"].peer() for _ in range(count)]
    for peer in peers:
        peer.kind = CONNECTION
    return peers


def submit(cluster, peer, *commands):
    cluster.nodes["n2"].connections.submit(peer, list(commands), None)


def propose(cluster):
    """Let the leader propose what n2 has; return the link and the number of calls that it has carried."""
    cluster.turn()
    link = link_from(cluster, "n2")
    link.send()
    calls = sum(len(raft_pb2.ForwardRequest.FromString(request).calls) for request in link.requests)
    while link.requests:
        link.arrive()
    cluster.turn()
    return link, calls


def test_follower_forwards_scripts_of_many_connections_to_leader_in_one_request(cluster):
    first, second, third = connect(cluster, 3)
    submit(cluster, first, COUNT, [*COUNT, b"argument"])
    submit(cluster, second, [b"EVAL", b"return redis.error_reply('NO no')", b"0"])
    submit(cluster, third, COUNT)
    submit(cluster, first, COUNT)
    assert propose(cluster)[1] == 1
    cluster.settle()
    assert (first.taken(), third.taken()) == ([1, 2, 4], [3])
    assert second.taken()[0].cause.resp_prefix == "NO"


def test_commands_on_follower_wait_for_earlier_scripts_of_same_connection(cluster):
    [peer] = connect(cluster, 1)
    for args in (COUNT, [b"GET", b"k"], COUNT, [b"EVAL_RO", b"return redis.call('GET', 'k')", b"0"], [b"EVAL"], COUNT):
        submit(cluster, peer, args)
    cluster.settle()
    assert [type(reply) if type(reply) is ErrorReply else reply for reply in peer.taken()] == [
        1, b"1", 2, b"2", ErrorReply, 3
    ]  # fmt: skip


def test_command_does_not_overtake_blpop_queued_behind_forwarded_scripts(cluster):
    peer, pusher = connect(cluster, 2)
    for args in (COUNT, COUNT, [b"BLPOP", b"list", b"0"], [b"GET", b"k"]):
        submit(cluster, peer, args)
    cluster.settle()
    assert peer.taken() == [1, 2]
    submit(cluster, pusher, [b"RPUSH", b"list", b"a"])
    cluster.settle()
    assert peer.taken() == [[b"list", b"a"], b"2"]


def test_scripts_forwarded_together_keep_each_connections_database_and_permissions(cluster):
    plain, selected, limited = connect(cluster, 3)
    n2 = cluster.nodes["n2"]
    n2.send(plain, "ACL SETUSER ann on nopass ~* +@all -incr")
    cluster.settle()
    n2.send(selected, "SELECT 1")
    n2.send(limited, "AUTH ann x")
    for peer in (plain, selected, limited):
        assert peer.taken() == [OK]
        submit(cluster, peer, COUNT)
    cluster.settle()
    assert (plain.taken(), selected.taken()) == ([1], [1])
    assert "no permissions to run the 'incr' command" in limited.taken()[0].cause.text


def test_failover_loses_only_the_large_reply_among_scripts_forwarded_together(cluster):
    *short, long = connect(cluster, 600)
    for peer in short:
        submit(cluster, peer, COUNT)
    submit(cluster, long, LONG)
    propose(cluster)[0].cut()
    cluster.elect("n3")
    cluster.settle()
    assert [peer.taken() for peer in short] == [[number] for number in range(1, 600)]
    assert error_of(long) is LeadershipLost
    assert [peer for peer in (*short, long) if peer.is_in_doubt] == [long]


def test_large_script_reply_comes_from_leader_even_if_follower_applies_entry_first(cluster):
    short, long = connect(cluster, 2)
    submit(cluster, short, COUNT)
    submit(cluster, long, LONG)
    propose(cluster)
    cluster.commit()
    cluster.learn("n2")
    assert long.taken() == []
    cluster.settle()
    assert (short.taken(), long.taken()) == ([1], [b"x" * 2000])


@pytest.mark.parametrize("next_leader", ["n2", "n3"])
def test_forwarded_scripts_lost_in_failover_run_once_and_in_order(cluster, next_leader):
    first, second = connect(cluster, 2)
    submit(cluster, first, COUNT)
    submit(cluster, second, COUNT)
    submit(cluster, first, [b"GET", b"k"])
    propose(cluster)[0].cut()
    cluster.elect(next_leader, surviving=0)
    cluster.tell_all()
    cluster.settle()
    assert (first.taken(), second.taken()) == ([1, b"2"], [2])


def test_client_of_follower_receives_busy_while_another_clients_script_loops(cluster):
    leader = cluster.nodes["n1"]
    leader.replica.router.scripts.is_slice_over, leader.replica.router.scripts.pause_seconds = lambda: True, 0.001
    runaway, other = connect(cluster, 2)
    submit(cluster, runaway, [b"EVAL", b"while true do end", b"0"])
    propose(cluster)
    submit(cluster, other, COUNT)
    link, _calls = propose(cluster)
    for _ in range(60):
        leader.now_s += 0.25
        leader.fire_timers()
    cluster.turn()
    link.carry()
    assert other.taken()[0].cause.resp_prefix == "BUSY"
    leader.replica.router.scripts.drop()
