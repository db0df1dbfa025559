"""The manual's commands for a held upgrade, a forgotten password, deleted data and damage work in the chart's pods."""

from __future__ import annotations

import re

import pytest
import redis

from replication.feature_level import NEWEST_LEVEL
from tests.harness.backups import redan, restored
from tests.harness.manual import commands, shell
from tests.harness.waiting import until
from tests.helm.charts import node_files
from tests.helm.pods import PASSWORD, PodSet
from tests.helm.test_recover import restart_all
from tests.released.releases import LATEST, LEVELS, level_of
from tests.system.test_runbooks import KEYS, damage_entry, fill, keys_of

OPERATIONS = "helm/redan/OPERATIONS.md"

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(600)]


def execute(pod, heading, folder):
    """Run what a section passes to `kubectl exec`; return the output of the last command."""
    lines = [line.partition(" -- ")[2].replace("/data", str(pod.volume)) for line in commands(OPERATIONS, heading)]
    return [shell(line, folder) for line in lines][-1]


def test_helm_runbooks_work_for_postponing_upgrade_resetting_password_and_undoing_flushall(tmp_path):
    hold, finish = (line.split()[-2:] for line in commands(OPERATIONS, "Hold an upgrade"))
    with PodSet(tmp_path, *hold) as pods:
        pods.scale(1)
        pods.wait_until_ready()
        [pod] = pods.pods
        assert level_of(pod) == LEVELS[LATEST]
        (tmp_path / "etc" / "redan.toml").write_text(node_files(*finish)["redan.toml"])
        restart_all(pods)
        assert level_of(pod) == NEWEST_LEVEL

        (tmp_path / "new-password").write_text("new\n")
        execute(pod, "Reset a forgotten password", tmp_path)
        assert redis.Redis(pod.address, username="admin", password="new").acl_whoami() == "admin"

        fill(pod)
        pod.client().flushall()
        log = execute(pod, "Undo a mistake without a backup", tmp_path)
    [index] = re.findall(r"(\d+) term=.*\n.*FLUSHALL", log)
    with restored(pod.volume / "redan", tmp_path, "--if-empty", "--to-index", int(index) - 1) as node:
        # The restored node has no password of its own, so that of the release stays.
        assert set(redis.Redis(port=node.addresses["resp"][1], password=PASSWORD).keys()) == set(KEYS)


def test_helm_pods_rebuild_cluster_from_only_surviving_node_even_if_its_log_is_damaged(tmp_path):
    with PodSet(tmp_path) as pods:
        pods.scale(3)
        pods.wait_until_ready()
        *lost, survivor = pods.pods
        fill(survivor)
        until(lambda: '"last"' in redan("log", survivor.volume), "the last key on disk")
        for pod in pods.pods:
            pod.kill()
        for pod in lost:
            pod.lose_volume()
        damage_entry(survivor.volume, b"first")
        survivor.start()
        until(lambda: "quarantine_begun" in survivor.log_path.read_text(), "the quarantine")
        [point] = re.findall("recovery point (.+)", redan("recover", survivor.volume, "--name", survivor.name, code=3))
        (tmp_path / "etc" / "recover").write_text(node_files("--set", f"recover.from={point}")["recover"])
        restart_all(pods)
        assert keys_of(lost[0]) == set(KEYS)
