"""Real nodes that are restarted or stopped while clients wait, watch, or have a reply outstanding."""

from __future__ import annotations

import pytest
import redis

from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterProcesses, store
from tests.harness.oracle import Connection
from tests.harness.resp2 import encode_command


@pytest.fixture
def cluster(tmp_path):
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT, "--enable-debug-command", "yes") as cluster:
        yield cluster


def client_of(node):
    return redis.Redis(*node.addresses["resp"])


def words(line):
    return line.encode().split()


def test_follower_restarted_during_blpop_and_watch_does_not_diverge(cluster):
    leader, follower = cluster.leader(), cluster.followers()[0]
    with leader.connect() as waiting, leader.connect() as watching, client_of(leader) as client:
        worker, teller = Connection(waiting), Connection(watching)
        waiting.sendall(encode_command(words("BLPOP jobs 0")))
        cluster.until(lambda: client.info("clients")["blocked_clients"] == 1, "a waiting client")
        assert teller.send([words("WATCH account")]) == [b"+OK\r\n"]
        cluster.until_all_applied()
        assert follower.stop() == 0
        follower.start()
        client.rpush("jobs", "one")
        client.set("account", "theirs")
        assert worker.receive() == b"*2\r\n$4\r\njobs\r\n$3\r\none\r\n"
        assert teller.send([*map(words, ["MULTI", "SET account mine", "EXEC"])])[-1] == b"*-1\r\n"
        cluster.until_all_applied()
        with client_of(follower) as restarted:
            assert restarted.execute_command("DEBUG", "DIGEST") == client.execute_command("DEBUG", "DIGEST")
    assert not any(node.has_said("state_diverged") for node in cluster.running())


def test_read_queued_after_write_on_paused_leader_sees_write_of_new_leader(cluster):
    old, followers = cluster.leader(), cluster.followers()
    with old.connect() as peer, client_of(followers[0]) as other:
        connection = Connection(peer)
        assert connection.send([words("SET k old")]) == [b"+OK\r\n"]
        last_index = old.status().last_index
        for follower in followers:
            follower.pause()
        peer.sendall(encode_command(words("SET other 1")))
        cluster.until(lambda: old.status().last_index > last_index, "the entry of the write")
        old.pause()
        for follower in followers:
            follower.resume()
        store(other, "k", "new")
        peer.sendall(encode_command(words("GET k")))
        old.resume()
        connection.receive()
        assert connection.receive() == b"$3\r\nnew\r\n"
