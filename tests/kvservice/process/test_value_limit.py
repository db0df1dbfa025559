"""A limit of values that a cluster cannot carry is refused. A cluster that has it already goes on, and says so."""

from pathlib import Path

import pytest
import redis

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import NodeProcess

EVENT = "value_limit_not_carried"
LARGE = ("--value-bytes-max", "512mb", "--output-buffer-bytes-max", "512mb")
MIB = 1024 * 1024


def test_a_new_cluster_refuses_the_setting(tmp_path: Path) -> None:
    node = ClusterProcesses(tmp_path, 3, *LARGE)["n1"]
    node.launch()
    assert node.wait() == 2
    [refusal] = node.wait_for_events("cluster_refused")
    assert refusal["error"] == (
        "value_bytes_max is 512mb, and a cluster of several members carries 32mb at most: lower the setting"
    )


def test_a_member_takes_the_largest_setting_that_is_carried_and_no_larger_one(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, "--election-timeout-ms", "2000") as cluster:
        for node in cluster.running():
            with pytest.raises(redis.ResponseError, match=r"'proto-max-bulk-len'.*allows at most 33554432 bytes"):
                node.client().config_set("proto-max-bulk-len", "33mb")
            assert node.client().config_set("proto-max-bulk-len", "32mb")
        client = cluster.followers()[0].client()
        assert client.set("key", bytes(32 * MIB))
        assert client.strlen("key") == 32 * MIB


@pytest.mark.parametrize("loses_disk", [False, True])
def test_a_member_of_a_cluster_that_exists_starts_with_it_and_warns(tmp_path: Path, loses_disk: bool) -> None:
    with ClusterProcesses(tmp_path, 3) as cluster:
        node = cluster.followers()[0]
        node.environment = {"REDAN_VALUE_BYTES_MAX": "512mb", "REDAN_OUTPUT_BUFFER_BYTES_MAX": "512mb"}
        node.kill()
        if loses_disk:
            cluster.lose_disk(node)
        node.start()
        [warning] = node.wait_for_events(EVENT)
        assert (warning["level"], warning["text"]) == (
            "warning",
            "value_bytes_max is 512mb, but a cluster of several voters refuses values of more than 32mb",
        )
        assert node.client().config_set("proto-max-bulk-len", "512mb"), "what CONFIG GET answers is accepted"


def test_a_node_alone_does_not_warn(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, *LARGE) as node:
        assert EVENT not in [line["event"] for line in node.events()]
