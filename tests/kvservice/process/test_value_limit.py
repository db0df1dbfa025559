"""A cluster that is not fully upgraded keeps the value limit of 0.2.0, and a node with a higher one says so."""

from pathlib import Path

import pytest
import redis

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import NodeProcess

EVENT = "value_limit_not_carried"
HELD_WITH_A_HIGH_LIMIT = ("--value-bytes-max", "512mb", "--feature-level-max", "4")


def test_cluster_with_older_nodes_rejects_value_over_32mb(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, *HELD_WITH_A_HIGH_LIMIT) as cluster:
        node = cluster.followers()[0]
        [warning] = node.wait_for_events(EVENT)
        assert (warning["level"], warning["text"]) == (
            "warning",
            "value_bytes_max is 512mb, but a cluster of several voters refuses values of more than 32mb "
            "until every member is upgraded",
        )
        with pytest.raises(redis.ResponseError, match="at most 34603008 bytes until every member is upgraded"):
            node.client().set("key", bytes(34 << 20))


def test_single_node_does_not_warn_about_high_value_size_limit(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, *HELD_WITH_A_HIGH_LIMIT) as node:
        assert EVENT not in [line["event"] for line in node.events()]
