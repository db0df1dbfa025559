"""Publish and subscribe on real nodes: one order, counts of the whole cluster, subscribers that do not read."""

from __future__ import annotations

import time
from contextlib import ExitStack
from pathlib import Path

import pytest
import redis

from tests.harness.cluster_processes import REDIS_ERRORS, ClusterProcesses
from tests.harness.process import NodeProcess
from tests.harness.served_clients import ServedClients
from tests.harness.several_clients import SEVERAL, play
from tests.harness.waiting import until

WITHOUT_SYNCS = ("--fsync", "os")
MESSAGES = 300


def messages_of(subscriber: redis.client.PubSub, count: int) -> list[bytes]:
    """Return the next messages; those of other kinds do not count."""
    found: list[bytes] = []
    deadline_s = time.monotonic() + 60
    while len(found) < count and time.monotonic() < deadline_s:
        message = subscriber.get_message(timeout=1)
        if message is not None and message["type"] in ("message", "pmessage"):
            found.append(message["data"])
    return found


@pytest.mark.nightly
def test_pubsub_and_client_tracking_scenarios_pass_on_single_node(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, "--fsync", "os") as node, ServedClients([node.connect]) as clients:
        for name in ("pubsub_resp2.txt", "pubsub_resp3.txt", "tracking.txt"):
            play(SEVERAL / name, clients)


def test_pubsub_and_client_tracking_scenarios_pass_across_three_nodes(tmp_path: Path) -> None:
    with (
        ClusterProcesses(tmp_path, 3, *WITHOUT_SYNCS) as cluster,
        ServedClients([node.connect for node in cluster.nodes.values()]) as clients,
    ):
        play(SEVERAL / "pubsub_resp2.txt", clients)
        # REDIRECT needs a client of the same node, and a node that follows may not know who changed a key.
        play(SEVERAL / "tracking.txt", clients, without=("REDIRECT", "NOLOOP"))


def test_subscribers_on_all_nodes_receive_all_messages_in_same_order(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, *WITHOUT_SYNCS) as cluster:
        nodes = list(cluster.nodes.values())
        subscribers = [node.client().pubsub() for node in nodes]
        for subscriber in subscribers:
            subscriber.subscribe("news")
            assert subscriber.get_message(timeout=30)["type"] == "subscribe"
        publishers = [node.client() for node in nodes]
        for number in range(MESSAGES):
            publisher = publishers[number % 3]
            publisher.set("last", number)
            assert publisher.publish("news", number) == 3
        heard = [messages_of(subscriber, MESSAGES) for subscriber in subscribers]
        assert heard == [[b"%d" % number for number in range(MESSAGES)]] * 3


@pytest.mark.parametrize("victim", ["leader", "follower"])
def test_pubsub_continues_after_node_dies_and_stops_counting_its_subscribers(tmp_path: Path, victim: str) -> None:
    with ClusterProcesses(tmp_path, 3, "--fsync", "os") as cluster:
        killed = cluster.leader() if victim == "leader" else cluster.followers()[0]
        living = [node for node in cluster.nodes.values() if node is not killed]
        everybody = {node.name: node.client().pubsub() for node in cluster.nodes.values()}
        for subscriber in everybody.values():
            subscriber.subscribe("news")
            assert subscriber.get_message(timeout=30)["type"] == "subscribe"
        subscribers = [everybody[node.name] for node in living]
        publisher = living[0].client()
        cluster.until(lambda: publisher.publish("news", "before") == 3, "all subscribers to be counted")
        killed.kill()
        sent: list[bytes] = []
        counts: list[int] = []

        def reaches_two() -> bool:
            text = b"%d" % len(sent)
            try:
                counts.append(publisher.publish("news", text))
                sent.append(text)
            except REDIS_ERRORS:
                sent.append(b"unknown")
            return counts[-1:] == [2]

        cluster.until(reaches_two, "the subscriber of the dead node to be no longer counted")
        known = [text for text in sent if text != b"unknown"]
        for subscriber in subscribers:
            heard: list[bytes] = []
            while known[-1] not in heard:
                [text] = messages_of(subscriber, 1)
                heard.append(text)
            # What was unknown may have come as well.
            assert [text for text in heard if text in known] == known


def test_monitor_shows_plain_and_transaction_commands_and_hides_passwords(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, "--fsync", "os") as node, node.client().monitor() as monitor:
        client = node.client()
        client.set("k", "v")
        client.pipeline(transaction=True).incr("n").get("k").execute()
        client.config_set("requirepass", "secret")
        with pytest.raises(redis.AuthenticationError):
            redis.Redis(host="127.0.0.1", port=node.addresses["resp"][1], password="wrong-secret").ping()
        seen: list[str] = []
        while not seen or "AUTH" not in seen[-1]:
            seen.append(monitor.next_command()["command"])
        assert seen[-1].endswith("(redacted)") or "secret" not in seen[-1]
        assert [line for line in seen if not line.startswith(("CLIENT", "HELLO"))][:5] == [
            "SET k v", "MULTI", "INCRBY n 1", "GET k", "EXEC"
        ]  # fmt: skip
        assert not any("secret" in line for line in seen)


def test_slow_subscriber_is_disconnected_while_others_keep_receiving(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, "--fsync", "os") as node:
        client = node.client()
        assert client.config_set("client-output-buffer-limit", "pubsub 4mb 0 0")
        assert client.config_get("client-output-buffer-limit")["client-output-buffer-limit"].endswith(
            "pubsub 4194304 0 0"
        )
        deaf, reader = node.connect(), client.pubsub()
        deaf.sendall(b"SUBSCRIBE news\r\n")
        assert deaf.recv(100).startswith(b"*3\r\n$9\r\nsubscribe")
        reader.subscribe("news")
        assert reader.get_message(timeout=30)["type"] == "subscribe"
        text = b"x" * 100_000
        sent = 0
        while client.publish("news", text) == 2:
            sent += 1
            assert messages_of(reader, 1) == [text]
            assert sent < 1000
        assert client.info("stats")["client_output_buffer_limit_disconnections"] == 1
        deaf.close()


def test_idle_timeout_leaves_subscribers_monitors_and_blocked_clients_connected(tmp_path: Path) -> None:
    def flags() -> list[str]:
        with node.client() as client:
            return sorted({each["flags"] for each in client.client_list()})

    with NodeProcess(tmp_path, "--fsync", "os", "--timeout", "1") as node, ExitStack() as connections:
        for command in (b"SUBSCRIBE news", b"MONITOR", b"BLPOP jobs 0"):
            connections.enter_context(node.connect()).sendall(command + b"\r\n")
        until(lambda: flags() == ["N", "O", "P", "b"], "the clients to wait")
        assert connections.enter_context(node.connect()).recv(1) == b""
        assert flags() == ["N", "O", "P", "b"]
