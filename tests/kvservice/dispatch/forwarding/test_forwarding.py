"""Tests of what a follower forwards, what it answers itself, and what it must never do.

Jepsen found the following defects in RedisRaft in 2020. These tests guard against each of them:

- Every failover lost all data:
    test_killing_leader_loses_no_acknowledged_write (real processes)
- A forwarded RPUSH ran again and again:
    test_follower_does_not_resend_forwarded_write_that_may_have_run
    test_write_with_idempotency_key_runs_once_despite_retries_on_other_nodes_and_restarts
- Replies went to the wrong client:
    test_forwarded_replies_reach_right_client_in_request_order
- Stale reads, as a new leader wrote no no-op:
    test_new_leader_serves_no_read_before_its_noop_entry_commits
    test_read_index_waits_until_leader_commits_entry_of_its_term (core)
- An error for a write that had committed:
    test_write_committed_by_next_leader_returns_its_normal_reply
    test_after_leadership_loss_write_is_reported_as_possibly_applied_and_read_is_retried
- Empty reads after a change of members:
    test_follower_that_has_applied_nothing_returns_current_data
    test_cluster_keeps_serving_after_adding_voter_and_removing_leader (real processes)
- Split brain:
    test_partitioned_leader_acknowledges_no_write_and_serves_no_stale_read (real processes)
- Snapshot and log index disagree:
    test_received_snapshot_resets_log_and_then_restores_state_machine
    test_snapshot_restores_membership_idempotency_keys_and_data_checksum

All of them at once, in random order: test_random_forwarded_commands_apply_in_order_and_at_most_once_across_failovers.
"""

from __future__ import annotations

from kvservice.errors import LeadershipLost
from kvservice.protocol.reply import OK
from tests.kvservice.dispatch.forwarding.fake_cluster import (
    cluster_led_by_n1,
    error_of,
    link_from,
)
from tests.kvservice.fake_node import START_MS, resp, texts

# -- the defects -------------------------------------------------------------------------------------------------------


def test_follower_does_not_resend_forwarded_write_that_may_have_run() -> None:
    cluster = cluster_led_by_n1()
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "APPEND k x")
    link = link_from(cluster, "n2")
    link.send()
    link.arrive()
    cluster.turn()
    link.cut()
    cluster.pass_time(2.0)
    assert error_of(peer) is LeadershipLost
    cluster.settle()
    cluster.pass_time(10)
    cluster.settle()
    assert cluster.nodes["n1"].machine.databases[0].get(b"k") == b"x"
    assert sum(entry.payload.count(resp("APPEND k x")) for entry in cluster.log) == 1


def test_unsent_forwarded_command_is_sent_on_next_connection() -> None:
    cluster = cluster_led_by_n1()
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "APPEND k x")
    link_from(cluster, "n2").cut()
    assert peer.taken() == []
    cluster.pass_time()
    cluster.settle()
    assert peer.taken() == [1]


def test_forwarded_replies_reach_right_client_in_request_order() -> None:
    cluster = cluster_led_by_n1()
    peers = []
    for name in ("n2", "n3", "n1"):
        node = cluster.nodes[name]
        for _ in range(3):
            peer = node.peer()
            peers.append(peer)
            # The ids of callers are the same on every node.
            for number in range(3):
                node.send(peer, f"SET {name}:{peer.id} {number}", f"GET {name}:{peer.id}")
    cluster.settle()
    for peer in peers:
        assert peer.taken() == [OK, b"0", OK, b"1", OK, b"2"]


def test_new_leader_serves_no_read_before_its_noop_entry_commits() -> None:
    cluster = cluster_led_by_n1()
    n1, n2 = cluster.nodes["n1"], cluster.nodes["n2"]
    writer, local, remote = n1.peer(), n2.peer(), cluster.nodes["n3"].peer()
    n1.send(writer, "SET k new")
    cluster.turn()
    cluster.commit()
    assert writer.taken() == [OK]
    cluster.elect("n2")
    cluster.tell_all()
    n2.send(local, "GET k")
    cluster.nodes["n3"].send(remote, "GET k")
    link = link_from(cluster, "n3")
    link.open()
    for _ in range(3):
        link.carry()
        cluster.turn()
    assert (local.taken(), remote.taken()) == ([], []), "n2 has not applied the write"
    cluster.settle()
    assert (local.taken(), remote.taken()) == ([b"new"], [b"new"])


def test_follower_that_has_applied_nothing_returns_current_data() -> None:
    cluster = cluster_led_by_n1()
    n1, n3 = cluster.nodes["n1"], cluster.nodes["n3"]
    writer, reader = n1.peer(), n3.peer()
    n1.send(writer, "SET k v")
    cluster.turn()
    cluster.commit()
    n3.send(reader, "GET k", "DBSIZE", "EXISTS k")
    link = link_from(cluster, "n3")
    for _ in range(3):
        link.carry()
        cluster.turn()
        cluster.end_rounds()
    assert reader.taken() == [b"v", 1, 1]
    assert not n3.machine.databases[0].key_count


def test_write_committed_by_next_leader_returns_its_normal_reply() -> None:
    """The leader that proposed the write lost its leadership before the commit, and the next leader has the entry."""
    cluster = cluster_led_by_n1()
    cluster.settle()
    n1, n2 = cluster.nodes["n1"], cluster.nodes["n2"]
    local, remote = n1.peer(), n2.peer()
    n1.send(local, "INCR a")
    n2.send(remote, "INCR b")
    link_from(cluster, "n2").carry()
    cluster.turn()
    cluster.elect("n3", surviving=1)
    cluster.tell_all()
    cluster.settle()
    assert local.taken() == [1]
    assert remote.taken() == [1]
    assert len([entry for entry in cluster.log if entry.payload]) == 1


def test_write_discarded_in_failover_is_retried_on_next_leader_without_error() -> None:
    cluster = cluster_led_by_n1()
    n1, n2 = cluster.nodes["n1"], cluster.nodes["n2"]
    local, remote = n1.peer(), n2.peer()
    n1.send(local, "INCR a")
    n2.send(remote, "INCR b")
    link_from(cluster, "n2").carry()
    cluster.turn()
    cluster.elect("n3", surviving=0)
    cluster.tell_all()
    cluster.settle()
    assert (local.taken(), remote.taken()) == ([1], [1])


def test_after_leadership_loss_write_is_reported_as_possibly_applied_and_read_is_retried() -> None:
    cluster = cluster_led_by_n1()
    n1 = cluster.nodes["n1"]
    writer, reader = n1.peer(), n1.peer()
    n1.send(writer, "INCR a")
    n1.send(reader, "GET b")
    cluster.turn()
    cluster.elect("n3", surviving=0)
    cluster.tell_all()
    cluster.give_up("n1")
    n1.turn()
    assert error_of(writer) is LeadershipLost
    assert reader.taken() == []
    cluster.settle()
    assert reader.taken() == [None]
    assert not any(entry.payload for entry in cluster.log)


# -- commands that are not forwarded -----------------------------------------------------------------------------------


def test_follower_answers_connection_commands_locally_after_pending_commands() -> None:
    cluster = cluster_led_by_n1()
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "SET k 1", "CLIENT SETNAME me", "CLIENT GETNAME", "GET k", "SELECT 3", "GET k")
    assert peer.taken() == []
    cluster.settle()
    assert texts(peer.taken()) == ["OK", "OK", b"me", b"1", "OK", None]
    assert peer.name == b"me"


def test_client_pause_affects_only_clients_of_that_node() -> None:
    cluster = cluster_led_by_n1()
    n1, n2 = cluster.nodes["n1"], cluster.nodes["n2"]
    local, remote = n1.peer(), n2.peer()
    n1.send(local, "CLIENT PAUSE 100000")
    n1.send(local, "SET a 1")
    n2.send(remote, "SET b 1")
    cluster.settle()
    assert remote.taken() == [OK]
    assert local.taken() == [OK], "to the pause"
    n2.send(remote, "CLIENT PAUSE 100000", "SET b 2")
    cluster.settle()
    assert remote.taken() == [OK]
    assert remote.holds


def test_follower_that_is_shutting_down_rejects_commands_instead_of_forwarding() -> None:
    cluster = cluster_led_by_n1()
    n2 = cluster.nodes["n2"]
    n2.replica.drain.begin()
    peer = n2.peer()
    n2.send(peer, "SET k 1")
    n2.turn()
    assert texts(peer.taken()) == ["CLUSTERDOWN The node is shutting down"]


def test_errors_of_rejected_commands_keep_their_order_among_forwarded_commands() -> None:
    cluster = cluster_led_by_n1(key_bytes_max=16)
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "NOSUCH")
    assert len(peer.taken()) == 1, "there is nothing to wait for"
    n2.send(peer, "SET k 1", "NOSUCH", "INCR k", "GET", "GET k", "GET " + "x" * 17)
    n2.send(peer, "STRLEN")
    n2.send(peer, "INCR k")
    cluster.settle()
    assert texts(peer.taken()) == [
        "OK", "ERR unknown command 'NOSUCH', with args beginning with: ", 2,
        "ERR wrong number of arguments for 'get' command", b"2",
        "ERR key is 17 bytes long, allowed are 0..16 (key-bytes-max)",
        "ERR wrong number of arguments for 'strlen' command", 3,
    ]  # fmt: skip


def test_only_leader_enforces_maxmemory_for_forwarded_writes() -> None:
    cluster = cluster_led_by_n1(maxmemory=10)
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "SET k 1")
    cluster.settle()
    assert peer.taken() == [OK], "nothing was stored yet"
    n2.send(peer, "SET k 2", "GET k")
    n2.turn()
    assert peer.taken() == []
    cluster.settle()
    assert texts(peer.taken()) == ["OOM command not allowed when used memory > 'maxmemory'.", b"1"]
    n1 = cluster.nodes["n1"]
    assert n1.run(n1.peer(), "CONFIG SET maxmemory 0") == [OK]
    n2.send(peer, "SET k 3")
    cluster.settle()
    assert peer.taken() == [OK], "the limit of a follower is not in force"


def test_maxmemory_set_on_follower_applies_everywhere_and_only_leader_evicts() -> None:
    cluster = cluster_led_by_n1(maxmemory_policy="allkeys-lru")
    n2 = cluster.nodes["n2"]
    peer = n2.peer()
    n2.send(peer, "SET k 1", "SET j 2")
    cluster.settle()
    assert peer.taken() == [OK, OK]
    n2.send(peer, "CONFIG SET maxmemory 1")
    cluster.settle()
    assert peer.taken() == [OK]
    assert {node.config.maxmemory for node in cluster.nodes.values()} == {1}
    assert n2.driver.log == []
    assert not n2.machine.databases[0].key_count


def test_only_leader_proposes_log_entries_that_advance_cluster_clock() -> None:
    cluster = cluster_led_by_n1()
    for node in cluster.nodes.values():
        node.replica.router.move_time()
    assert [len(node.soon) for node in cluster.nodes.values()] == [1, 0, 0]
    cluster.turn()
    assert [len(node.driver.log) for node in cluster.nodes.values()] == [2, 0, 0], "the first begins the term"
    peer = cluster.nodes["n2"].peer()
    cluster.nodes["n2"].send(peer, "SET k v PX 500", "SET j w")
    cluster.settle()
    for node in cluster.nodes.values():
        node.driver.now_ms = START_MS + 1000
    cluster.nodes["n2"].send(peer, "GET j", "GET k", "GET j")
    cluster.settle()
    assert peer.taken() == [OK, OK, b"w", None, b"w"]


def test_ping_echo_and_time_are_answered_locally_even_without_leader() -> None:
    cluster = cluster_led_by_n1()
    for name, node in cluster.nodes.items():
        peer = node.peer()
        if name == "n3":
            node.lead(None, 1, is_leader=False)
        node.send(peer, "PING")
        node.send(peer, "PING", "ECHO x")
        assert texts(peer.taken()) == ["PONG", "PONG", b"x"]
        node.send(peer, "TIME")
        assert len(peer.taken()) == 1
        assert node.replica.forwarder.calls_pending == 0


def test_ping_reply_waits_for_earlier_commands_of_same_client() -> None:
    cluster = cluster_led_by_n1()
    for node in cluster.nodes.values():
        peer = node.peer()
        node.send(peer, "SET k 1")
        node.send(peer, "PING")
        assert peer.taken() == []
        cluster.settle()
        assert texts(peer.taken()) == ["OK", "PONG"]


def test_forwarded_linearizable_read_waits_for_read_index_even_if_stale_reads_are_default() -> None:
    cluster = cluster_led_by_n1(read_mode="stale")
    leader, follower = cluster.nodes["n1"], cluster.nodes["n2"]
    careful, usual = follower.peer(), follower.peer()
    careful.is_stale = False
    follower.send(careful, "GET k")
    follower.send(usual, "GET k")
    link_from(cluster, "n2").carry()
    leader.turn()
    link_from(cluster, "n2").carry()
    assert (usual.taken(), careful.taken()) == ([None], [])
    leader.run(leader.peer(), "SET k new")
    cluster.settle()
    assert careful.taken() == [b"new"]
