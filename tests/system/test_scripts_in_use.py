"""Every node knows which scripts are in use, also after a restart from a snapshot."""

from __future__ import annotations

from hashlib import sha1
from pathlib import Path

import pytest

from tests.harness.cluster_processes import ClusterNode, ClusterProcesses


def evaluate_others(node: ClusterNode, start: int, count: int) -> None:
    with node.client() as client, client.pipeline(transaction=False) as pipeline:
        for number in range(start, start + count):
            pipeline.eval(f"return {number}", 0)
        pipeline.execute()


@pytest.mark.slow
def test_recently_used_read_only_script_stays_cached_across_restart_and_failover(tmp_path: Path) -> None:
    used, unused = "return redis.call('GET', 'k')", "return 'unused'"
    with ClusterProcesses(tmp_path, 3, "--fsync", "os") as cluster:
        leader, followers = cluster.leader(), cluster.followers()
        with followers[0].client() as client:
            client.set("k", "text")
            client.eval(used, 0)
            client.eval(unused, 0)
            evaluate_others(leader, 0, 400)
            assert client.evalsha_ro(digest_of(used), 0) == b"text"
        cluster.until_all_applied()
        for node in followers:
            with node.client() as client:
                client.save()
            node.kill()
            node.start()
        cluster.until_all_applied()
        cluster.leader().kill()
        evaluate_others(cluster.leader(), 400, 400)
        for node in cluster.running():
            with node.client() as client:
                assert client.script_exists(digest_of(used), digest_of(unused)) == [True, False]


def digest_of(source: str) -> str:
    return sha1(source.encode(), usedforsecurity=False).hexdigest()
