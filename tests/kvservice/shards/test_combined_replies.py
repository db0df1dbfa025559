"""Replies that cluster clients combine from several nodes: counts of subscribers, and scans."""

from __future__ import annotations

import pytest

from kvservice.keyspace.slots import slot_of
from kvservice.node.commands.registry import TABLE
from kvservice.node.shard_map import Claim
from kvservice.protocol.reply import OK, QUEUED
from kvservice.protocol.session import Routing
from tests.kvservice.shards.test_relay import Cluster

QUESTIONS = {
    "PUBSUB NUMSUB news none": ([b"news", 3, b"none", 0], [b"news", 0, b"none", 0]),
    "PUBSUB SHARDNUMSUB a b": ([b"a", 1, b"b", 1], [b"a", 0, b"b", 0]),
    "PUBSUB CHANNELS": ([b"news"], []),
    "PUBSUB SHARDCHANNELS [ab]": ([b"a", b"b"], []),
    "PUBSUB NUMPAT": (3, 0),
}
"""With the reply of the plain port, and that of a follower's cluster port."""


@pytest.fixture
def cluster():
    cluster = Cluster()
    for number, key in enumerate("abc"):
        cluster.client(number, Routing.REDIRECTED)("SUBSCRIBE news", f"PSUBSCRIBE {key}*", f"SSUBSCRIBE {key}")
    return cluster


def test_pubsub_on_the_plain_port_covers_all_shards(cluster):
    assert {line.split()[1].encode() for line in QUESTIONS} == TABLE.find(b"PUBSUB").subcommands.keys() - {b"HELP"}
    for number in range(3):
        assert cluster.client(number)(*QUESTIONS) == [reply for reply, _ in QUESTIONS.values()]
    assert cluster.client()("PUBSUB CHANNELS too many") == ["ERR"]
    assert cluster.client()("MULTI", "PUBSUB NUMSUB news", "EXEC") == [OK, QUEUED, [[b"news", 1]]]


def test_pubsub_on_the_plain_port_leaves_out_a_shard_without_a_link(cluster):
    del cluster.nodes["c:1"]
    cluster.cut(2)
    assert cluster.client()("PUBSUB NUMSUB news") == [[b"news", 2]]


def test_pubsub_on_the_cluster_port_reports_subscribers_only_on_the_leader(cluster):
    client = cluster.client(0, Routing.REDIRECTED)
    assert client("PUBSUB NUMSUB news") == [[b"news", 1]]
    client.node.driver.is_leader = False
    assert client(*QUESTIONS) == [reply for _, reply in QUESTIONS.values()]


def epoch_at(cluster, number, field="cluster_my_epoch"):
    [info] = cluster.client(number, Routing.REDIRECTED)("CLUSTER INFO")
    return int(dict(line.split(":") for line in info.text.decode().split())[field])


def test_epoch_of_a_shard_rises_whenever_a_slot_arrives():
    cluster = Cluster()
    # The last slot has moved less often than one that its target already has.
    for key, target in (("b", 2), ("b", 1), ("a", 1)):
        before = epoch_at(cluster, target)
        cluster.move(**{key: target})
        assert epoch_at(cluster, target, "cluster_current_epoch") >= epoch_at(cluster, target) > before


def test_slot_on_its_way_raises_the_epoch_and_delays_the_start_of_a_scan():
    cluster, slot = Cluster(), slot_of(b"a")
    cluster.client()("SET a 1")
    before, client = epoch_at(cluster, 1), cluster.client(1, Routing.REDIRECTED)
    client.node.map.claimed(0, [Claim(slot, slot, 1, cluster.home.table.epochs[slot] + 1)])
    meanwhile = epoch_at(cluster, 1)
    assert client("SCAN 0 COUNT 100000") == []
    cluster.move(a=1)
    assert client() == [[b"0", [b"a"]]]
    assert before < meanwhile < epoch_at(cluster, 1)
