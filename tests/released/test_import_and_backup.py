"""`redan import` and `redan backup` work with the latest release, and refuse a cluster that is too old."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from kvservice.cluster.client import ADVICE_FOR_OLD_CLUSTERS
from replication.feature_level import OLDEST_SERVING_LEVEL
from tests.harness.backups import back_up, restored
from tests.harness.cluster_processes import ClusterProcesses, store
from tests.kvservice.migration.servers import Following, Node, logged, redis_server
from tests.released.programs import TODAY, released_program
from tests.released.releases import LATEST, LEVELS, TOO_OLD, level_of

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(300)]


@pytest.mark.parametrize("released", ["leader", "import"])
def test_import_from_running_redis_works_with_leader_or_tool_of_latest_release(tmp_path: Path, released: str) -> None:
    program = released_program(LATEST)
    cluster = ClusterProcesses(tmp_path, 2, "--cluster-enabled", "never")
    if released == "leader":
        program.is_run_by(cluster["n1"])
    with cluster, redis_server(tmp_path) as source, closing(Node(cluster["n1"])) as node:
        cluster.ctl("transfer", "n1", at=cluster["n1"])
        source("SET before 1 PXAT 4000000000000")
        importer = program if released == "import" else TODAY
        with Following(tmp_path, node, source.url, program=importer) as following:
            following.until_it_says("in sync")
            source("INCR before")
            source("SET during 1 PXAT 4000000000001")
            following.terminate()
            following.ends_with(0, "nothing is left")
        assert node("MGET before during") == ["2", "1"]
        assert (node("PEXPIRETIME before"), node("PEXPIRETIME during")) == (4000000000000, 4000000000001)


@pytest.mark.parametrize("commit", [TOO_OLD, LATEST])
def test_import_into_cluster_of_too_low_a_level_is_refused_before_it_flushes(tmp_path: Path, commit: str) -> None:
    cluster = ClusterProcesses(tmp_path, 1, "--feature-level-max", str(OLDEST_SERVING_LEVEL - 1))
    released_program(commit).is_run_by(cluster["n1"])
    (tmp_path / "a.aof").write_bytes(logged("SET imported 1"))
    with cluster, closing(Node(cluster["n1"])) as node:
        node("SET kept 1")
        code, _listed, said = node.redan("import", tmp_path / "a.aof", "--flush")
        assert (code, ADVICE_FOR_OLD_CLUSTERS in said, node("KEYS *")) == (1, True, ["kept"]), said


def test_backup_and_export_refuse_a_node_that_is_too_old_and_store_nothing(tmp_path: Path) -> None:
    cluster, target = ClusterProcesses(tmp_path, 1), tmp_path / "target"
    released_program(TOO_OLD).is_run_by(cluster["n1"])
    with cluster, closing(Node(cluster["n1"])) as node:
        for command in (("export", "--rdb"), ("backup",)):
            code, _listed, said = node.redan(*command, target)
            assert (code, ADVICE_FOR_OLD_CLUSTERS in said) == (1, True), said
            assert not any(path.is_file() for path in (target, *target.rglob("*")))


def test_backups_from_old_and_new_member_of_mixed_version_cluster_restore(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, 2)
    released_program(LATEST).is_run_by(cluster["n1"])
    with cluster:
        for name, member in cluster.nodes.items():
            with member.client() as client:
                store(client, "backed up from", name)
            back_up(tmp_path / f"target-{name}", member)
        cluster.until_all_applied()
        assert [level_of(member) for member in cluster.running()] == [LEVELS[LATEST]] * 2
    for name in cluster.nodes:
        with restored(tmp_path / f"target-{name}", tmp_path / f"from-{name}") as node, node.client() as client:
            assert client.get("backed up from") == name.encode()
