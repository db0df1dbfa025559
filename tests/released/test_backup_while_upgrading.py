"""Backing up a cluster with members on an older release writes no log entry that those members cannot read."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.backups import back_up, restored
from tests.harness.cluster_processes import ClusterProcesses, store
from tests.released.programs import released_program
from tests.released.releases import LEVELS, level_of

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(300)]


def test_backup_needs_flag_allowing_stale_data_while_a_node_runs_release_without_backups(tmp_path: Path) -> None:
    cluster, target = ClusterProcesses(tmp_path, 2), tmp_path / "target"
    released_program("7aa5e95").is_run_by(cluster["n1"])
    with cluster:
        assert "--stale" in back_up(target, cluster["n2"], code=1)
        store(cluster["n1"].client(), "city", "Riga")
        cluster.until_all_applied()
        assert "upgrade the node" in back_up(target, cluster["n1"], "--stale")
    with restored(target, tmp_path / "new") as node:
        assert node.client().get("city") == b"Riga"


def test_backups_from_old_and_new_member_of_mixed_version_cluster_restore(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, 2)
    released_program("b11048f").is_run_by(cluster["n1"])
    with cluster:
        for name, member in cluster.nodes.items():
            with member.client() as client:
                store(client, "backed up from", name)
            back_up(tmp_path / f"target-{name}", member)
        cluster.until_all_applied()
        assert [level_of(member) for member in cluster.running()] == [LEVELS["b11048f"]] * 2
    for name in cluster.nodes:
        with restored(tmp_path / f"target-{name}", tmp_path / f"from-{name}") as node, node.client() as client:
            assert client.get("backed up from") == name.encode()
