"""Every read mode against every kind of request: which reads are answered without a ReadIndex round."""

from typing import get_args

import pytest

from kvservice.protocol.session import LEADER_ONLY, Kind
from kvservice.settings.config import ReadMode
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1
from tests.kvservice.dispatch.reads.lease_holder import Holder

MODES = get_args(ReadMode)
REQUESTS = {"default": None, "linearizable": False, "stale": True}
OF_CLIENTS = (Kind.CONNECTION, Kind.CALL, Kind.PROXY)
PIPELINES = [["GET k"], ["GET k", "STRLEN k"]]
"""One takes the fast path of dispatch, and the other its general path."""


def with_leases(mode, count):
    """Return a cluster in which every node holds the lease that its mode and its role allow."""
    cluster = cluster_led_by_n1(count=count, sends_batches=True, read_mode=mode)
    cluster.settle()
    cluster.nodes["n1"].driver.has_leader_lease = mode == "lease"
    for name, node in cluster.nodes.items() if mode == "follower-lease" else ():
        Holder(node).is_leader = name == "n1"
    return cluster


@pytest.mark.parametrize("name", ["n1", "n2"], ids=["leader", "follower"])
@pytest.mark.parametrize("asked", REQUESTS)
@pytest.mark.parametrize("mode", MODES)
def test_read_skips_the_round_only_if_its_mode_allows_it(mode, asked, name):
    # With five voters, the leader and one follower are no majority.
    cluster = with_leases(mode, 5)
    node = cluster.nodes[name]
    has_lease = mode == "follower-lease" or (mode == "lease" and name == "n1")
    for kind in Kind if name == "n1" else set(Kind) - set(LEADER_ONLY):
        for lines in PIPELINES:
            peer = node.peer()
            peer.kind, peer.is_stale = kind, REQUESTS[asked]
            peer.update_flags()
            node.send(peer, *lines)
            for _ in range(3):
                cluster.turn()
                for link in cluster.links:
                    link.carry()
            is_stale = asked == "stale" or (asked == "default" and mode == "stale")
            skips_round = is_stale or (asked == "default" and has_lease and kind in OF_CLIENTS)
            assert len(peer.replies) == len(lines) * skips_round, (kind, lines)
            cluster.settle()
            assert len(peer.replies) == len(lines), (kind, lines)


@pytest.mark.parametrize("mode", MODES)
def test_compiled_front_skips_the_round_when_a_connection_does(mode):
    for node in with_leases(mode, 3).nodes.values():
        peer = node.peer()
        peer.kind = Kind.CONNECTION
        at_once, _in_rounds, _may_write = node.connections.prepare_fast_path()
        assert at_once == node.replica.read_modes.skips_round(peer)


@pytest.mark.parametrize("mode", MODES)
def test_only_voter_needs_no_round(mode):
    node = with_leases(mode, 1).nodes["n1"]
    node.driver.reads_at_once = True
    peer = node.peer()
    peer.is_stale = False
    node.send(peer, "GET k")
    assert peer.replies == [None]
