"""CONFIG SET changes every node, whichever of them receives it."""

from __future__ import annotations

from collections.abc import Iterable

import pytest
import redis

from kvservice.node.commands.config import TLS_FILES
from kvservice.node.config_names import DECIDED_BY_LEADER
from kvservice.node.setting_overrides import APPLIED_BY_EACH_NODE, NEVER_STORED, PERCENTILES
from kvservice.settings.redis_names import REDIS_SETTINGS
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses
from tests.harness.process import NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.harness.waiting import until
from tests.released.test_upgrade_under_load import check_digests
from tests.system.test_changed_settings import config_set, restart
from tests.system.test_pubsub import WITHOUT_SYNCS

NORMAL = "normal 268435456 0 0 slave 268435456 0 0"
SPECIAL = {
    "client-output-buffer-limit": f"{NORMAL} pubsub 50000000 9000000 70",
    "client-query-buffer-limit": "900000000",
    "flow-control": "no",
    "latency-tracking": "no",
    PERCENTILES: "25 75.5",
    "loglevel": "warning",
    "protected-mode": "no",
    "proto-max-bulk-len": "20000000",
}
CHANGED = {name: SPECIAL.get(name, "777") for name in sorted(APPLIED_BY_EACH_NODE | NEVER_STORED | {PERCENTILES})}
STORED = {name: value for name, value in CHANGED.items() if name not in NEVER_STORED}


def has(node: NodeProcess, values: dict[str, str]) -> bool:
    return node.client().config_get(*values) == values


def until_all_have(nodes: Iterable[ClusterNode], values: dict[str, str]) -> None:
    for node in nodes:
        until(lambda: has(node, values), f"{node.name} to have {values}")  # noqa: B023


def test_every_setting_that_config_set_changes_has_a_way_to_the_other_nodes():
    mutable = {name for name, row in REDIS_SETTINGS.items() if row.mutable}
    # The password is part of a user, and the paths of files belong to one machine.
    assert mutable - {"requirepass", *TLS_FILES} == DECIDED_BY_LEADER | APPLIED_BY_EACH_NODE | NEVER_STORED


@pytest.mark.slow
def test_config_set_reaches_all_nodes_and_outlasts_snapshots_restarts_and_a_failover(tmp_path):
    with ClusterProcesses(tmp_path, 3, *WITHOUT_SYNCS) as cluster:
        cluster.until_settled()
        leader, (follower, absent) = cluster.leader(), cluster.followers()
        own = follower.client().config_get(*CHANGED)
        assert not own.items() & CHANGED.items()
        absent.kill()
        until(lambda: b"did not answer" not in outcome_of(follower, CHANGED), "the node to be seen as down")
        until_all_have([leader, follower], CHANGED)
        absent.start()
        until_all_have([absent], own | STORED)

        follower.client().save()
        leader.kill()
        follower.kill()
        follower.start()
        cluster.leader()
        until_all_have([follower], own | STORED)
        config_set(follower, dict.fromkeys(STORED.keys() - {PERCENTILES}, ""))
        leader.start()
        until_all_have(cluster.running(), own | {PERCENTILES: CHANGED[PERCENTILES]})
        check_digests(cluster)


def outcome_of(node: ClusterNode, values: dict[str, str]) -> bytes:
    try:
        config_set(node, values)
    except redis.ResponseError as error:
        return str(error).encode()
    return b"OK"


@pytest.mark.slow
def test_timeout_that_is_set_on_one_node_closes_idle_clients_of_another(tmp_path):
    with ClusterProcesses(tmp_path, 3, *WITHOUT_SYNCS) as cluster:
        cluster.until_settled()
        one, other = cluster.followers()
        idle = redis.Connection(port=other.addresses["resp"][1], socket_timeout=60)
        idle.connect()
        config_set(one, {"timeout": "1"})
        with pytest.raises(redis.ConnectionError):
            idle.read_response()


@pytest.mark.slow
def test_changed_flag_replaces_config_set_and_otherwise_stays_with_its_node(tmp_path):
    with ClusterProcesses(tmp_path, 3, *WITHOUT_SYNCS) as cluster:
        cluster.until_settled()
        leader, follower = cluster.leader(), cluster.followers()[0]
        config_set(leader, {"timeout": "500"})
        restart(follower, {"timeout": "600", "maxclients": "700"})
        follower.wait_for_events("settings_applied")
        until_all_have(cluster.running(), {"timeout": "600"})
        assert has(follower, {"maxclients": "700"})
        assert not has(leader, {"maxclients": "700"})

        config_set(leader, {"timeout": "800"})
        restart(follower, {"timeout": "600", "maxclients": "700"})
        follower.client().delete("x")
        assert has(follower, {"timeout": "800"})
        restart(follower, {})
        until_all_have(cluster.running(), {"timeout": "0"})


@pytest.mark.slow
def test_log_level_can_be_changed_without_a_leader(tmp_path):
    with ClusterProcesses(tmp_path, 3, *WITHOUT_SYNCS) as cluster:
        cluster.until_settled()
        leader, (last, other) = cluster.leader(), cluster.followers()
        leader.kill()
        other.kill()
        until(lambda: outcome_of(last, {"loglevel": "warning"}) == b"OK", "the others to be seen as down")
        assert outcome_of(last, {"timeout": "500", "loglevel": "debug"}) != b"OK"
        assert has(last, {"timeout": "0", "loglevel": "warning"})


@pytest.mark.slow
def test_client_scope_node_keeps_config_set_on_one_node_until_it_restarts(tmp_path):
    with ClusterProcesses(tmp_path, 2, *WITHOUT_SYNCS, "--client-scope", "node") as cluster:
        cluster.until_settled()
        one, other = cluster.running()
        own = other.client().config_get(*CHANGED)
        config_set(one, CHANGED)
        other.client().delete("x")
        assert has(one, CHANGED)
        assert has(other, own)
        restart(one, {})
        one.client().delete("x")
        assert has(one, own)


def test_node_keeps_its_size_limit_if_the_clusters_conflicts_with_its_other_settings(tmp_path):
    with NodeProcess(tmp_path, *WITHOUT_SYNCS) as node:
        config_set(node, {"proto-max-bulk-len": "60000000", "timeout": "500"})
        restart(node, {"output-buffer-bytes-max": "40000000"})
        node.client().set("k", "v")
        node.wait_for_events("settings_conflict")
        assert has(node, {"proto-max-bulk-len": "20000000", "timeout": "500"})


@pytest.mark.slow
def test_config_set_and_changes_of_users_reach_all_shards_during_a_pause(tmp_path):
    with ShardProcesses(tmp_path, 2, 1) as shards:
        home, other = shards.nodes()
        home.client().execute_command("CLIENT", "PAUSE", 600_000, "ALL")
        config_set(other, CHANGED)
        assert has(home, CHANGED)
        assert has(other, CHANGED)
        home.client().execute_command("ACL", "SETUSER", "added", "on")
        assert "added" in other.client().acl_users()
