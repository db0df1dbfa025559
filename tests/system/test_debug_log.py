"""What `log_level = debug` shows, and what it never shows."""

from contextlib import suppress

import redis

from kvservice.node.commands.registry import TABLE
from kvservice.observability.shown_commands import logged_command
from redan_client import Client
from tests.harness.process import NodeProcess
from tests.harness.tls_nodes import address_of


def test_debug_log_shows_connections_commands_expiry_and_evictions_but_no_values(tmp_path):
    with NodeProcess(tmp_path, "--log-level", "debug", "--maxmemory-policy", "allkeys-lru") as node:
        client = node.client()
        for line in ("SET brief hunter2 PX 1", "hunter2", "AUTH hunter2", "ACL SETUSER u >hunter2", "GET a hunter2"):
            with suppress(redis.RedisError):
                client.execute_command(*line.split())
        client.eval("redis.call('HSET', KEYS[1], 'hunter2', 'hunter2')", 1, "hash")
        with Client(address_of(node, "grpc")) as over_grpc:
            over_grpc.set("called", "hunter2")
        assert node.wait_for_events("keys_expired")[0]["keys"] == 1
        client.config_set("maxmemory", 1)
        assert {"hash", "called"} & set(node.wait_for_events("keys_evicted")[0]["chosen"].split())
        node.connect().close()
        gone = node.wait_for_events("client_disconnected")[0]
        assert gone["address"] in [event["address"] for event in node.wait_for_events("client_connected")]
        client.config_set("loglevel", "notice")
        client.get("unseen")
        assert node.stop() == 0
        seen = {(event["command"], event["keys"]) for event in node.events() if event["event"] == "command_received"}
        assert seen >= {("set", "brief"), ("(unknown)", ""), ("acl|setuser", ""), ("hset", "hash"), ("set", "called")}
        assert "hunter2" not in str(node.events())
        assert "unseen" not in str(node.events())


def test_debug_log_describes_every_command_with_any_arguments():
    for spec in (*TABLE.with_subcommands(), *TABLE.internal_specs):
        for word in (b"", b"x", b"-1", b"2", b"99", b"STREAMS", b"STORE"):
            for count in range(8):
                args = [*spec.name.upper().encode().split(b"|"), *[word] * count]
                assert logged_command(TABLE, args)["command"].split("|")[0] == spec.name.split("|")[0]
