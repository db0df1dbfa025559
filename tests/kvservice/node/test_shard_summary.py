"""What INFO and /metrics say of shards: nothing until the cluster is prepared, and then what the node's map has."""

from kvservice.keyspace.slots import SLOTS
from kvservice.node.info_fields import section_fields
from kvservice.node.info_sample import Reading
from kvservice.node.metrics import node_registry
from kvservice.node.shard_summary import summary_of
from kvservice.observability.loop_lag import LoopLag
from tests.kvservice.shards.fake_shards import Network


def figures_of(node):
    return {
        name: value for name, value in section_fields("Cluster", Reading(node.replica.this_node)) if "shard" in name
    }


def labels_of(node):
    families = node_registry(node.replica.this_node, LoopLag()).collect()
    return {sample.labels.get("shard") for family in families for sample in family.samples}


def test_info_and_metrics_show_shards_only_after_sharding_is_enabled():
    network = Network()
    assert (figures_of(network.home), labels_of(network.home)) == ({}, {None})
    network.prepare()
    network.run(0.2)
    assert labels_of(network.home) == {"0"}
    assert figures_of(network.home) == {
        "shard_number": 0, "shard_slots": SLOTS, "shard_outbox_slots": 0, "shard_outbox_seconds": 0.0,
        "shards_active": 1, "shards_unreachable": 0, "shards_plan_done": True, "shards_slots_to_move": 0,
    }  # fmt: skip


def test_unreachable_shard_is_reported_as_problem_only_if_it_is_in_use():
    network = Network()
    network.prepare()
    other = network.add(1, "one", "b:1")
    network.run(2)
    assert (figures_of(other)["shard_slots"], labels_of(other)) == (0, {"1"})
    network.silent.add("b:1")
    network.run(6)
    assert [(each.state, each.problem) for each in summary_of(network.home.map).shards][1] == ("registered", "")
    network.set_goal(bytes([1] * 10) + bytes(SLOTS - 10), 0, 1)
    network.run(1)
    summary = summary_of(network.home.map)
    assert (summary.is_done, summary.slots_to_move) == (False, 10)
    assert [(each.slots, each.goal_slots, bool(each.problem)) for each in summary.shards] == [
        (SLOTS, SLOTS - 10, False),
        (0, 10, True),
    ]
