"""Keyspace notifications of real nodes match Redis's, and each expired key is reported once on every node."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import NodeProcess
from tests.harness.served_clients import ServedClients
from tests.harness.several_clients import SEVERAL, play
from tests.system.test_pubsub import WITHOUT_SYNCS, messages_of

KEYS = 60
LIVES_MS = 3000


def test_keyspace_notification_scenarios_pass_on_single_node(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, "--fsync", "os") as node, ServedClients([node.connect]) as clients:
        play(SEVERAL / "keyspace_events.txt", clients)


@pytest.mark.nightly
def test_keyspace_notification_scenarios_pass_across_three_nodes(tmp_path: Path) -> None:
    with (
        ClusterProcesses(tmp_path, 3, *WITHOUT_SYNCS) as cluster,
        ServedClients([node.connect for node in cluster.nodes.values()]) as clients,
    ):
        play(SEVERAL / "keyspace_events.txt", clients)


@pytest.mark.nightly
def test_keyspace_notifications_stay_enabled_after_restart_and_are_not_replayed(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, "--fsync", "os") as node:
        with node.client() as client:
            client.config_set("notify-keyspace-events", "E$")
            client.set("k", "1")
        node.kill()
        node.start()
        with node.client() as client, client.pubsub() as subscriber:
            assert client.config_get("notify-keyspace-events") == {"notify-keyspace-events": "$E"}
            subscriber.psubscribe("*")
            client.set("k", "2")
            assert messages_of(subscriber, 1) == [b"k"]
            assert subscriber.get_message(timeout=0.2) is None, "a replay tells nobody"


@pytest.mark.nightly
def test_expired_event_is_published_once_on_every_node_despite_failover(tmp_path: Path) -> None:
    """As Spring Session listens: to the expired keys of all databases."""
    with ClusterProcesses(tmp_path, 3, "--fsync", "os") as cluster:
        leader = cluster.leader()
        living = cluster.followers()
        writer = living[0].client()
        writer.config_set("notify-keyspace-events", "Egx")
        subscribers = [node.client().pubsub() for node in living]
        for subscriber in subscribers:
            subscriber.psubscribe("__keyevent@*__:expired")
            assert subscriber.get_message(timeout=30)["type"] == "psubscribe"
        for number in range(KEYS):
            writer.set(f"session:{number}", "x", px=LIVES_MS * number // KEYS + 1)
        leader.kill()
        heard = [messages_of(subscriber, KEYS) for subscriber in subscribers]
        assert Counter(heard[0]) == {b"session:%d" % number: 1 for number in range(KEYS)}
        assert heard[0] == heard[1], "all hear them in one order"
        assert [subscriber.get_message(timeout=0.5) for subscriber in subscribers] == [None, None]
        assert living[1].client().config_get("notify-keyspace-events") == {"notify-keyspace-events": "gxE"}
        for each in (*subscribers, writer):
            each.close()
