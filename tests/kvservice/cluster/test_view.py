"""Tests of what a node knows about its peers, depending on its role."""

from __future__ import annotations

from unittest.mock import Mock

from kvservice.cluster.liveness import PeerLiveness
from kvservice.cluster.members import Addresses, Members
from kvservice.cluster.view import GroupView
from kvservice.node.components import Sighting
from kvservice.node.starting import StartingNode
from replication.core.membership import Configuration
from replication.core.raft import Settings
from tests.harness.cluster import Cluster

SILENT = Sighting(False, 0)


def view_of(node: object, name: str, *streams: str) -> tuple[GroupView, PeerLiveness]:
    """Return the GroupView and PeerLiveness of a node that has open streams with the peers in `streams`."""
    liveness = PeerLiveness(lambda peer: peer in streams)
    return GroupView(Mock(), Mock(node=node), Mock(), Members(name, Addresses("")), liveness), liveness


def test_leader_considers_follower_up_only_while_it_acknowledges_messages() -> None:
    cluster = Cluster()
    node = cluster.elect("n1").node
    view, _liveness = view_of(node, "n1")
    assert view.sighting("n2") == Sighting(True, node.last_index)
    cluster.isolate("n2")
    cluster.tick(2 * Settings().election_ticks_min + Settings().heartbeat_ticks)
    assert view.sighting("n2") == Sighting(False, node.last_index)
    assert view.sighting("n3") == Sighting(True, node.last_index)
    assert view.sighting("n9") == SILENT


def test_follower_considers_leader_up_until_election_timeout_and_other_peers_while_connected() -> None:
    cluster = Cluster()
    leader = cluster.elect("n1").node
    cluster.tick(Settings().heartbeat_ticks)
    node = cluster["n2"].node
    view, liveness = view_of(node, "n2", "n3")
    assert view.sighting("n1") == Sighting(True, leader.commit_index)
    assert view.sighting("n3") == Sighting(True, 0), "there, and nothing is known of its state yet"
    liveness.digest_received("n3", 7)
    assert view.sighting("n3") == Sighting(True, 7)
    node.raft.election_elapsed = node.raft.settings.election_ticks_min
    assert node.leader_id == "n1"
    assert view.sighting("n1") == Sighting(False, leader.commit_index)


def test_node_without_leader_considers_peers_up_only_while_they_are_connected() -> None:
    cluster = Cluster()
    view, _liveness = view_of(cluster["n1"].node, "n1", "n2")
    assert (view.sighting("n2"), view.sighting("n3")) == (Sighting(True, 0), SILENT)


def test_starting_node_reports_every_peer_as_down() -> None:
    view, _liveness = view_of(StartingNode(), "n1", "n2")
    assert view.sighting("n2") == SILENT


def test_list_of_members_follows_every_change_of_configuration_and_addresses() -> None:
    view, _liveness = view_of(StartingNode(), "n1")
    members = view._members

    def shown() -> list[tuple[str, str]]:
        view.members().clear()
        return [(member.name, member.resp_address) for member in view.members()]

    assert shown() == [("n1", "")]
    members.own = Addresses("a:1", resp="a:2")
    assert shown() == [("n1", "a:2")]
    members.configuration_changed(Configuration(("n1", "n2")), 5)
    assert shown() == [("n1", "a:2"), ("n2", "")]
    members.met("n2", Addresses("b:1", resp="b:2"))
    assert shown() == [("n1", "a:2"), ("n2", "b:2")]
