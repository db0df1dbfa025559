"""A follower sends whole batches to the leader, and answers its clients from its own state."""

from __future__ import annotations

from typing import Any

import pytest

from kvservice.dispatch.execution.lag import FORWARD_ENTRIES, FORWARD_MS
from kvservice.errors import Busy, LeadershipLost, OutOfMemory
from kvservice.protocol.reply import OK
from redan.raft.v1 import raft_pb2
from replication.core.membership import Configuration
from replication.core.messages import InstallSnapshot
from tests.kvservice.dispatch.forwarding.fake_cluster import (
    FakeCluster,
    cluster_led_by_n1,
    error_of,
    handing_over,
    link_from,
    next_response,
)
from tests.kvservice.fake_node import START_MS, Peer, resp, texts


def started(**settings: Any) -> FakeCluster:
    cluster = cluster_led_by_n1(sends_batches=True, **settings)
    cluster.settle()
    return cluster


@pytest.fixture
def cluster() -> FakeCluster:
    return started()


def request_for(cluster: FakeCluster, peer: Peer, *lines: str) -> raft_pb2.ForwardRequest:
    """Send commands from a client of n2, and return the request that n2 then sends to the leader."""
    cluster.nodes["n2"].send(peer, *lines)
    cluster.turn()
    link = link_from(cluster, "n2")
    link.send()
    return raft_pb2.ForwardRequest.FromString(link.requests[-1])


def run(cluster: FakeCluster, peer: Peer, *lines: str, node: str = "n2") -> list[object]:
    cluster.nodes[node].send(peer, *lines)
    cluster.settle()
    return texts(peer.taken())


def test_follower_sends_writes_of_all_its_clients_to_leader_as_one_batch(cluster: FakeCluster) -> None:
    n2, link = cluster.nodes["n2"], link_from(cluster, "n2")
    one, other = n2.peer(), n2.peer()
    other.db = 3
    n2.send(one, "INCR k", "GET k")
    request = request_for(cluster, other, "INCRBY k 5")
    assert not request.calls
    assert [batch.commands for batch in request.batches] == [resp("INCR k", "SELECT 3", "INCRBY k 5", "SELECT 0")]
    link.arrive()
    cluster.turn()
    cluster.commit()
    response = next_response(link.stream)
    assert (len(response.replies), response.commit_index) == (0, cluster.nodes["n1"].driver.commit_index)
    cluster.learn("n2")
    assert (one.taken(), other.taken()) == ([1, b"1"], [5])


def test_leader_notifies_follower_of_commit_before_applying_entry(cluster: FakeCluster) -> None:
    n1, link = cluster.nodes["n1"], link_from(cluster, "n2")
    request_for(cluster, cluster.nodes["n2"].peer(), "SET k v")
    link.arrive()
    cluster.turn()
    before, flushed = n1.machine.index, []
    link.on_flush = lambda: flushed.append((next_response(link.stream).commit_index, n1.machine.index))
    cluster.commit()
    assert flushed == [(n1.driver.commit_index, before)]
    assert n1.machine.index > before
    assert next_response(link.stream) is None


def test_commands_from_two_followers_share_one_log_entry_with_commands_from_leader(cluster: FakeCluster) -> None:
    peers = {name: node.peer() for name, node in cluster.nodes.items()}
    peers["n1"].db = 2
    for name in ("n2", "n3"):
        cluster.nodes[name].send(peers[name], "RPUSH k x")
        cluster.nodes[name].turn()
        link_from(cluster, name).carry()
    entries = len(cluster.log)
    assert run(cluster, peers["n1"], "RPUSH k x", node="n1") == [1]
    assert (peers["n2"].taken(), peers["n3"].taken(), len(cluster.log)) == ([1], [2], entries + 1)
    assert len({node.machine.digests.value for node in cluster.nodes.values()}) == 1
    assert all(len(node.machine.databases[0].get(b"k")) == 2 for node in cluster.nodes.values())


def test_commands_batched_by_follower_count_in_statistics_only_on_node_of_their_client(cluster: FakeCluster) -> None:
    run(cluster, cluster.nodes["n2"].peer(), "INCR k")
    run(cluster, cluster.nodes["n2"].peer(), "GET k")
    assert [node.stats.commands_processed for node in cluster.nodes.values()] == [0, 2, 0]


def test_follower_records_that_it_answered_a_write_in_case_its_data_later_diverges(cluster: FakeCluster) -> None:
    n2, answered = cluster.nodes["n2"], []
    n2.replica.runner.on_write_answered.append(answered.append)
    run(cluster, n2.peer(), "GET k")
    assert not answered
    request_for(cluster, n2.peer(), "INCR k")
    assert n2.replica.forwarder.calls_pending == 1
    cluster.settle()
    assert answered


def test_follower_read_waits_until_read_index_is_applied(cluster: FakeCluster) -> None:
    n1, peer = cluster.nodes["n1"], cluster.nodes["n2"].peer()
    n1.send(n1.peer(), "SET k new")
    n1.turn()
    cluster.commit()
    assert request_for(cluster, peer, "GET k").batches[0].is_read
    link_from(cluster, "n2").carry()
    assert (peer.taken(), len(n1.driver.reads)) == ([], 0)
    cluster.learn("n2")
    assert peer.taken() == [b"new"]


def test_follower_read_with_five_voters_waits_for_leader_read_index_round() -> None:
    cluster = started(count=5)
    peer, link = cluster.nodes["n2"].peer(), link_from(cluster, "n2")
    request_for(cluster, peer, "GET k")
    link.carry()
    cluster.turn()
    link.carry()
    assert peer.taken() == []
    cluster.end_rounds()
    link.carry()
    assert peer.taken() == [None]


def test_read_on_follower_uses_leader_clock_and_appends_log_entry_only_if_key_has_expired(cluster: FakeCluster) -> None:
    n1, n2 = cluster.nodes["n1"], cluster.nodes["n2"]
    peer = n2.peer()
    n2.replica.runner.wall_clock_ms = lambda: START_MS - 60_000
    assert run(cluster, peer, "SET k v PX 1000") == ["OK"]
    entries = len(cluster.log)
    n1.driver.now_ms += 400
    assert (run(cluster, peer, "PTTL k"), len(cluster.log)) == ([600], entries)
    n1.driver.now_ms += 1000
    assert (run(cluster, peer, "GET k"), len(cluster.log)) == ([None], entries + 1)


@pytest.mark.parametrize(
    "lines",
    [["APPEND k x"], ["SUNIONSTORE k a b"], ["MULTI", "INCR n", "SETRANGE k 9 x", "EXEC"], ["COPY a b"]],
)
def test_follower_forwards_write_separately_from_batch_when_leader_must_validate_it(
    cluster: FakeCluster, lines: list[str]
) -> None:
    peer = cluster.nodes["n2"].peer()
    request = request_for(cluster, peer, *lines)
    assert (len(request.calls), len(request.batches)) == (1, 0)
    cluster.settle()
    assert len(peer.taken()) == len(lines)


def test_follower_sends_simple_transaction_to_leader_in_batch_of_writes(cluster: FakeCluster) -> None:
    peer = cluster.nodes["n2"].peer()
    assert not request_for(cluster, peer, "MULTI", "INCR k", "INCR k", "EXEC").calls
    cluster.settle()
    assert peer.taken()[-1] == [1, 2]


@pytest.mark.parametrize(("attribute", "value"), [("lag_entries", FORWARD_ENTRIES + 1), ("is_quarantined", True)])
def test_follower_that_lags_or_lost_its_data_forwards_commands_without_batching(
    cluster: FakeCluster, attribute: str, value: object
) -> None:
    n2, peer = cluster.nodes["n2"], cluster.nodes["n2"].peer()
    assert request_for(cluster, peer, "GET k").batches
    setattr(n2.driver, attribute, value)
    link_from(cluster, "n2").carry()
    assert peer.forwarded_calls == 1
    assert not request_for(cluster, n2.peer(), "INCR k").batches


def test_stalled_follower_forwards_reads_until_it_applies_entries_again(cluster: FakeCluster) -> None:
    n1, n2, link = cluster.nodes["n1"], cluster.nodes["n2"], link_from(cluster, "n2")
    n1.send(n1.peer(), "SET k new")
    n1.turn()
    cluster.commit()
    peer, n2.driver.lag_entries = n2.peer(), 1
    request_for(cluster, peer, "GET k")
    link.carry()
    cluster.pass_time(FORWARD_MS / 1000)
    for _ in range(2):
        cluster.turn()
        link.carry()
        cluster.turn()
        cluster.end_rounds()
    assert (peer.taken(), n2.replica.router.update_batching()) == ([b"new"], False)
    cluster.learn("n2")
    n2.driver.applied_index, n2.driver.lag_entries = n2.driver.applied_index + 1, 0
    assert (peer.taken(), n2.replica.router.update_batching()) == ([], True)


def test_leader_updates_lfu_counters_of_keys_in_commands_batched_by_follower() -> None:
    cluster = started(maxmemory_policy="allkeys-lfu", lfu_log_factor=0)
    peer, leader = cluster.nodes["n2"].peer(), cluster.nodes["n1"]
    request = request_for(cluster, peer, "SET hot v")
    assert (len(request.calls), len(request.batches)) == (0, 1)
    cluster.settle()
    assert sum(map(bool, leader.machine.databases[0].access.cells)) == 1, "a new key must not look unused"
    run(cluster, peer, "SET cold v")
    run(cluster, peer, *["GET hot"] * 20)
    run(cluster, cluster.nodes["n3"].peer(), "GET hot", node="n3")
    run(cluster, cluster.nodes["n3"].peer(), "GET hot", node="n3")
    hot, cold = run(cluster, peer, "OBJECT FREQ hot", "OBJECT FREQ cold")
    assert (hot, cold) == (5 + 21, 5)


def test_leader_out_of_memory_rejects_only_batched_writes_that_need_memory() -> None:
    cluster = started(maxmemory=10)
    one, other = cluster.nodes["n2"].peer(), cluster.nodes["n2"].peer()
    assert run(cluster, one, "SET first v") == ["OK"]
    cluster.nodes["n2"].send(one, "SET k v")
    assert run(cluster, other, "DEL k") == [0]
    assert error_of(one) is OutOfMemory


def test_follower_returns_busy_for_reads_and_writes_when_leader_is_busy() -> None:
    for line in ("GET k", "INCR k"):
        cluster = started()
        cluster.nodes["n1"].replica.status.refusal = Busy()
        peer = cluster.nodes["n2"].peer()
        cluster.nodes["n2"].send(peer, line)
        cluster.settle()
        assert error_of(peer) is Busy


@pytest.mark.parametrize("line", ["GET k", "INCR k"])
def test_leader_rejects_command_that_follower_allowed_under_outdated_acl_rules(cluster: FakeCluster, line: str) -> None:
    n1, n2 = cluster.nodes["n1"], cluster.nodes["n2"]
    admin, peer = n1.peer(), n2.peer()
    assert run(cluster, admin, "ACL SETUSER app on nopass ~k* +@all", node="n1") == ["OK"]
    assert run(cluster, peer, "AUTH app x") == ["OK"]
    n1.send(admin, "ACL SETUSER app resetkeys")
    n1.turn()
    cluster.commit()
    assert request_for(cluster, peer, line).batches
    cluster.settle()
    assert texts(peer.taken())[0].startswith("NOPERM")


def test_later_writes_from_follower_do_not_overtake_batch_that_leader_rejected(cluster: FakeCluster) -> None:
    n1, peer, link = cluster.nodes["n1"], cluster.nodes["n2"].peer(), link_from(cluster, "n2")
    request_for(cluster, peer, "RPUSH k first")
    cluster.nodes["n2"].send(peer, "RPUSH k second")
    cluster.nodes["n2"].replica.router.flush()
    link.send()
    n1.replica.status.refusal = Busy()
    link.arrive()
    n1.replica.status.refusal = None
    link.arrive()
    cluster.settle()
    assert run(cluster, peer, "LRANGE k 0 -1") == [1, 2, [b"first", b"second"]]


def test_batch_of_writes_from_follower_is_retried_when_leader_cannot_propose_it(cluster: FakeCluster) -> None:
    n1, peer = cluster.nodes["n1"], cluster.nodes["n2"].peer()
    request_for(cluster, peer, "INCR k")
    link_from(cluster, "n2").arrive()
    n1.driver.refuses = handing_over()
    n1.turn()
    n1.driver.refuses = None
    cluster.settle()
    assert run(cluster, peer, "GET k") == [1, b"1"]


@pytest.mark.parametrize("surviving", [0, 1])
@pytest.mark.parametrize("next_leader", ["n2", "n3"])
def test_batch_of_writes_from_follower_is_applied_exactly_once_across_failover(
    cluster: FakeCluster, next_leader: str, surviving: int
) -> None:
    peer, link = cluster.nodes["n2"].peer(), link_from(cluster, "n2")
    request_for(cluster, peer, "INCR k", "GET k")
    link.arrive()
    cluster.turn()
    link.cut()
    cluster.elect(next_leader, surviving=surviving)
    cluster.settle()
    assert run(cluster, peer, "GET k") == [1, b"1", b"1"]


def test_follower_reports_batched_writes_as_possibly_applied_if_snapshot_may_contain_them(cluster: FakeCluster) -> None:
    n2, peer = cluster.nodes["n2"], cluster.nodes["n2"].peer()
    request_for(cluster, peer, "INCR k")
    n2.replica.runner.on_restore.append(lambda _snapshot: None)
    n2.replica.runner.restore(InstallSnapshot(1, 9, 1, Configuration(("n1", "n2", "n3"))))
    cluster.turn()
    cluster.pass_time()
    assert (error_of(peer), peer.is_in_doubt, n2.replica.forwarder.calls_lost) == (LeadershipLost, True, 1)


def test_write_batched_by_follower_is_resent_separately_when_leader_has_fewer_databases(cluster: FakeCluster) -> None:
    del cluster.nodes["n1"].machine.databases[4:]
    peer = cluster.nodes["n2"].peer()
    assert run(cluster, peer, "SET k v") == [OK.text.decode()]
    assert cluster.nodes["n2"].replica.forwarder.calls_returned == 1


def test_forwarded_command_keeps_its_order_among_batched_commands_of_same_client(cluster: FakeCluster) -> None:
    n2, peer = cluster.nodes["n2"], cluster.nodes["n2"].peer()
    for line in ("SET k 1", "APPEND k 2", "INCR k"):
        n2.send(peer, line)
    assert run(cluster, peer, "GET k") == ["OK", 2, 13, b"13"]
