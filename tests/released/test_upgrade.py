"""A cluster of a release is upgraded to the current version, node by node and under writes, without data loss."""

from __future__ import annotations

from pathlib import Path

import pytest
import redis

from persistence.snapshot_format import FORMAT_VERSION
from replication.feature_level import NEWEST_LEVEL
from tests.harness.cluster_processes import ClusterProcesses, Writer, missing
from tests.harness.process import NodeProcess
from tests.released.programs import TODAY, Program, released_program, upgraded_from
from tests.released.releases import BEFORE_NEWEST_LEVEL, LEVELS, level_of

WRITES = 100


@pytest.mark.timeout(300)  # Ten starts, under writes.
@upgraded_from(in_ci=BEFORE_NEWEST_LEVEL)
def test_rolling_upgrade_loses_no_acknowledged_write(commit: str, tmp_path: Path) -> None:
    old = released_program(commit)
    cluster = ClusterProcesses(tmp_path, 3)
    for node in cluster.nodes.values():
        old.is_run_by(node)
    with cluster, Writer(cluster) as writer:
        for name, node in cluster.nodes.items():
            if name != "n1":
                assert level_of(cluster["n1"]) == LEVELS[commit]
            if name != "n1" and LEVELS[commit] == 1:
                with pytest.raises(redis.ResponseError, match="needs every member of the cluster to run a newer"):
                    cluster["n1"].client().pipeline(transaction=True).incr("renewed").execute()
            writer.wait_for(WRITES)
            # A node can be downgraded until the last node has been upgraded.
            for program in (TODAY, old, TODAY) if name == "n1" else (TODAY,):
                node.stop()
                program.is_run_by(node)
                node.start()
                cluster.until_all_applied()
            # This also covers an upgraded leader with old followers.
            cluster.ctl("transfer", name, at=node)
            writer.wait_for(WRITES)
        cluster.until(lambda: {level_of(node) for node in cluster.running()} == {NEWEST_LEVEL}, "the newest level")
        for number, node in enumerate(cluster.running(), 1):
            assert node.client().pipeline(transaction=True).incr("renewed").get("renewed").execute() == [
                number,
                b"%d" % number,
            ]
        acknowledged = writer.stop()
        cluster.until_all_applied()
        assert {node.name: missing(node, acknowledged) for node in cluster.running()} == {"n1": [], "n2": [], "n3": []}
        if LEVELS[commit] < NEWEST_LEVEL:
            check_old_program_is_refused(cluster, old, LEVELS[commit])
        else:
            check_old_program_can_lead_again(cluster, old, acknowledged)


def check_old_program_can_lead_again(cluster: ClusterProcesses, old: Program, keys: list[str]) -> None:
    """An upgrade that has not raised the feature level can be rolled back after its end too."""
    node = cluster["n3"]
    node.stop()
    old.is_run_by(node)
    node.start()
    cluster.until_all_applied()
    cluster.ctl("transfer", node.name, at=node)
    assert missing(node, keys) == []


def check_old_program_is_refused(cluster: ClusterProcesses, old: Program, level: int) -> None:
    """Downgrade one node and check that it cannot start on its data, nor rejoin with an empty disk."""
    node = cluster["n3"]
    node.stop()
    old.is_run_by(node)
    node.launch()
    assert node.wait() == 3
    refusal = f"has format version {FORMAT_VERSION}, this program reads {level + 1}; start the version that wrote it"
    assert refusal in node.log_path.read_text()
    cluster.lose_disk(node)
    node.launch()
    refusal = f"it reads feature level {level}, and the cluster has reached {NEWEST_LEVEL}; start n3 with"
    cluster.until(lambda: refusal in node.log_path.read_text(), "the old program to say why it is refused")


@pytest.mark.slow
@pytest.mark.parametrize("commit", [commit for commit, level in LEVELS.items() if level < NEWEST_LEVEL])
def test_older_release_refuses_to_replay_log_written_after_cluster_was_upgraded(commit, tmp_path):
    node = NodeProcess(tmp_path).start()
    node.kill()
    released_program(commit).is_run_by(node)
    try:
        with pytest.raises(RuntimeError, match=r"the node ended with 1(.|\n)*REDAN\.NEEDS\.NEWER\.VERSION"):
            node.start()
    finally:
        node.kill()


@pytest.mark.nightly
def test_new_acl_rules_options_and_commands_are_rejected_until_all_nodes_are_upgraded(tmp_path):
    users = tmp_path / "users.acl"
    users.write_text("user app on >secret ~* +get +sentinel\n")
    cluster = ClusterProcesses(tmp_path, 3)
    new, old = cluster["n1"], cluster["n3"]
    new.environment["REDAN_ACLFILE"] = str(users)
    released_program("b11048f").is_run_by(old)
    with cluster:
        cluster.until(lambda: new.has_said("users_not_loaded"), "the file is held back")
        with pytest.raises(redis.ResponseError, match="needs every member of the cluster to run a newer"):
            cluster["n2"].client().execute_command("ACL", "SETUSER", "other", "+sentinel")
        assert old.client().acl_users() == ["default"]
        swap = ("SET", "lock", "you", "IFEQ", "me")
        assert new.client().set("lock", "me")
        for node in (old, new):
            for command in (swap, ("DELEX", "lock"), ("EVAL", "return redis.call('DELEX', 'lock')", 0)):
                with pytest.raises(redis.ResponseError):
                    node.client().execute_command(*command)
            assert node.client().get("lock") == b"me"
            assert node.client().info("server")["redis_version"] == "7.2.5"
        old.stop()
        TODAY.is_run_by(old)
        old.start()
        cluster.until(lambda: old.client().acl_users() == ["app", "default"], "the file is loaded")
        assert old.client().execute_command(*swap)
        assert old.client().info("server")["redis_version"] == "7.4.5"
