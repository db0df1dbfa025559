"""With the chart's settings and data near maxmemory, no load takes a node past the memory limit of its pod."""

import asyncio
import re
from contextlib import suppress
from pathlib import Path

import pytest
import redis

from persistence.disk import RealDisk
from persistence.segment import list_segments
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterProcesses
from tests.harness.process import readyz
from tests.harness.tls_nodes import Certificates, tls_options
from tests.system.memory_loads import GRPC, KEYS, LOADS, PATIENT, noise, running, value

# The loads need both cores, and a leader that other tests starve for an election timeout is rightly replaced.
pytestmark = [
    pytest.mark.nightly,
    pytest.mark.alone,
    pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="needs /proc"),
]

LIMIT_MB = 1024
POD = (
    *("--process-memory-max", f"{LIMIT_MB}mb", "--maxmemory", "512mb", "--script-memory-max", "64mb"),
    *("--query-buffer-bytes-max", "64mb", "--output-buffer-bytes-max", "64mb"),
)
NEVER_BUSY = ("--busy-reply-threshold", "0")
LOAD_SECONDS = 10
ENTRIES_IN_FLIGHT = 2
"""So many large entries can be on their way to a paused follower."""


def full_cluster(folder, *options):
    with ClusterProcesses(
        folder, 3, *DEFAULT_ELECTION_TIMEOUT, *POD, *NEVER_BUSY, *tls_options(Certificates(folder).good, "no"), *options
    ) as cluster:
        with cluster.leader().client() as client:
            client.set("large", noise())
            for first in range(0, KEYS, 200):
                client.mset({f"key{number}": value() for number in range(first, first + 200)})
        yield cluster
    for node in cluster.nodes.values():
        cluster.lose_disk(node)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    yield from full_cluster(tmp_path_factory.mktemp("compiled"))


@pytest.fixture(scope="module")
def aio_cluster(tmp_path_factory):
    yield from full_cluster(tmp_path_factory.mktemp("aio"), "--grpc-front", "no")


def take_peak_mb(node):
    """Return the peak resident memory since the last call."""
    peak_kb = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.pid}/status").read_text())[1]
    Path(f"/proc/{node.pid}/clear_refs").write_text("5")
    return int(peak_kb) // 1024


def first_index_of(node):
    segments, _prepared = list_segments(node.data_dir / "wal", RealDisk())
    return segments[0].first_index


def check_service(node):
    assert readyz(node)[0] in (200, 503)
    assert node.status().leader
    with node.client() as client:
        assert client.delete("missing") == 0


async def check_load(cluster, name, through, before=lambda: None):
    nodes = [cluster.leader(), *cluster.followers()]
    target, term = nodes[through == "follower"], nodes[0].status().term
    for node in nodes:
        with node.client() as client, suppress(redis.ResponseError):  # one is running already
            client.bgsave()
    before()
    async with running(LOADS[name], target) as seen:
        await asyncio.sleep(LOAD_SECONDS)
        await asyncio.to_thread(check_service, target)
    with target.client() as client:
        cluster.until(lambda: client.info("clients")["connected_clients"] == 1, "the clients to be gone")
    cluster.until_all_applied()
    peaks = [take_peak_mb(node) for node in nodes]
    print(f"{name} through the {through}: peaks of {peaks} MiB, {dict(+seen)}")
    assert max(peaks) < LIMIT_MB
    assert nodes[0].status().term == term
    assert seen["ok"] or seen["stalled"] or seen["closed"], "the load has not reached the node"
    if name in PATIENT:
        assert (seen["refused"], seen["closed"]) == (0, 0)


@pytest.mark.parametrize("through", ["leader", "follower"])
@pytest.mark.parametrize("name", LOADS)
async def test_load_during_snapshot_stays_below_pod_memory_limit(cluster, name, through):
    await check_load(cluster, name, through)


async def test_lagging_follower_loading_snapshot_stays_below_pod_memory_limit(cluster):
    leader, follower = cluster.leader(), cluster.followers()[0]

    def fall_behind():
        follower.pause()
        behind = leader.status().applied_index
        with leader.client() as client:

            def write_and_purge():
                for _ in range(4):
                    client.set("large", noise())
                cluster.until(client.save, "a snapshot")
                return first_index_of(leader) > behind + ENTRIES_IN_FLIGHT + 1

            # The leader keeps its log for a paused follower until their connection has timed out.
            cluster.until(write_and_purge, "the log to be purged")
        follower.resume()
        follower.wait_for_events("snapshot_received")

    await check_load(cluster, "pipelines", "leader", fall_behind)


@pytest.mark.parametrize("through", ["leader", "follower"])
@pytest.mark.parametrize("name", GRPC)
async def test_node_using_python_grpc_server_stays_below_pod_memory_limit_under_load(aio_cluster, name, through):
    await check_load(aio_cluster, name, through)
