"""What a Redis Cluster client learns of several shards, and where it is redirected."""

from __future__ import annotations

import pytest

from kvservice.keyspace.slots import SLOTS
from kvservice.node.cluster_layout import redirection
from kvservice.node.components import MemberView
from kvservice.node.shard_map import Claim, Report
from kvservice.protocol.session import Routing
from kvservice.settings.config import Config
from kvservice.state_machine.shard_plan import Plan, Shard, ShardState
from kvservice.state_machine.tables.shards import ShardTable
from tests.harness.server_plane import Caller, FakeThisNode

HALF = SLOTS // 2
EPOCH = 10


def member(name, host):
    return MemberView(name, True, f"{host}:6379", f"{host}:7401", f"{host}:6380", f"{host}:6390", f"{host}:6391")


def report(caller, number, *members, leader="n2"):
    shard_map = caller.node.shard_map
    members = members or (member("n1", f"s{number}-1"), member("n2", f"s{number}-2"))
    shard_map.reached(number)
    shard_map.reported(Report(number, f"id{number}", members=members, leader=leader, term=7))


def caller_of_shard_0(*states, goal=bytes(HALF) + b"\1" * HALF, **settings):
    """Return a client of the only node of shard 0, which has given the upper half of the slots to shard 1."""
    node = FakeThisNode(Config(**{"cluster_enabled": True, **settings}))
    node.group.cluster_id, node.group.all_members = "id0", [member("n1", "s0")]
    states = (ShardState.ACTIVE, ShardState.ACTIVE, *states)
    shards = tuple(Shard(number, f"id{number}", (), state) for number, state in enumerate(states))
    table = node.machine.context.tables.of(ShardTable)
    table.begin(0, Plan(1, shards, goal, 1, is_done=True), EPOCH)
    table.owned[HALF:] = bytes(HALF)
    table.changed()
    node.shard_map.claimed(1, [Claim(HALF, SLOTS - 1, 1, EPOCH + 1)])
    return Caller(node)


def masters(caller):
    return [(first, last, *master[:2]) for first, last, master, *_ in caller.array("CLUSTER SLOTS")]


def moved(caller, slot):
    return redirection(caller.node, caller.session, slot).line


@pytest.mark.parametrize(("is_tls", "port"), [(False, 6390), (True, 6391)])
def test_cluster_slots_and_moved_point_to_cluster_mode_port_of_shard_leader(is_tls, port):
    caller = caller_of_shard_0()
    caller.session.is_tls = is_tls
    report(caller, 1)
    assert masters(caller) == [(0, HALF - 1, b"s0", port), (HALF, SLOTS - 1, b"s1-2", port)]
    assert moved(caller, HALF) == f"MOVED {HALF} s1-2:{port}"


def test_moved_points_to_regular_port_if_node_has_no_cluster_mode_port():
    caller = caller_of_shard_0()
    report(caller, 1, MemberView("n2", True, "[::1]:6379", "[::1]:7401"))
    assert moved(caller, HALF) == f"MOVED {HALF} ::1:6379"


def test_cluster_nodes_and_cluster_shards_include_empty_shard_but_not_removed_shard():
    caller = caller_of_shard_0(ShardState.REGISTERED, ShardState.RETIRED)
    for number in (1, 2, 3):
        report(caller, number)
    caller.node.shard_map.claimed(1, [Claim(5, 5, 1, EPOCH + 2)])
    caller.node.machine.context.tables.of(ShardTable).owned[5] = 0
    lines = [line.split() for line in caller.text("CLUSTER NODES").splitlines()]
    assert [(line[1], line[2], *line[8:]) for line in lines] == [
        ("s0:6390@7401", "myself,master", "0-4", f"6-{HALF - 1}"),
        ("s1-2:6390@7401", "master", "5", f"{HALF}-{SLOTS - 1}"),
        ("s1-1:6390@7401", "slave"),
        ("s2-2:6390@7401", "master"),
        ("s2-1:6390@7401", "slave"),
    ]
    assert len({line[0] for line in lines}) == len(lines)
    assert caller.say(f"CLUSTER REPLICAS {lines[1][0]}") == [" ".join(lines[2]).encode()]
    slots = [shard[b"slots"] for shard in caller.array("CLUSTER SHARDS")]
    assert slots == [[0, 4, 6, HALF - 1], [5, 5, HALF, SLOTS - 1], []]
    assert {"cluster_known_nodes:5", "cluster_size:2"} <= set(caller.text("CLUSTER INFO").split())


def test_slots_of_shard_that_was_never_reached_are_listed_as_local_and_return_clusterdown():
    caller = caller_of_shard_0()
    assert masters(caller) == [(0, SLOTS - 1, b"s0", 6390)]
    assert moved(caller, HALF).startswith("CLUSTERDOWN ")


def test_cluster_state_stays_ok_while_another_shard_has_no_leader():
    caller = caller_of_shard_0()
    report(caller, 1, leader="")
    assert {"cluster_state:ok", f"cluster_slots_fail:{HALF}"} <= set(caller.text("CLUSTER INFO").split())
    assert moved(caller, HALF) == f"MOVED {HALF} s1-1:6390"


@pytest.mark.parametrize(("goal", "error"), [(0, "TRYAGAIN "), (1, f"MOVED {HALF} s1-2:6390")])
def test_moved_never_redirects_to_own_shard(goal, error):
    caller = caller_of_shard_0(goal=bytes(HALF) + bytes([goal]) * HALF)
    report(caller, 1)
    caller.node.shard_map.claimed(1, [Claim(HALF, HALF, 0, EPOCH + 2)])
    assert moved(caller, HALF).startswith(error)


@pytest.mark.parametrize(("routing", "is_cluster"), [(Routing.RELAYED, False), (Routing.REDIRECTED, True)])
def test_only_dedicated_port_reports_cluster_mode_unless_cluster_enabled_is_set(routing, is_cluster):
    caller = caller_of_shard_0(cluster_enabled=False)
    caller.session.routing = routing
    assert caller.map("HELLO")[b"mode"] == (b"cluster" if is_cluster else b"standalone")
    assert f"cluster_enabled:{is_cluster:d}" in caller.text("INFO cluster")
    assert caller.map("CONFIG GET cluster-enabled") == {b"cluster-enabled": b"yes" if is_cluster else b"no"}
    assert ("cluster support disabled" not in caller.text("CLUSTER INFO")) == is_cluster
