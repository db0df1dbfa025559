"""A real node that restarts far behind reports readiness only once it has caught up with its leader."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from kvservice.dispatch.execution.lag import MISSED_ENTRIES
from tests.harness.cluster_processes import ClusterProcesses, missing, store
from tests.harness.process import readyz


@pytest.mark.timeout(300)
def test_lagging_node_becomes_ready_only_when_caught_up(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, "--fsync", "os") as cluster:
        away = cluster.followers()[0]
        away.kill()
        leader = cluster.leader()
        before = leader.status().commit_index
        keys = [f"k{number}" for number in range(MISSED_ENTRIES + 200)]
        client = leader.client()
        for key in keys:
            store(client, key, "1")
        # Whoever leads from here on knows that all of it is committed.
        cluster.until_all_applied()
        committed = cluster.leader().status().commit_index
        assert committed - before >= len(keys), "each write is an entry of its own"

        away.launch()
        seen: list[Any] = []

        def is_ready() -> bool:
            away.read_addresses()
            if "grpc" not in away.addresses:
                return False
            seen.append(away.status())
            return not seen[-1].not_ready

        cluster.until(is_ready, "the node to be ready")
        assert seen[-1].applied_index >= committed
        for state in seen:
            assert set(state.not_ready) <= {"loading", "no leader", "catching up", "loading a snapshot"}
        away.wait_until_ready()
        cluster.until_all_applied()
        assert readyz(away)[0] == 200
        assert missing(away, keys) == []
