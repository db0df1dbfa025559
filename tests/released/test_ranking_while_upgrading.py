"""Beside a member of 0.4.0, no node ranks or aggregates, and transactions that try it leave all nodes equal."""

from itertools import product

import pytest
import redis

from replication.feature_level import LEVEL_6
from tests.harness.cluster_processes import ClusterProcesses
from tests.released.programs import released_program
from tests.released.releases import level_of
from tests.released.test_upgrade_under_load import check_digests

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(300)]

RANKED = ["FT.SEARCH", "i", "~oar", "WITHSCORES"]
SCRIPT = "redis.call('INCR', 'writes') return redis.pcall(unpack(ARGV))"


def test_ranking_and_aggregation_are_refused_under_old_and_new_leader_without_divergence(tmp_path):
    cluster = ClusterProcesses(tmp_path, 3)
    released_program("4df262d").is_run_by(cluster["n1"])
    with cluster, cluster["n3"].client() as observer:
        cluster.until(lambda: {level_of(node) for node in cluster.running()} == {LEVEL_6}, "the feature level")
        observer.execute_command("FT.CREATE", "i", "SCHEMA", "s", "TEXT")
        observer.hset("k", "s", "oar")
        for leader, node in product(("n1", "n3"), cluster.running()):
            cluster.ctl("transfer", leader, at=cluster["n3"])
            with node.client() as client:
                pipeline = client.pipeline().set("writes", 0).execute_command(*RANKED)
                assert "not supported" in str(pipeline.execute(raise_on_error=False)[1])
                with pytest.raises(redis.ResponseError, match=r"newer version|unknown command"):
                    client.pipeline().incr("writes").execute_command("FT.AGGREGATE", "i", "*").execute()
                for query in (RANKED, ["FT.AGGREGATE", "i", "*"]):
                    with pytest.raises(redis.ResponseError, match=r"newer version|not support"):
                        client.eval(SCRIPT, 0, *query)
            assert observer.get("writes") == b"2"
        check_digests(cluster)
