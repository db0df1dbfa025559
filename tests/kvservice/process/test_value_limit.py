"""A node says when its cluster refuses values that its setting allows."""

from pathlib import Path

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import NodeProcess

EVENT = "value_limit_not_carried"
LARGE = ("--value-bytes-max", "512mb", "--output-buffer-bytes-max", "512mb")


def test_a_member_warns_at_its_start_and_after_config_set(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, 2)
    cluster["n1"].environment = {"REDAN_VALUE_BYTES_MAX": "512mb", "REDAN_OUTPUT_BUFFER_BYTES_MAX": "512mb"}
    with cluster:
        [warning] = cluster["n1"].wait_for_events(EVENT)
        assert (warning["level"], warning["text"]) == (
            "warning",
            "value_bytes_max is 512mb, but a cluster of several voters refuses commands of more than 32mb",
        )
        assert not cluster["n2"].has_said(EVENT)
        with cluster["n2"].client() as client:
            client.config_set("proto-max-bulk-len", "33mb")
        assert "is 33mb" in str(cluster["n2"].wait_for_events(EVENT)[0]["text"])
        assert len(cluster["n1"].wait_for_events(EVENT)) == 1


def test_a_node_alone_does_not_warn(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, *LARGE) as node:
        assert EVENT not in [line["event"] for line in node.events()]
