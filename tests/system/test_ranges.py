"""Key range calls and `redan ctl watch` on three real nodes whose leader is killed."""

from __future__ import annotations

import json
import subprocess
import sys
from itertools import pairwise
from pathlib import Path

from kvservice.commands.internal.key_ranges import AT_ONCE_KEYS
from redan_client import Client
from tests.harness.cluster_processes import ClusterProcesses, Writer

COUNT = 4 * AT_ONCE_KEYS
ACKNOWLEDGED_MIN = 200


def endpoints_of(cluster: ClusterProcesses) -> list[str]:
    return [node.grpc_endpoint for node in cluster.nodes.values()]


def test_reading_range_of_keys_returns_all_of_them_despite_failover(tmp_path: Path) -> None:
    names = [f"k{number:05}" for number in range(COUNT)]
    with ClusterProcesses(tmp_path, 3, "--fsync", "os") as cluster:
        cluster.leader().client().mset(dict.fromkeys(names, "v"))
        with Client(endpoints_of(cluster)) as client:
            found: list[str] = []
            for entry in client.range(prefix="k", page_size=1_000):
                found.append(entry.key.decode())
                if len(found) == COUNT // 2:
                    leader = cluster.leader()
                    leader.kill()
            assert found == names
            assert client.delete_range(prefix="k1") == 10_000
        leader.launch()
        cluster.wait_until_ready()
        cluster.until_all_applied()
        for endpoint in endpoints_of(cluster):
            with Client(endpoint) as client:
                left = [entry.key.decode() for entry in client.range(keys_only=True, read_mode="stale")]
                assert left == [name for name in names if not name.startswith("k1")]


def test_cli_watch_prints_every_change_in_order_across_failover(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, "--fsync", "os") as cluster:
        endpoints = [word for endpoint in endpoints_of(cluster) for word in ("--endpoint", endpoint)]
        watch = [sys.executable, "-m", "kvservice", "ctl", "watch", "--prefix", "w", "--json", *endpoints]
        with subprocess.Popen(watch, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout is not None
            try:
                with Writer(cluster) as writer:
                    changes = [json.loads(process.stdout.readline())]
                    writer.wait_for(ACKNOWLEDGED_MIN)
                    cluster.leader().kill()
                    writer.wait_for(ACKNOWLEDGED_MIN)
                cluster.leader().client().set("w:last", "1")
                while changes[-1]["key"] != "w:last":
                    changes.append(json.loads(process.stdout.readline()))
            finally:
                process.kill()
    assert all((one["index"], one["place"]) < (next_["index"], next_["place"]) for one, next_ in pairwise(changes))
    keys = {change["key"] for change in changes}
    first = min(at for at, key in enumerate(writer.acknowledged) if key in keys)
    assert len(writer.acknowledged) - first > ACKNOWLEDGED_MIN
    assert set(writer.acknowledged[first:]) <= keys
