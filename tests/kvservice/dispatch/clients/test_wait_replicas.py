"""Tests of WAIT and WAITAOF on the leader, and on a follower that asks the leader."""

from __future__ import annotations

from typing import cast

import pytest

from kvservice.errors import OutcomeUnknownError
from kvservice.node.components import GroupPort, MemberView, PeerView
from kvservice.protocol.reply import OK
from replication.errors import OutcomeUnknown
from tests.harness.server_plane import FakeGroup
from tests.kvservice.dispatch.forwarding.fake_cluster import FakeCluster, cluster_led_by_n1, error_of, link_from
from tests.kvservice.fake_node import FakeNode, Peer

APPLIED = 7


def view_of(node: FakeNode, *matches: int) -> FakeGroup:
    """Let a node see two other members, and of a leader how far they are."""
    group = FakeGroup()
    group.all_members = [MemberView(name, True, "h:1", "h:2") for name in ("n1", "n2", "n3")]
    group.all_peers = [
        PeerView(f"n{number}", match, 0, "replicate", True, "equal") for number, match in enumerate(matches, 2)
    ]
    node.replica.this_node.group = cast("GroupPort", group)
    node.driver.applied_index = APPLIED
    return group


def three_nodes(*matches: int) -> tuple[FakeCluster, FakeGroup]:
    """Return a cluster that n1 leads, and what n1 knows of the others."""
    cluster = cluster_led_by_n1()
    for name in ("n2", "n3"):
        view_of(cluster.nodes[name])
    return cluster, view_of(cluster.nodes["n1"], *matches)


def asked(cluster: FakeCluster, name: str, line: str) -> Peer:
    """Return a caller that waits."""
    peer = cluster.nodes[name].peer()
    cluster.nodes[name].send(peer, line)
    cluster.settle()
    return peer


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_wait_returns_immediately_when_majority_is_enough(name: str) -> None:
    cluster, _ = three_nodes(APPLIED - 1, APPLIED - 1)
    peer = cluster.nodes[name].peer()
    cluster.nodes[name].send(peer, "WAIT 1 0")
    assert peer.taken() == [1]


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_wait_does_not_block_inside_transaction(name: str) -> None:
    cluster, _ = three_nodes(APPLIED, APPLIED)
    peer = cluster.nodes[name].peer()
    cluster.nodes[name].send(peer, "MULTI", "WAIT 5 0", "EXEC")
    [copies] = peer.taken()[-1]  # type: ignore[misc, union-attr]
    assert copies >= 1  # type: ignore[operator]


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_wait_for_more_than_majority_blocks_until_replicas_catch_up(name: str) -> None:
    cluster, group = three_nodes(APPLIED, APPLIED - 1)
    peer = asked(cluster, name, "WAIT 2 0")
    node = cluster.nodes[name].replica.this_node
    assert (peer.taken(), node.blocked_clients, node.timed_clients) == ([], 1, 0)
    group.all_peers = [peer_view._replace(match_index=APPLIED) for peer_view in group.all_peers]
    cluster.settle()
    assert peer.taken() == [2]


@pytest.mark.parametrize("name", ["n1", "n2"])
@pytest.mark.parametrize(("line", "reply"), [("WAIT 5 900", 2), ("WAITAOF 1 5 900", [1, 2])])
def test_wait_returns_replica_count_known_to_leader_on_timeout(name: str, line: str, reply: object) -> None:
    cluster, _ = three_nodes(APPLIED, APPLIED)
    peer = asked(cluster, name, line)
    cluster.pass_time(0.45)
    cluster.settle()
    node = cluster.nodes[name].replica.this_node
    assert (peer.taken(), node.timed_clients) == ([], 1)
    cluster.pass_time(0.45)
    assert (peer.taken(), node.timed_clients) == ([reply], 0)


@pytest.mark.parametrize("name", ["n1", "n2"])
@pytest.mark.parametrize(("line", "none", "enough"), [("WAIT 2 0", 0, 2), ("WAITAOF 1 2 0", [0, 0], [1, 2])])
def test_wait_returns_zero_after_write_that_may_or_may_not_have_been_applied(
    name: str, line: str, none: object, enough: object
) -> None:
    cluster, _ = three_nodes(APPLIED, APPLIED)
    cluster.settle()
    node = cluster.nodes[name]
    peer = node.peer()
    node.send(peer, "INCR k")
    if name == "n1":
        node.turn()
        node.refuse(OutcomeUnknown(1, 1, "the time is over"))
    else:
        link = link_from(cluster, name)
        link.carry()
        link.cut()
        cluster.pass_time(2.0)
    cluster.settle()
    assert issubclass(error_of(peer), OutcomeUnknownError)
    for sent in (line, "GET j", line):
        node.send(peer, sent)
        cluster.settle()
    assert peer.taken() == [none, None, none], "a read makes nothing certain"
    for sent in ("SET j 1", line):
        node.send(peer, sent)
        cluster.settle()
    assert peer.taken() == [OK, enough]


def test_wait_without_leader_returns_only_number_of_replicas_needed_for_majority() -> None:
    cluster, _ = three_nodes(APPLIED, APPLIED)
    for node in cluster.nodes.values():
        node.lead(None, 2)
    peer = asked(cluster, "n2", "WAIT 2 150")
    cluster.pass_time(0.15)
    assert peer.taken() == [1]


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_waitaof_blocks_until_leader_has_synced_its_own_disk(name: str) -> None:
    cluster, group = three_nodes(APPLIED, APPLIED)
    group.durable_index = APPLIED - 1
    peer = asked(cluster, name, "WAITAOF 1 2 0")
    assert peer.taken() == []
    group.durable_index = APPLIED
    cluster.settle()
    assert peer.taken() == [[1, 2]]


def test_pending_wait_is_answered_locally_when_node_becomes_leader() -> None:
    cluster, _ = three_nodes(APPLIED, APPLIED)
    n2 = cluster.nodes["n2"]
    n2.lead(None, 1)
    peer = asked(cluster, "n2", "WAIT 2 0")
    assert peer.taken() == []
    view_of(n2, APPLIED, APPLIED)
    cluster.elect("n2")
    cluster.tell_all()
    cluster.settle()
    assert peer.taken() == [2]


def test_wait_returns_only_number_of_replicas_needed_for_majority_after_leadership_is_lost() -> None:
    cluster, _ = three_nodes(APPLIED, APPLIED)
    n2 = cluster.nodes["n2"]
    n2.lead(None, 1)
    peer = asked(cluster, "n2", "WAIT 5 900")
    cluster.elect("n2")
    cluster.tell_all()
    cluster.settle()
    n2.lead(None, 3)
    cluster.pass_time(0.9)
    assert peer.taken() == [1]


def test_follower_stops_forwarding_wait_after_client_disconnects() -> None:
    cluster, _ = three_nodes(APPLIED, APPLIED - 1)
    peer = asked(cluster, "n2", "WAIT 2 0")
    forwarder = cluster.nodes["n2"].replica.forwarder
    sent = forwarder.calls_sent
    cluster.pass_time(1.0)
    cluster.settle()
    assert forwarder.calls_sent == sent + 1, "the next piece"
    peer.close()
    for _ in range(3):
        cluster.pass_time(1.0)
        cluster.settle()
    assert forwarder.calls_sent == sent + 1
    assert forwarder.calls_pending == 0
