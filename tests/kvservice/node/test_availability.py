"""SENTINEL, CLUSTER, ROLE and INFO send clients to the same members, and only to suitable ones."""

from __future__ import annotations

import pytest
from msgspec import msgpack, structs

from kvservice.errors import ShuttingDown
from kvservice.node.components import MemberView, Sighting
from kvservice.node.shard_map import Report
from kvservice.settings.config import Config
from tests.kvservice.fake_node import FakeNode
from tests.kvservice.node.commands.test_cluster import follower, node_lines
from tests.kvservice.node.test_cluster_layout import HALF, caller_of_shard_0, moved

MEMBERS = [MemberView(f"n{port}", port != 4, f"host:{port}", "host:7401") for port in (1, 2, 3, 4)]
"""Three voters and a read replica."""
UP, SILENT = Sighting(True, 1), Sighting(False, 1)


def caller_of(name, leader, *, is_cut_off=False, read_mode="linearizable", others=UP, **sightings):
    caller = follower(*MEMBERS)
    node = caller.node
    node.config, node.consensus.leader_id = Config(name=name, read_mode=read_mode, cluster_enabled=True), leader
    node.group.is_cut_off = is_cut_off
    node.group.sightings = {member.name: others for member in MEMBERS} | sightings
    return caller


def in_other_shard(reporter):
    """Return a client of a node whose link to shard 1 goes to the node of ``reporter``."""
    report = structs.replace(reporter.node.shard_map.report_of(0), number=1, cluster_id="id1")
    caller = caller_of_shard_0()
    caller.node.shard_map.reached(1)
    caller.node.shard_map.reported(msgpack.decode(msgpack.encode(report), type=Report))
    return caller


def offered(caller):
    """Return the ports that CLUSTER SLOTS and CLUSTER SHARDS offer for the last shard, the master's first."""
    ports = [member[1] for member in caller.array("CLUSTER SLOTS")[-1][2:]]
    members = caller.array("CLUSTER SHARDS")[-1][b"nodes"]
    assert [each[b"port"] for each in members if each[b"health"] == b"online"] == ports
    return ports


def flagged(caller, flag):
    return [line[1].partition("@")[0] for line in node_lines(caller) if flag in line[2].split(",")]


def named_masters(caller):
    """Return the ports that SENTINEL and CLUSTER name as the master's to several clients."""
    ports = set()
    for caller.session.id in range(6):
        ports |= {offered(caller)[0], int(caller.say("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")[1])}
        ports.add(int(caller.map("SENTINEL MASTER mymaster")[b"port"]))
        ports |= {int(each[b"master-port"]) for each in caller.array("SENTINEL REPLICAS mymaster")}
    return ports


@pytest.mark.parametrize("name", ["n1", "n2", "n4"])
@pytest.mark.parametrize("fault", [{"is_active": False}, {"refuses_clients": True}], ids=["silent", "cut off"])
def test_no_reply_in_any_shard_offers_a_member_that_does_not_serve(name, fault):
    caller = caller_of(name, "n1", n3=UP._replace(**fault))
    for each in (caller, in_other_shard(caller)):
        assert (offered(each), flagged(each, "fail")) == ([1, 2, 4], ["host:3"])
    for question in ("REPLICAS", "SENTINELS"):
        for member in caller.array(f"SENTINEL {question} mymaster"):
            assert (b"s_down" in member[b"flags"]) == (b"s-down-time" in member) == (member[b"port"] == b"3")
    assert b"3" not in [port for _host, port, _offset in caller.array("ROLE")[2]]
    assert "connected_slaves:2" in caller.text("INFO replication")


@pytest.mark.parametrize(("read_mode", "ports"), [("linearizable", [1, 2, 3]), ("stale", [1, 2, 3, 4])])
def test_node_that_is_cut_off_offers_itself_only_for_stale_reads(read_mode, ports):
    assert offered(caller_of("n4", "n1", is_cut_off=True, read_mode=read_mode)) == ports


@pytest.mark.parametrize(("name", "voters"), [("n1", {2, 3}), ("n4", {1, 2, 3})])
def test_isolated_node_names_other_voters_as_master_and_declares_none_failed(name, voters):
    caller = caller_of(name, None, is_cut_off=True, others=SILENT)
    assert named_masters(caller) == set(offered(caller)) == voters
    assert flagged(caller, "fail") == flagged(caller, "myself")


@pytest.mark.parametrize("flaw", ["reads_stale", "is_active"])
def test_isolated_node_avoids_a_master_that_reads_stale_or_is_on_its_own_side(flaw):
    caller = caller_of("n1", None, is_cut_off=True, others=SILENT, n2=SILENT._replace(**{flaw: True}))
    assert named_masters(caller) == {3}


@pytest.mark.parametrize(("name", "read_mode"), [("n4", "linearizable"), ("n2", "stale")])
def test_master_during_an_election_is_a_living_voter_with_current_reads(name, read_mode):
    caller = caller_of(name, None, read_mode=read_mode, n1=SILENT, n2=UP._replace(reads_stale=True))
    assert offered(caller) == offered(in_other_shard(caller)) == [3, 2, 4]
    assert moved(in_other_shard(caller), HALF) == f"MOVED {HALF} host:3"


def test_read_replica_that_knows_no_address_of_a_voter_names_no_master():
    caller = caller_of("n4", None)
    caller.node.group.all_members = [MEMBERS[0]._replace(resp_address=""), MEMBERS[3]]
    assert caller.say("CLUSTER SLOTS") == []
    assert moved(in_other_shard(caller), HALF).startswith("CLUSTERDOWN")


def test_unreachable_shard_is_only_suspected_and_keeps_its_master():
    caller = in_other_shard(caller_of("n1", "n2"))
    caller.node.shard_map.lost(1, "no answer")
    assert flagged(caller, "fail?") == ["host:2", "host:1", "host:3", "host:4"]


def test_sentinel_masters_is_empty_on_a_node_that_is_cut_off_or_removed():
    replies = []
    caller_of("n1", None, is_cut_off=True).say("SENTINEL MASTERS").then(replies.append)
    removed = caller_of("n1", "n2")
    removed.node.group.is_removed = True
    assert [*replies, removed.say("SENTINEL MASTERS")] == [[], []]


def test_sentinel_masters_is_answered_while_other_commands_are_refused():
    node = FakeNode()
    node.driver.is_replayed = True
    node.driver.leader_id, node.replica.status.refusal = node.config.name, ShuttingDown()
    node.send(peer := node.peer(), "SENTINEL MASTERS")
    assert [type(reply) for reply in peer.taken()] == [list]
