"""A shard stops serving if, and only if, it learns that another cluster has been adopted as its replacement."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from kvservice.commands.internal.shard_copies import ADOPT, VERSION_STEP
from kvservice.errors import ShardUnreachable
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.node.components import NO_OTHER_MEMBERS
from kvservice.protocol.reply import OK
from kvservice.state_machine.shard_plan import Plan
from tests.kvservice.fake_node import texts
from tests.kvservice.shards.fake_shards import Network, Node


@pytest.fixture
def network() -> Network:
    """Return two shards, of which shard 1 owns the slot of the key k."""
    network = Network()
    network.prepare()
    network.add(1, "one", "b:1")
    network.run(1)
    network.set_goal(bytes(slot == slot_of(b"k") for slot in range(SLOTS)), 0, 1)
    network.run(3)
    assert network.nodes["b:1"].say("SET k 1", 0.1) == [OK]
    return network


def naming(plan: Plan, cluster_id: str, steps: int) -> Plan:
    shards = (plan.shards[0], replace(plan.shards[1], cluster_id=cluster_id, peer_addresses=("d:1",)))
    return replace(plan, version=plan.version + steps * VERSION_STEP, shards=shards)


def adopt(node: Node, plan: Plan) -> None:
    node.ask(ADOPT, b"%d" % node.table.plan.version, plan.encode())


def restart(node: Node) -> None:
    node.shards.stop()
    node.network.settle()
    node.map.problems.clear()
    node.shards.start()


def test_shard_stops_serving_when_it_learns_it_was_replaced_during_network_partition(network: Network) -> None:
    old = network.nodes["b:1"]
    network.silent.add("a:1")
    adopt(network.home, plan := naming(old.table.plan, "new", 1))
    assert old.say("SET k 2", 5) == [OK]
    network.silent.clear()
    network.run(5)
    assert "was replaced" in texts(old.say("SET k 3", 0.1))[0]
    assert old.table.plan == plan
    # The operator can still adopt the old shard again.
    for node in (network.home, old):
        adopt(node, naming(plan, "one", 1))
    assert old.say("GET k", 0.1) == [b"2"]


def test_follower_of_replaced_shard_stops_serving_without_waiting_for_its_leader(network: Network) -> None:
    old = network.nodes["b:1"]
    before, old.driver.is_leader = old.table.plan, False
    adopt(network.home, naming(before, "new", 1))
    network.run(2)
    assert ("was replaced" in old.replica.status.refusal.text, old.table.plan) == (True, before)


def test_shard_keeps_serving_when_outdated_slot_map_says_it_was_replaced(network: Network) -> None:
    one = network.nodes["b:1"]
    plan = one.table.plan
    adopt(one, naming(plan, "one", 2))
    adopt(network.home, naming(plan, "lost", 1))
    assert one.say("SET k 2", 3) == one.say("SET k 3", 0.1) == [OK]


def test_restarted_shard_node_serves_only_after_another_shard_responds(network: Network) -> None:
    one = network.nodes["b:1"]
    restart(one)
    assert "has just started" in one.replica.status.refusal.text
    network.settle()
    assert one.say("SET k 2", 0.1) == [OK]


def restart_alone(network: Network, other: str = "is down") -> Node:
    """Restart shard 1 while shard 0 is unreachable, and give it time to try to connect."""
    if other == "is silent":
        network.silent |= {"a:1", "b:1"}
    else:
        network.nodes.pop("a:1").shards.stop()
    restart(network.nodes["b:1"])
    network.run(4)
    return network.nodes["b:1"]


def bring_back_home(network: Network) -> None:
    network.silent.clear()
    if "a:1" not in network.nodes:
        network.nodes["a:1"] = network.home
        network.home.shards.start()
    network.run(5)


@pytest.mark.parametrize("other", ["is silent", "is down"])
def test_restarted_shard_rejects_writes_until_it_reaches_another_shard(network: Network, other: str) -> None:
    one = restart_alone(network, other)
    [refusal] = texts(one.say("SET k 2", 5))
    assert refusal.startswith("CLUSTERDOWN")
    assert "redan ctl shard serve" in refusal
    bring_back_home(network)
    assert one.say("GET k", 0.1) == [b"1"]
    assert one.say("SET k 3", 0.1) == [OK]


def test_replaced_shard_restarted_in_isolation_never_accepts_writes(network: Network) -> None:
    old = network.nodes["b:1"]
    network.silent.add("a:1")
    adopt(network.home, naming(old.table.plan, "new", 1))
    restart_alone(network)
    assert old.say("SET k 2", 5) != [OK]
    bring_back_home(network)
    assert "was replaced" in texts(old.say("SET k 2", 0.1))[0]
    with pytest.raises(ShardUnreachable, match="was replaced"):
        old.replica.this_node.shards.confirm()


def test_operator_confirmation_lets_isolated_shard_serve(network: Network) -> None:
    one = restart_alone(network)
    one.replica.this_node.shards.confirm()
    assert one.say("SET k 2", 0.1) == [OK]


def test_node_rejoining_a_serving_shard_serves_without_reaching_other_shards(network: Network) -> None:
    network.nodes["b:1"].replica.this_node.members = NO_OTHER_MEMBERS._replace(is_any_serving=lambda: True)
    assert restart_alone(network).say("SET k 2", 0.1) == [OK]


def test_restarted_shard_serves_immediately_if_no_other_shard_owns_slots() -> None:
    network = Network()
    network.prepare()
    network.add(1, "one", "b:1")
    network.run(1)
    network.nodes.pop("b:1").shards.stop()
    restart(network.home)
    assert network.home.say("SET k 1") == [OK]


def test_new_shard_serves_even_if_other_shards_cannot_connect_to_it() -> None:
    network = Network()
    network.prepare()
    network.silent.add("b:1")
    one = network.add(1, "one", "b:1")
    network.run(1)
    assert one.shards.links.inbound == []
    assert one.table.plan is not None
    assert one.replica.status.refusal is None
