"""Of a node's settings and CONFIG SET, the newer wins, for every cluster-wide setting."""

from __future__ import annotations

from pathlib import Path

import pytest
import redis

from kvservice.keyspace.encoding_limits import THRESHOLDS
from kvservice.node.config_names import DECIDED_BY_LEADER
from kvservice.search.defaults import SEARCH_DEFAULTS
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.harness.waiting import until

NAMES = sorted({*DECIDED_BY_LEADER, *THRESHOLDS, *SEARCH_DEFAULTS, "notify-keyspace-events"})
SPECIAL = {
    "maxmemory": ("100000000", "200000000"),
    "maxmemory-policy": ("allkeys-lru", "noeviction"),
    "notify-keyspace-events": ("xE", "lK"),
    "search-default-dialect": ("2", "3"),
    "search-default-scorer": ("BM25STD", "BM25STD"),  # the only one
}
FIRST, SECOND = ({name: SPECIAL.get(name, ("7", "8"))[at] for name in NAMES} for at in (0, 1))


def give(node: NodeProcess, values: dict[str, str]) -> None:
    """Set the variables of the node's next start."""
    node.environment = {f"REDAN_{name.upper().replace('-', '_')}": value for name, value in values.items()}


def restart(node: NodeProcess, values: dict[str, str]) -> None:
    assert node.stop() == 0
    give(node, values)
    node.start()


def config_set(node: NodeProcess, values: dict[str, str]) -> None:
    assert node.client().execute_command("CONFIG", "SET", *(word for pair in values.items() for word in pair))


def settings_of(node: NodeProcess) -> dict[str, str]:
    node.client().delete("x")  # applied after whatever the node has submitted at its start
    return node.client().config_get(*NAMES)


def test_flag_that_is_newer_than_config_set_stops_evictions(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, "--fsync", "os") as node:
        config_set(node, {"maxmemory-policy": "allkeys-lru"})
        for number in range(100):
            node.client().set(f"k{number}", bytes(50_000))
        restart(node, {"maxmemory": "2mb", "maxmemory-policy": "noeviction"})
        with pytest.raises(redis.exceptions.OutOfMemoryError):
            node.client().set("more", "1")
        assert node.client().dbsize() == 100


def test_new_node_takes_every_cluster_wide_setting_from_a_redis_conf(tmp_path: Path) -> None:
    file = tmp_path / "redis.conf"
    file.write_text("".join(f"{name} {value}\n" for name, value in FIRST.items()))
    with NodeProcess(tmp_path, str(file)) as node:
        assert settings_of(node) == FIRST
        events = node.client().pubsub()
        events.subscribe("__keyevent@0__:expired")
        assert events.get_message(timeout=60)["type"] == "subscribe"
        node.client().set("k", "v", px=1)
        assert events.get_message(timeout=60)["data"] == b"k"


@pytest.mark.slow
def test_only_a_setting_that_has_changed_replaces_config_set_on_all_nodes(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, 3, "--fsync", "os")
    for node in cluster.nodes.values():
        give(node, FIRST)
    with cluster:

        def all_have(values: dict[str, str]) -> None:
            cluster.until_settled()
            until(lambda: all(settings_of(node) == values for node in cluster.running()))

        all_have(FIRST)
        follower = cluster.followers()[0]
        restart(follower, SECOND)
        all_have(SECOND)
        follower.wait_for_events("settings_applied")
        config_set(cluster.leader(), FIRST)
        restart(follower, SECOND)
        assert settings_of(follower) == FIRST

        follower.kill()
        cluster.lose_disk(follower)
        give(follower, SECOND | {"maxmemory-samples": "9"})
        follower.start()
        assert settings_of(follower) == FIRST
        joiner = cluster.joining("n4")
        give(joiner, SECOND)
        joiner.start()
        assert settings_of(joiner) == FIRST

        cluster.leader().kill()
        cluster.leader()
        until(lambda: all(node.client().config_get(*NAMES) == FIRST for node in cluster.running()))


@pytest.mark.slow
def test_new_shard_changes_no_setting_and_its_next_start_changes_all_shards(tmp_path: Path, monkeypatch) -> None:
    with ShardProcesses(tmp_path) as shards:
        home = shards[0]["n1"]
        config_set(home, FIRST)
        shards.prepare()
        monkeypatch.setenv("REDAN_NOTIFY_KEYSPACE_EVENTS", "KEA")
        shards.start(1)
        shards.rebalance(2)
        other = shards[1]["n1"]
        assert settings_of(home) == settings_of(other) == FIRST
        restart(other, SECOND)
        other.wait_for_events("settings_applied")
        assert settings_of(home) == settings_of(other) == SECOND
