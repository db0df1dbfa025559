"""``read_mode`` follower-lease on real nodes: every protocol reads locally, and a cluster switches node by node."""

from __future__ import annotations

import json
import threading
from contextlib import contextmanager, suppress
from urllib.request import Request, urlopen

import grpc
import pytest

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import (
    DEFAULT_ELECTION_TIMEOUT,
    KEEPS_CLIENTS,
    REDIS_ERRORS,
    ClusterProcesses,
    store,
)
from tests.harness.failovers import raft_of
from tests.harness.grpc_aio import ON_GRPC_AIO
from tests.harness.process import TIMEOUT_S
from tests.harness.shard_processes import ShardProcesses

MODE = ("--read-mode", "follower-lease", "--read-lease-ms", "500")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ClusterProcesses(tmp_path_factory.mktemp("nodes"), 3, *DEFAULT_ELECTION_TIMEOUT, *MODE, *KEEPS_CLIENTS)
    cluster["n3"].environment |= ON_GRPC_AIO
    with cluster:
        store(cluster["n1"].client(), "k", "v")
        yield cluster


def grpc_get(node, key="k", **fields):
    with grpc.insecure_channel(node.grpc_endpoint) as channel:
        request, stub = kv_pb2.GetRequest(key=key.encode(), **fields), kv_pb2_grpc.KVServiceStub(channel)
        # The second call of a connection takes the fast path.
        [value] = {stub.Get(request, timeout=TIMEOUT_S).value for _ in range(2)}
        return value


def http(node, path, body=None):
    host, port = node.addresses["admin"]
    request = Request(f"http://{host}:{port}{path}", body, {"Content-Type": "application/json"})
    with urlopen(request, timeout=TIMEOUT_S) as response:
        return response.read()


def http_get(node):
    return json.loads(http(node, "/v1/command", b'{"command": ["GET", "k"]}'))["reply"].encode()


def counts_of(node, read):
    """Return by how much a read of the value "v" raises the numbers of local reads and of fallbacks."""
    before = raft_of(node)
    assert read(node) == b"v"
    after = raft_of(node)
    return [int(after[name]) - int(before[name]) for name in ("raft_local_reads", "raft_fallback_reads")]


def assert_not_local(cluster, node, read):
    counts = []
    cluster.until(lambda: counts.extend(counts_of(node, read)) is None, f"a read at {node.name}")
    assert counts[0] == 0


def until_local(cluster, node, read):
    def is_local():
        local, fallbacks = counts_of(node, read)
        return local > 0 == fallbacks

    cluster.until(is_local, f"a local read at {node.name}")


def resp_get(node):
    return node.client().get("k")


@pytest.mark.parametrize("read", [resp_get, grpc_get, http_get])
def test_every_node_reads_locally_over_every_protocol(cluster, read):
    for node in cluster.running():
        until_local(cluster, node, read)


def test_metrics_show_local_reads(cluster):
    node = cluster.followers()[0]
    until_local(cluster, node, resp_get)
    metrics = dict(
        line.split()
        for line in http(node, "/metrics").decode().splitlines()
        if line.startswith("redan_") and "{" not in line
    )
    assert float(metrics["redan_local_reads_total"]) == int(raft_of(node)["raft_local_reads"]) > 0


def test_grpc_request_for_linearizable_read_does_not_use_lease(cluster):
    for node in cluster.running():
        until_local(cluster, node, grpc_get)
        assert_not_local(cluster, node, lambda node: grpc_get(node, read_mode=kv_pb2.READ_MODE_LINEARIZABLE))


def test_stopped_follower_returns_no_old_value_when_it_continues(cluster):
    for node in cluster.followers():
        writer = cluster.leader().client()
        store(writer, "changed", "old")
        until_local(cluster, node, resp_get)
        with node.connect() as peer, peer.makefile("rb") as replies:
            node.pause()
            try:
                store(writer, "changed", "new")
                peer.sendall(b"*2\r\n$3\r\nGET\r\n$7\r\nchanged\r\n")
            finally:
                node.resume()
            first_line = replies.readline()
            assert first_line.startswith(b"-CLUSTERDOWN") or replies.readline() == b"new\r\n"


def test_node_notes_on_disk_that_leases_are_in_use_and_holds_none_as_read_replica(tmp_path):
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT, *MODE) as cluster:
        store(cluster["n1"].client(), "k", "v")
        cluster.until(lambda: not [*tmp_path.glob("*/*/LEASES")], "no note before the first read")
        follower = cluster.followers()[0]
        until_local(cluster, follower, resp_get)
        assert follower.data_dir / "LEASES" in [*tmp_path.glob("*/*/LEASES")]
        replica = cluster.joining("n4", "--read-replica", "yes").start()
        for _ in range(20):
            until_local(cluster, follower, resp_get)
            assert_not_local(cluster, replica, resp_get)


def test_each_shard_has_its_own_leases_on_plain_port_too(tmp_path):
    with ShardProcesses(tmp_path, 2, 2, MODE) as shards:
        for number in range(2):
            key, node = shards.key_on(number), shards[number].followers()[0]
            store(node.client(), key, "v")
            until_local(shards[number], node, lambda node, key=key: node.client().get(key))
            until_local(shards[number], node, lambda node, key=key: grpc_get(node, key))


@contextmanager
def reads_after_writes(cluster):
    """Keep raising a counter at one node and reading it at all; fail if a read misses an acknowledged write."""
    checked, stopping, clients = [], threading.Event(), {}

    def client_of(node):
        address = node.addresses["resp"]
        return clients.get(address) or clients.setdefault(address, node.client())

    def run():
        acknowledged = turn = 0
        while not stopping.wait(0.005):
            turn, nodes = turn + 1, cluster.running()
            with suppress(*REDIS_ERRORS, KeyError):
                acknowledged = client_of(nodes[turn % len(nodes)]).incr("counter")
            for node in nodes:
                with suppress(*REDIS_ERRORS, KeyError):
                    checked.append((node.name, int(client_of(node).get("counter") or 0), acknowledged))

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    try:
        yield checked
        assert thread.is_alive()
    finally:
        stopping.set()
        thread.join(TIMEOUT_S)
    assert not [(name, found, least) for name, found, least in checked if found < least]
    assert checked[-1][2] > 0


@pytest.mark.parametrize("other", ["linearizable", pytest.param("lease", marks=pytest.mark.nightly)])
def test_cluster_switches_to_and_from_mode_node_by_node_without_stale_read(tmp_path, other):
    with (
        ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT, "--read-mode", other) as cluster,
        reads_after_writes(cluster) as checked,
    ):
        store(cluster["n1"].client(), "k", "v")
        for mode in "follower-lease", other:
            for node in cluster.nodes.values():
                node.stop()
                # The later of two options counts.
                node._options = (*node._options, *MODE, "--read-mode", mode)
                node.start()
                if mode != other:
                    until_local(cluster, node, resp_get)
                goal = len(checked) + 30
                cluster.until(lambda goal=goal: len(checked) >= goal, "more reads after writes")
