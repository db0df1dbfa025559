"""Which starts of a node change the cluster's settings."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvservice.cluster import cluster_meta
from kvservice.cluster.changed_settings import ChangedSettings
from kvservice.cluster.settings_record import SettingsRecord
from kvservice.keyspace.encoding_limits import RANGES
from kvservice.keyspace.events import LETTERS
from kvservice.node.cluster_wide import CLUSTER_WIDE, given_values
from kvservice.node.config_names import REPLICATED_ONLY
from kvservice.protocol.reply import OK
from kvservice.settings.config import SETTINGS
from kvservice.settings.values import EVENT_CLASSES
from kvservice.state_machine.tables.registry import FeatureLevel
from persistence.data_dir import DataDir
from persistence.disk import RealDisk
from replication.core.membership import Configuration
from replication.errors import NotLeading
from replication.feature_level import OLDEST_SERVING_LEVEL
from tests.kvservice.fake_node import FakeNode

OLD = {"maxmemory-policy": "allkeys-lru"}


@pytest.fixture
def directory(tmp_path: Path):
    with DataDir.open(tmp_path, RealDisk(), identity=b"n1", make_salt=lambda: b"saltsalt") as opened:
        yield opened


def record_of(directory: DataDir, node: FakeNode) -> SettingsRecord:
    return SettingsRecord(directory, given_values(node.config))


def starting(directory: DataDir, stored: dict[str, str], *, founds=True, **settings) -> FakeNode:
    """Return a node that has just begun to serve in a cluster with the ``stored`` values."""
    node = FakeNode(**settings)
    node.machine.tables.of(FeatureLevel).raise_to(OLDEST_SERVING_LEVEL)
    changed = ChangedSettings(
        node.replica.config,
        node.replica.this_node,
        node.replica.timers,
        record_of(directory, node),
        lambda write: write(),
    )
    founders = {"n1": directory.salt.hex()} if founds else {}
    directory.write_cluster_meta(
        cluster_meta.encode(cluster_meta.ClusterMeta("c", Configuration(("n1",)), 0, founders))
    )
    node.this_node.cluster_settings.change([word.encode() for pair in stored.items() for word in pair])
    changed.start()
    node.turn()
    return node


def stored_by(node: FakeNode) -> dict[str, str]:
    node.run(node.peer(), "PING")
    return node.this_node.cluster_settings.values


def test_settings_of_a_node_have_the_defaults_and_bounds_of_config_set() -> None:
    for name, default in REPLICATED_ONLY.items():
        assert str(SETTINGS[CLUSTER_WIDE[name]].default) == default
    for name, allowed in RANGES.items():
        assert (SETTINGS[CLUSTER_WIDE[name]].least, SETTINGS[CLUSTER_WIDE[name]].most) == (allowed[0], allowed[-1])
    assert set(EVENT_CLASSES) == LETTERS


def test_founder_stores_only_what_cannot_apply_otherwise(directory: DataDir) -> None:
    node = starting(directory, {}, maxmemory="1gb", notify_keyspace_events="EKA", hash_max_listpack_value=64)
    assert stored_by(node) == {"notify-keyspace-events": "AKE"}


def test_node_that_joins_at_its_second_try_changes_nothing(directory: DataDir) -> None:
    record_of(directory, FakeNode(maxmemory="1gb"))
    node = starting(directory, OLD, founds=False, maxmemory_policy="noeviction", notify_keyspace_events="KEA")
    assert stored_by(node) == OLD
    assert node.config.maxmemory_policy == "allkeys-lru"


def test_node_without_a_record_of_its_last_start_changes_nothing(directory: DataDir) -> None:
    starting(directory, {})
    directory.write_settings("")  # as in a directory from before 0.7.0
    assert stored_by(starting(directory, OLD, maxmemory_policy="noeviction", notify_keyspace_events="KEA")) == OLD
    assert stored_by(starting(directory, OLD, maxmemory_policy="volatile-ttl", notify_keyspace_events="KEA")) == {
        "maxmemory-policy": "volatile-ttl"
    }


def test_removed_setting_removes_the_value_of_the_cluster_and_no_other(directory: DataDir) -> None:
    starting(directory, {}, maxmemory="1gb")
    node = starting(directory, OLD | {"maxmemory": "5"})
    assert stored_by(node) == OLD
    assert node.config.maxmemory is None


def test_changed_setting_applies_before_its_entry_and_is_submitted_until_the_cluster_has_it(directory: DataDir) -> None:
    starting(directory, {})
    record_of(directory, FakeNode(maxmemory_policy="noeviction"))  # a start that fails
    starting(directory, OLD, maxmemory_policy="noeviction")  # one that is killed before the commit
    node = starting(directory, OLD, maxmemory_policy="noeviction")
    assert node.config.maxmemory_policy == "noeviction"
    node.refuse(NotLeading(None))
    for _ in range(2):
        node.turn()
        node.fire_timers()
    assert stored_by(node) == {"maxmemory-policy": "noeviction"}
    assert node.run(node.peer(), "CONFIG SET maxmemory-policy allkeys-lru") == [OK]
    assert node.config.maxmemory_policy == "allkeys-lru"
    assert stored_by(starting(directory, OLD, maxmemory_policy="noeviction")) == OLD


def test_changed_setting_that_may_differ_between_nodes_only_replaces_a_stored_value(directory: DataDir) -> None:
    starting(directory, {}, tcp_keepalive=9)
    stored = {"timeout": "5", "tcp-keepalive": "7"}
    node = starting(directory, stored, timeout=6, maxclients=70, lfu_log_factor=3)
    assert stored_by(node) == {"timeout": "6", "lfu-log-factor": "3"}
    assert (node.config.timeout, node.config.maxclients) == (6, 70)
    assert node.config.tcp_keepalive == SETTINGS["tcp_keepalive"].default
