"""The default of maxmemory and changed settings, beside members of 0.6.0 and across a step back."""

import pytest

from tests.harness.cluster_processes import ClusterProcesses
from tests.released.programs import TODAY, released_program
from tests.released.test_upgrade_under_load import check_digests

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(300)]


def test_old_voter_counts_and_a_start_after_an_old_one_changes_no_setting(tmp_path):
    old = released_program("9250549")
    cluster = ClusterProcesses(tmp_path, 3)
    for node in cluster.nodes.values():
        old.is_run_by(node)
    cluster["n1"].environment["REDAN_PROCESS_MEMORY_MAX"] = "400mb"
    node = cluster["n3"]

    def policies_after_start(program, policy):
        assert node.stop() == 0
        program.is_run_by(node)
        node.environment["REDAN_MAXMEMORY_POLICY"] = policy
        node.start()
        node.client().delete("x")
        cluster.until_all_applied()
        return {each.client().info("memory")["maxmemory_policy"] for each in cluster.running()}

    with cluster:
        node.client().config_set("maxmemory-policy", "allkeys-lru")
        assert policies_after_start(TODAY, "noeviction") == {"allkeys-lru"}
        cluster.until(lambda: node.client().info("memory")["maxmemory"] == 200 << 20, "the limit of n1")
        assert policies_after_start(TODAY, "volatile-ttl") == {"volatile-ttl"}
        cluster.ctl("transfer", "n3")
        assert policies_after_start(old, "volatile-lfu") == {"volatile-ttl"}
        assert policies_after_start(TODAY, "volatile-lfu") == {"volatile-ttl"}
        check_digests(cluster)
