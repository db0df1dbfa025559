"""A backup of a cluster that still has members of a release puts nothing into the log that they cannot read."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.backups import back_up, restored
from tests.harness.cluster_processes import ClusterProcesses, store
from tests.released.programs import released_program
from tests.released.releases import RELEASES, label


@pytest.mark.timeout(300)
@pytest.mark.parametrize("release", RELEASES, ids=label)
def test_a_renewed_member_is_backed_up_beside_an_old_one(release: Path, tmp_path: Path) -> None:
    cluster, target = ClusterProcesses(tmp_path, 2), tmp_path / "target"
    released_program(release.name).is_run_by(cluster["n1"])
    with cluster:
        assert "--stale" in back_up(target, cluster["n2"], code=1)
        store(cluster["n1"].client(), "city", "Riga")
        cluster.until_all_applied()
        assert "upgrade the node" in back_up(target, cluster["n1"], "--stale")
    with restored(target, tmp_path / "new") as node:
        assert node.client().get("city") == b"Riga"
