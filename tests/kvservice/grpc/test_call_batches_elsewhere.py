"""The calls of a batch do not fail for each other's replies when the leader or another shard runs them."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from kvservice.grpc.call_batches import CallBatches, Client, Submission
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1
from tests.kvservice.shards.test_relay import Cluster

VALUE = b"v" * 700_000
TAKING = ["GETDEL", "GETEX", "GETSET new", "SET new get"]


class Result(Submission):
    def answer(self, reply, _index):
        self.outcome = reply

    def fail(self, error):
        self.outcome = error


def together(node, commands):
    """Submit the commands of calls that arrive in one poll."""
    replica, loop = node.replica, SimpleNamespace(time=lambda: 0.0, call_soon=node.soon.append)
    batches = CallBatches(
        replica.machine, replica.this_node, replica.ids, replica.timers, replica.connections, loop, lambda: None
    )
    calls = [Result(Client(b"default", "127.0.0.1:1", False)) for _ in commands]
    for call, args in zip(calls, commands, strict=True):
        call.args = args
        batches.add(call)
    batches.flush()
    return calls


def filled(node, line):
    """Store three keys of shard 1, and return a command for each."""
    name, *options = line.encode().split()
    keys = [b"{b}%d" % number for number in range(3)]
    for key in keys:
        node.connections.submit(node.peer(), [[b"RPUSH" if name == b"LPOP" else b"SET", key, VALUE]], None)
    return [[name, key, *options] for key in keys]


def limit_replies(node):
    node.machine.replies.bytes_max = node.replica.this_node.budget.client_bytes_max = 3 * len(VALUE) // 2


@pytest.mark.parametrize("has_id", [False, True])
@pytest.mark.parametrize("line", TAKING)
def test_writes_for_another_shard_do_not_share_the_limit_on_replies(line, has_id):
    cluster = Cluster()
    owner = cluster.by_number[1]
    commands = filled(owner, line)
    cluster.settle()
    limit_replies(owner)
    calls = together(cluster.home, [[b"REDAN.ONCE", args[1], *args] if has_id else args for args in commands])
    cluster.settle()
    assert [call.outcome == VALUE for call in calls] == [True] * 3


@pytest.mark.parametrize("sends_batches", [False, True], ids=["forwarded", "refused"])
@pytest.mark.parametrize("line", [*TAKING, "LPOP"])
def test_writes_for_the_leader_do_not_share_the_limit_on_replies(line, sends_batches):
    cluster = cluster_led_by_n1(sends_batches=sends_batches)
    leader = cluster.nodes["n1"]
    commands = filled(leader, line)
    cluster.settle()
    for node in cluster.nodes.values():
        limit_replies(node)
    leader.connections.shortcuts.take_forwarded = lambda _payload: False
    calls = together(cluster.nodes["n2"], commands)
    cluster.settle()
    assert [call.outcome == VALUE for call in calls] == [True] * 3


@pytest.mark.parametrize("limit", ["leader", "follower"])
def test_forwarded_reads_run_again_if_their_replies_are_too_long_together(limit):
    cluster = cluster_led_by_n1()
    leader, follower = cluster.nodes["n1"], cluster.nodes["n2"]
    commands = filled(leader, "GET")
    cluster.settle()
    if limit == "leader":
        limit_replies(leader)
    else:
        follower.replica.this_node.budget.all_clients_bytes_max = 3 * len(VALUE) // 2
    calls = together(follower, commands)
    cluster.settle()
    assert [call.outcome == VALUE for call in calls] == [True] * 3
