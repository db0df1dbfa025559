"""A node serves no cluster below OLDEST_SERVING_LEVEL, refuses the peers that keep it there, and says what to do."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest
import redis

from replication.feature_level import (
    ADVICE_FOR_HELD_UPGRADES,
    ADVICE_FOR_OLD_RELEASES,
    NEWEST_LEVEL,
    OLDEST_SERVING_LEVEL,
)
from tests.harness.cluster_processes import LEVEL_VARIABLE, ClusterNode, ClusterProcesses, store
from tests.harness.process import NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.released.programs import TODAY, Program, released_program
from tests.released.releases import HERE, LATEST, LEVELS, TOO_OLD, level_of, unpack

TOO_LOW = OLDEST_SERVING_LEVEL - 1


def relaunch(node: ClusterNode, program: Program, level_max: int = 0) -> None:
    if node.is_running:
        assert node.stop() == 0
    program.is_run_by(node)
    node.environment[LEVEL_VARIABLE] = str(level_max) if level_max else None
    node.launch()


def has_logged(node: NodeProcess, text: str) -> bool:
    return any(text in str(line.get("text")) for line in node.events())


def check_is_loading(node: ClusterNode) -> None:
    node.read_addresses()
    for command in (("GET", "key"), ("SET", "key", "other"), ("PUBLISH", "channel", "news")):
        with pytest.raises(redis.BusyLoadingError):
            redis.Redis(*node.addresses["resp"], retry=None).execute_command(*command)


def held_cluster(folder: Path, count: int) -> ClusterProcesses:
    """Return nodes of the latest release that hold their cluster at a level which today's version does not serve."""
    cluster = ClusterProcesses(folder, count, "--read-mode", "stale")
    for node in cluster.nodes.values():
        released_program(LATEST).is_run_by(node)
        node.environment[LEVEL_VARIABLE] = str(TOO_LOW)
    return cluster


def test_holding_the_level_too_low_is_refused_before_the_directory_is_touched(tmp_path: Path) -> None:
    def files() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in node.data_dir.rglob("*") if path.is_file()}

    unpack(HERE / TOO_OLD / "one-node-killed.tar.gz", tmp_path)
    node = NodeProcess(tmp_path, "--feature-level-max", str(TOO_LOW))
    before = files()
    node.launch()
    assert node.wait() == 2
    assert ADVICE_FOR_HELD_UPGRADES in " ".join(node.log_path.read_text().split())
    assert files() == before != {}


@pytest.mark.nightly
@pytest.mark.timeout(300)
def test_member_that_is_too_old_is_refused_in_both_logs_and_can_follow_once_it_is_upgraded(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, 2, "--read-mode", "stale")
    new, old = cluster.nodes.values()
    for node in (new, old):
        released_program(TOO_OLD).is_run_by(node)
    with cluster:
        store(old.client(), "key", "value")
        relaunch(new, TODAY)
        cluster.until(lambda: all(has_logged(node, ADVICE_FOR_OLD_RELEASES) for node in (new, old)), "the advice")
        cluster.until(lambda: new.has_said("feature_level_awaited"), "the end of the ordinary wait")
        check_is_loading(new)
        relaunch(old, TODAY)
        cluster.until_settled()
        cluster.until_all_applied()
        assert [node.client().get("key") for node in (new, old)] == [b"value"] * 2


@pytest.mark.nightly
@pytest.mark.timeout(300)
def test_rolling_upgrade_from_a_release_that_is_too_old_can_be_taken_back_or_finished(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, 3, "--read-mode", "stale")
    first, second, third = cluster.nodes.values()
    for node in (first, second, third):
        released_program(TOO_OLD).is_run_by(node)
    keys = ["before", "beside one new node", "after the rollback", "beside one new node again", "beside one old node"]
    with cluster:
        store(second.client(), keys[0], "value")
        relaunch(first, TODAY)
        cluster.until(lambda: first.has_said("feature_level_awaited"), "the end of the ordinary wait")
        check_is_loading(first)
        store(second.client(), keys[1], "value")
        relaunch(first, released_program(TOO_OLD))
        first.wait_until_ready()
        store(first.client(), keys[2], "value")
        assert [level_of(node) for node in (first, second, third)] == [LEVELS[TOO_OLD]] * 3

        relaunch(first, TODAY)
        # The first node lacks this write when it forms a majority with the second.
        store(second.client(), keys[3], "value")
        relaunch(second, TODAY)
        for node in (first, second):
            node.wait_until_ready()
        store(first.client(), keys[4], "value")
        assert level_of(first) == OLDEST_SERVING_LEVEL
        cluster.until(lambda: has_logged(third, "runs a version that is too old"), "the refusal")
        relaunch(third, TODAY)
        cluster.until_settled()
        cluster.until_all_applied()
        for node in (first, second, third):
            assert (node.client().mget(keys), level_of(node)) == ([b"value"] * len(keys), NEWEST_LEVEL)


@pytest.mark.nightly
@pytest.mark.timeout(300)
def test_upgraded_node_waits_beside_a_held_member_and_under_a_leader_that_misses_one(tmp_path: Path) -> None:
    with held_cluster(tmp_path, 3) as cluster:
        new, leader, dead = cluster.nodes.values()
        store(leader.client(), "key", "value")
        relaunch(new, TODAY)
        cluster.until(lambda: all(has_logged(node, ADVICE_FOR_HELD_UPGRADES) for node in (new, leader)), "the advice")
        assert new.stop() == 0
        # Only a node that has this write can be elected.
        store(leader.client(), "key", "later")
        dead.kill()
        relaunch(leader, released_program(LATEST))
        relaunch(new, TODAY)
        cluster.until(lambda: has_logged(new, f"The leader {leader.name} waits for all members"), "the reason")
        check_is_loading(new)
        leader.wait_until_ready()
        cluster.ctl("remove", dead.name, at=leader)
        new.wait_until_ready()
        assert (new.client().get("key"), level_of(new)) == (b"later", LEVELS[LATEST])


@pytest.mark.nightly
@pytest.mark.timeout(300)
def test_shard_below_the_serving_level_is_not_used_until_it_is_upgraded(tmp_path: Path) -> None:
    held = released_program(LATEST)
    held = held._replace(level=TOO_LOW, environment={**held.environment, LEVEL_VARIABLE: str(TOO_LOW)})
    keys = [f"key:{number}" for number in range(20)]
    with ShardProcesses(tmp_path, 2, program=held) as cluster, ExitStack() as clients:
        new, old = cluster.nodes()
        for key in keys:
            store(new.client(), key, "value")
        relaunch(new, TODAY)
        cluster[0].until(lambda: all(has_logged(node, ADVICE_FOR_OLD_RELEASES) for node in (new, old)), "the advice")
        new.wait_until_ready()
        for node in (new, old):
            pipeline = clients.enter_context(node.client()).pipeline(transaction=False)
            for key in keys:
                pipeline.get(key)
            own = [reply for reply in pipeline.execute(raise_on_error=False) if reply == b"value"]
            assert 0 < len(own) < len(keys)
        relaunch(old, TODAY)
        old.wait_until_ready()
        cluster[0].until(lambda: all(node.client().get(key) for node in (new, old) for key in keys), "all keys")
        assert [level_of(node) for node in (new, old)] == [NEWEST_LEVEL] * 2
