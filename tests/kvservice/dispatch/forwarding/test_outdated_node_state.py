"""Replies stay correct when a node's knowledge is outdated because it was deposed, partitioned or skipped entries."""

from __future__ import annotations

import pytest

from kvservice.commands.internal.transactions import UNWATCH_ALL
from kvservice.protocol.reply import NULL_ARRAY, OK, QUEUED, ErrorReply
from replication.core.membership import Configuration
from replication.core.messages import InstallSnapshot
from tests.kvservice.dispatch.forwarding.fake_cluster import FakeCluster, cluster_led_by_n1, link_from
from tests.kvservice.fake_node import FakeNode, texts
from tests.kvservice.state_machine.snapshot_copies import loaded_from


@pytest.fixture
def cluster():
    cluster = cluster_led_by_n1()
    cluster.settle()
    return cluster


def run(cluster, name, *lines):
    peer = cluster.nodes[name].peer()
    cluster.nodes[name].send(peer, *lines)
    cluster.settle()
    return peer.taken()


def run_on_leader(cluster, *lines):
    """Let the leader alone apply commands."""
    leader = cluster.nodes[cluster.leader]
    peer = leader.peer()
    leader.send(peer, *lines)
    leader.turn()
    cluster.commit()
    return peer.taken()


def install_snapshot(cluster: FakeCluster, name):
    """Let a follower skip the entries that it has not applied."""
    node, leader = cluster.nodes[name], cluster.nodes[cluster.leader].machine
    node.replica.runner.on_restore.append(lambda _snapshot: node.machine.replace_by(loaded_from(leader)))
    node.replica.runner.restore(InstallSnapshot(cluster.term, leader.index, leader.term, Configuration(("n1",))))
    cluster.applied[name] = len(cluster.log)


@pytest.mark.parametrize("reads", [["GET k"], ["MGET k"], ["MULTI", "GET k", "EXEC"]])
def test_read_pipelined_behind_write_on_deposed_leader_sees_value_written_on_new_leader(cluster, reads):
    old = cluster.nodes["n1"]
    assert run(cluster, "n1", "SET k old") == [OK]
    peer = old.peer()
    old.send(peer, "SET other 1")
    old.turn()
    cluster.elect("n2")
    assert run_on_leader(cluster, "SET k new") == [OK]
    old.send(peer, *reads)
    old.turn()
    cluster.learn("n1", 1)
    cluster.tell_all()
    cluster.settle()
    first, *_, last = peer.taken()
    assert first == OK
    assert last in (b"new", [b"new"])


def test_exec_aborts_after_leader_dropped_first_watch_even_if_client_watches_another_key(cluster):
    follower = cluster.nodes["n2"]
    peer = follower.peer()
    follower.send(peer, "WATCH a")
    cluster.settle()
    cluster.nodes["n1"].replica.client.ask(0, [[UNWATCH_ALL, b"n2/", b""]], lambda _replies: None)
    assert run(cluster, "n1", "SET a other") == [OK]
    follower.send(peer, "WATCH b", "MULTI", "SET a mine", "EXEC")
    cluster.settle()
    assert peer.taken() == [OK, OK, OK, QUEUED, NULL_ARRAY]
    assert run(cluster, "n1", "GET a") == [b"other"]


def test_second_watch_on_follower_adds_to_watched_keys(cluster):
    follower = cluster.nodes["n2"]
    peer = follower.peer()
    for changed, reply in (("c", [OK]), ("a", NULL_ARRAY), ("b", NULL_ARRAY)):
        follower.send(peer, "WATCH a", "WATCH b")
        cluster.settle()
        run(cluster, "n1", f"SET {changed} 1")
        follower.send(peer, "MULTI", "SET done 1", "EXEC")
        cluster.settle()
        assert peer.taken()[-1] == reply


def forward_and_apply_on_leader(cluster, *lines):
    peer = cluster.nodes["n2"].peer()
    cluster.nodes["n2"].send(peer, *lines)
    link = link_from(cluster, "n2")
    link.send()
    link.arrive()
    cluster.turn()
    cluster.commit()
    return peer, link


@pytest.mark.parametrize(
    ("fill", "pop", "length"),
    [("RPUSH q first second", "BLPOP q 0", "LLEN q"), ("ZADD q 1 first 2 second", "BZPOPMIN q 0", "ZCARD q")],
)
def test_blocking_pop_whose_entry_was_skipped_by_snapshot_is_not_resent(cluster, fill, pop, length):
    run(cluster, "n1", fill)
    peer, link = forward_and_apply_on_leader(cluster, pop)
    link.cut()
    install_snapshot(cluster, "n2")
    cluster.settle()
    [reply] = peer.taken()
    assert reply[:2] == [b"q", b"first"]
    assert run(cluster, "n1", length) == [1]


@pytest.mark.parametrize("is_cut", [True, False])
def test_blocked_client_receives_element_served_in_entries_skipped_by_snapshot(cluster, is_cut):
    peer, link = forward_and_apply_on_leader(cluster, "BLPOP q 0")
    assert run_on_leader(cluster, "RPUSH q first second") == [2]
    if is_cut:
        link.cut()
    install_snapshot(cluster, "n2")
    cluster.settle()
    assert peer.taken() == [[b"q", b"first"]]
    assert run(cluster, "n1", "LRANGE q 0 -1") == [[b"second"]]


def test_client_still_blocked_after_snapshot_install_is_served_later(cluster):
    peer, _link = forward_and_apply_on_leader(cluster, "BLPOP q 0")
    install_snapshot(cluster, "n2")
    cluster.settle()
    assert peer.taken() == []
    run(cluster, "n1", "RPUSH q first")
    assert peer.taken() == [[b"q", b"first"]]


def test_lock_waiter_receives_lock_granted_in_entries_skipped_by_snapshot(cluster):
    def ask(*command):
        replies = []
        cluster.nodes["n1"].replica.client.ask(0, [command], replies.extend)
        cluster.nodes["n1"].turn()
        cluster.commit()
        return replies[0]

    first, second = (b"%d" % ask(b"REDAN.LEASE.GRANT", b"60000") for _ in range(2))
    ask(b"REDAN.LOCK", b"door", first, b"")
    follower, tokens = cluster.nodes["n2"], []
    follower.replica.lock_calls.wait(follower.peer(), b"door", second).then(tokens.append)
    link = link_from(cluster, "n2")
    link.send()
    link.arrive()
    cluster.turn()
    cluster.commit()
    assert ask(b"REDAN.UNLOCK", b"door", first) == 1
    install_snapshot(cluster, "n2")
    cluster.settle()
    assert [type(token) for token in tokens] == [int]


@pytest.mark.parametrize("cause", ["rules of the user", "length of keys"])
def test_follower_does_not_return_ok_for_set_that_leader_rejected(cluster, cause):
    leader, follower = cluster.nodes["n1"], cluster.nodes["n2"]
    peer = follower.peer()
    if cause == "rules of the user":
        run(cluster, "n1", "ACL SETUSER app on nopass +@all ~*")
        assert follower.run(peer, "AUTH app any") == [OK]
        run_on_leader(cluster, "ACL SETUSER app resetkeys ~open")
    else:
        leader.replica.admitter._config = leader.replica.shortcuts._config = leader.config.model_copy(
            update={"key_bytes_max": len("open")}
        )
    follower.send(peer, "SET open 1", "SET secret 1")
    link = link_from(cluster, "n2")
    link.send()
    link.arrive()
    cluster.turn()
    cluster.commit()
    cluster.learn("n2")
    cluster.settle()
    allowed, refused = peer.taken()
    assert allowed == OK
    assert isinstance(refused, ErrorReply)


def full_node(policy):
    node = FakeNode(maxmemory_policy=policy)
    peer = node.peer()
    node.run(peer, "SET order paid EX 60")
    node.run(peer, f"CONFIG SET maxmemory {node.machine.memory.used_bytes + 5_000}")
    assert node.run(peer, f"SET filler {'x' * 10_000}") == [OK]
    return node, peer


@pytest.mark.parametrize("policy", ["volatile-ttl", "volatile-lru", "volatile-random"])
@pytest.mark.parametrize("keeping", ["PERSIST order", "GETEX order PERSIST"])
def test_key_persisted_just_before_volatile_eviction_is_not_evicted(policy, keeping):
    node, peer = full_node(policy)
    node.send(peer, keeping)
    node.limit.tick()
    assert texts(node.run(peer, "GET order")) in ([1, b"paid"], [b"paid", b"paid"])
    assert node.stats.evicted_keys == 0


def test_no_key_is_evicted_after_entry_that_sets_noeviction():
    node, peer = full_node("allkeys-random")
    node.send(peer, "CONFIG SET maxmemory-policy noeviction")
    node.limit.tick()
    assert node.run(peer, "EXISTS order filler") == [OK, 2]
