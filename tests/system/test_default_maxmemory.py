"""Without maxmemory, real nodes refuse writes at half of the smallest voter's memory."""

from __future__ import annotations

from pathlib import Path

import pytest
import redis

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import NodeProcess

MB = 1 << 20


def limit_of(node: NodeProcess) -> int:
    return node.client().info("memory")["maxmemory"]


@pytest.mark.slow
def test_plain_sets_get_oom_before_the_process_passes_its_limit(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, "--process-memory-max", "300mb", "--maxmemory-policy", "allkeys-lru") as node:
        client = node.client()
        with pytest.raises(redis.exceptions.OutOfMemoryError):
            any(not client.set(f"k{number}", bytes(MB)) for number in range(200))
        with pytest.raises(redis.exceptions.OutOfMemoryError):
            client.eval("return redis.call('set', KEYS[1], 1)", 1, "scripted")
        assert 140 < client.dbsize() <= 151
        assert client.info("stats")["evicted_keys"] == 0
        assert node.resident_bytes < 300 * MB


@pytest.mark.slow
def test_smallest_voter_decides_while_it_is_down_and_until_it_is_removed(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, 3, "--fsync", "os")
    for node, size in zip(cluster.nodes.values(), ("800mb", "600mb", "400mb"), strict=True):
        node.environment = {"REDAN_PROCESS_MEMORY_MAX": size}
    with cluster:

        def until_limit_is(limit: int) -> None:
            cluster.until(lambda: {limit_of(node) for node in cluster.running()} == {limit}, f"a limit of {limit}")

        until_limit_is(200 * MB)
        cluster.leader().client().delete("x")
        cluster.until_all_applied()
        cluster["n3"].kill()
        for name in ("n1", "n2"):
            assert cluster[name].stop() == 0
        for name in ("n1", "n2"):
            cluster[name].launch()
        for name in ("n1", "n2"):
            cluster[name].wait_until_ready()
        until_limit_is(200 * MB)
        cluster.ctl("remove", "n3")
        until_limit_is(300 * MB)


@pytest.mark.slow
def test_small_node_that_joins_gets_no_vote_until_the_keys_fit_into_its_limit(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, "--process-memory-max", "1gb") as cluster:
        client = cluster.leader().client()
        for number in range(160):
            client.setrange(f"k{number}", MB, "x")
        small = cluster.joining("n4", "--process-memory-max", "290mb")
        small.launch()
        small.wait_for_events("vote_withheld")
        assert not small.has_said("node_ready")
        assert client.set("order", "paid")
        client.delete(*(f"k{number}" for number in range(80)))
        small.wait_until_ready()
        cluster.until(lambda: limit_of(small) == 145 * MB, "the limit of the new voter")
