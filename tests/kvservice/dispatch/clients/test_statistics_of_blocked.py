"""Blocked clients in the statistics and the slow log of their own node."""

from __future__ import annotations

import pytest

from kvservice.node.commands.registry import TABLE
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1
from tests.kvservice.fake_node import FakeNode, texts

READ_GROUP = "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"


def blocking_keys(node):
    [info] = node.run(node.peer(), "INFO clients")
    fields = dict(line.split(b":") for line in info.text.split() if b":" in line)
    return int(fields[b"total_blocking_keys"]), int(fields[b"total_blocking_keys_on_nokey"])


def test_info_counts_the_keys_that_clients_are_blocked_on():
    node = FakeNode()
    node.run(node.peer(), "XGROUP CREATE s g $ MKSTREAM")
    for line in ("BLPOP l 0", "BLPOP l l 0", READ_GROUP, "BLPOP other wrong-timeout"):
        node.run(node.peer(), line)
    assert blocking_keys(node) == (2, 1)
    node.run(node.peer(), "SELECT 1", "BLPOP l 0")
    assert blocking_keys(node) == (3, 1)
    node.run(node.peer(), "DEL s", "RPUSH l 1 2")
    assert blocking_keys(node) == (1, 0)


@pytest.mark.parametrize(
    ("command", "serving"),
    [("BLPOP l 0", "LPUSH l 1"), ("XREAD BLOCK 0 STREAMS s $", "XADD s 1 f v")],
)
def test_blocked_command_is_counted_once_and_enters_slowlog_when_served(command, serving):
    node = FakeNode(slowlog_log_slower_than=0)
    node.run(node.peer(), command)
    assert not len(node.stats.slowlog)
    node.run(node.peer(), serving)
    assert [b" ".join(entry.args).decode() for entry in node.stats.slowlog.newest(-1)] == [command, serving]
    assert node.stats.of(TABLE.spec_for(command.encode().split())).calls == 1


def test_slowlog_shows_blocking_command_as_client_sent_it():
    node = FakeNode(slowlog_log_slower_than=1)
    peer = node.peer()
    node.run(peer, "XGROUP CREATE s g $ MKSTREAM", "XADD s 1 f v", READ_GROUP)
    [entry] = node.stats.slowlog.newest(1)
    assert (entry.args, entry.address) == (READ_GROUP.encode().split(), peer.address)


@pytest.mark.parametrize("ended_on", ["n1", "n2", "n3"])
@pytest.mark.parametrize("blocked_on", ["n1", "n2"])
@pytest.mark.parametrize(
    ("command", "ending", "prefix"),
    [
        (READ_GROUP, "XGROUP DESTROY s g", "NOGROUP"),
        (READ_GROUP, "SET s text", "WRONGTYPE"),
        ("BLMOVE l s LEFT LEFT 0", "LPUSH l 1", "WRONGTYPE"),
    ],
)
def test_error_of_blocked_client_is_counted_only_on_its_own_node(command, ending, prefix, blocked_on, ended_on):
    cluster = cluster_led_by_n1()
    cluster.settle()
    blocked, other = cluster.nodes[blocked_on].peer(), cluster.nodes[ended_on].peer()
    steps = [
        (ended_on, other, "XGROUP CREATE s g $ MKSTREAM"),
        (blocked_on, blocked, command),
        (ended_on, other, ending),
    ]
    for name, peer, line in steps:
        cluster.nodes[name].send(peer, line)
        cluster.settle()
        cluster.pass_time(0.2)
        cluster.settle()
    assert texts(blocked.taken())[0].startswith(prefix)
    for name, node in cluster.nodes.items():
        node.replica.runner.meter.count_failures()
        assert node.stats.errors == ({prefix: 1} if name == blocked_on else {})
        assert node.stats.of(TABLE.spec_for(command.encode().split())).failed == (name == blocked_on)
