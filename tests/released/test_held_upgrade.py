"""``feature_level_max`` holds an upgrade that raises the level: it can be rolled back until the operator ends it."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest

from replication.feature_level import NEWEST_LEVEL
from tests.harness.backups import back_up, endpoint_of, redan
from tests.harness.cluster_processes import ClusterProcesses, Writer, missing
from tests.harness.manual import commands, restore_before, section
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.released.programs import TODAY, Program, released_node, released_program
from tests.released.releases import LATEST, LEVELS, level_of

[LEVEL] = map(int, re.findall(r"--feature-level-max (\d+)", section("docs/guides/upgrade.md", "Hold an upgrade")))


def restart(node: NodeProcess, program: Program, *, is_held: bool = False, is_killed: bool = False) -> None:
    if is_killed:
        node.kill()
    else:
        node.stop()
    program.is_run_by(node)
    node.environment["REDAN_FEATURE_LEVEL_MAX"] = str(LEVEL) if is_held else None
    node.start()


def back_up_with(program: Program, target: Path, node: NodeProcess) -> subprocess.CompletedProcess[str]:
    command = [program.python, "-m", "kvservice", "backup", target, "--endpoint", endpoint_of(node)]
    environment = os.environ | dict(program.environment)
    return subprocess.run(command, cwd=program.code, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)


def use_features_of_the_newest_level(node: NodeProcess) -> None:
    redan("ctl", "lease", "grant", "600", "--endpoint", endpoint_of(node))
    redan("ctl", "put", "held", "yes", "--endpoint", endpoint_of(node))


@pytest.mark.nightly
@pytest.mark.timeout(300)
def test_node_can_be_downgraded_while_cluster_version_is_pinned_and_later_only_from_backup(tmp_path):
    old, target = released_program(LATEST), tmp_path / "backups"
    with released_node(LATEST, tmp_path) as node:
        restart(node, TODAY, is_held=True)
        assert level_of(node) == LEVEL == LEVELS[LATEST]
        use_features_of_the_newest_level(node)
        back_up(target, node)
        use_features_of_the_newest_level(node)
        restart(node, old, is_killed=True)
        assert node.client().get("held") == b"yes"
        continued = back_up_with(old, target, node)
        assert continued.returncode == 0, continued.stderr
        node.client().set("before", "yes")
        restart(node, TODAY, is_killed=True)
        assert level_of(node) == NEWEST_LEVEL
        node.client().set("after", "yes")
        back_up(target, node)
        assert "written by a newer version" in back_up_with(old, target, node).stderr
        restore_before(*commands("docs/guides/upgrade.md", "Go back after the level has risen"), tmp_path)
        node.data_dir = tmp_path / "restored"
        restart(node, old)
        assert node.client().mget("held", "before", "after") == [b"yes", b"yes", None]


@pytest.mark.slow
def test_pinning_cluster_version_on_one_node_stops_it_from_rising_but_never_lowers_it(tmp_path):
    cluster = ClusterProcesses(tmp_path, 3)
    holder, leader = cluster["n3"], cluster["n1"]
    holder.environment["REDAN_FEATURE_LEVEL_MAX"] = str(LEVEL)
    with cluster:
        cluster.ctl("transfer", "n1")
        # When the restarted member greets the leader, the leader checks the feature level again.
        restart(holder, TODAY, is_held=True)
        leader.client().set("key", "value")
        assert level_of(leader) == LEVEL
        restart(holder, TODAY)
        cluster.until(lambda: level_of(leader) == NEWEST_LEVEL, "the newest level")
        restart(holder, TODAY, is_held=True)
        assert (holder.client().get("key"), level_of(holder)) == (b"value", NEWEST_LEVEL)


@pytest.mark.nightly
@pytest.mark.timeout(600)
def test_upgrade_with_pinned_cluster_version_can_be_rolled_back_and_redone_under_writes(tmp_path):
    old = released_program(LATEST)
    with ShardProcesses(tmp_path, 1, 3, program=old) as shards, Writer(cluster := shards[0], pause_s=0.02) as writer:
        for program, is_held in ((TODAY, True), (old, False), (TODAY, True), (TODAY, False)):
            for node in cluster.running():
                assert {level_of(each) for each in cluster.running()} == {LEVEL}
                restart(node, program, is_held=is_held, is_killed=node.name == "n2")
                writer.wait_for(10)
                use_features_of_the_newest_level(node)
        cluster.until(lambda: {level_of(node) for node in cluster.running()} == {NEWEST_LEVEL}, "the newest level")
        keys = writer.stop()
        assert [missing(node, keys) for node in cluster.running()] == [[], [], []]
        assert cluster.ctl("diff")["keys"] == []


@pytest.mark.nightly
@pytest.mark.timeout(600)
def test_shards_with_pinned_cluster_version_can_move_slots_and_be_downgraded(tmp_path):
    old, keys = released_program(LATEST), [f"key:{number}" for number in range(50)]
    with ShardProcesses(tmp_path, 2, program=old) as cluster:
        home = cluster.nodes()[0]
        for key in keys:
            home.client().set(key, "value")
        for program, is_held, level in ((TODAY, True, LEVEL), (old, False, LEVEL), (TODAY, False, NEWEST_LEVEL)):
            for node in cluster.nodes():
                restart(node, program, is_held=is_held)
            cluster[0].until(lambda: all(map(home.client().get, keys)), "all keys")
            assert [level_of(node) for node in cluster.nodes()] == [level, level]
            if is_held:
                use_features_of_the_newest_level(home)
                cluster.shard_ctl("move", "0-999", "--to", "1")
