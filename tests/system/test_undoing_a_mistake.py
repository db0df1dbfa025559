"""Deleted keys return into a cluster that stays in use: three real nodes, and shards whose slots move."""

from __future__ import annotations

import signal
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from kvservice.migration.target import Target
from tests.harness.backups import back_up, endpoint_of, redan, redan_running, until_said
from tests.harness.cluster_processes import SECRET, ClusterProcesses, Writer, missing
from tests.harness.process import TIMEOUT_S
from tests.harness.shard_processes import ShardProcesses
from tests.harness.waiting import until
from tests.kvservice.migration.servers import Node
from tests.system.test_shard_copies import KEYS, keys_of, store, times_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

CARTS = {f"cart:{number}".encode(): b"%d" % number for number in range(200)}
ITEMS = [b"%0100d" % number for number in range(5000)]


def test_carts_return_to_the_entry_before_the_audited_mistake_under_load_and_a_failover(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = tmp_path / "backup"
    with ClusterProcesses(tmp_path, 3) as cluster, Writer(cluster, pause_s=0.002) as writer:
        leader, (receiver, other) = cluster.leader(), cluster.followers()
        back_up(target, leader)
        with receiver.client() as client:
            client.mset({**CARTS, b"session:revoked": b"1"})
            client.rpush("cart:large", *ITEMS)
            writer.wait_for(20)
            before = len(writer.acknowledged)
            client.flushall()
            # The write that was under way may have come before the FLUSHALL.
            after = len(writer.acknowledged) + 1
            client.set("cart:7", "newer")
        [event] = until(
            lambda: [it for it in receiver.events() if it["event"] == "audit" and it["command"] == "FLUSHALL"],
            "the audit event",
        )
        back_up(target, leader)
        call = Target.call

        def failing_over(client: Target, method: str, request: Any) -> Any:
            if method == "ImportPiece" and not request.first and leader.is_running:
                with other.client() as meanwhile:
                    meanwhile.set("short", "1", px=50)
                    until(lambda: not meanwhile.exists("short"), "a key to expire during the import")
                leader.kill()
            return call(client, method, request)

        monkeypatch.setattr(Target, "call", failing_over)
        endpoints = ",".join(endpoint_of(node) for node in (leader, receiver, other))
        redan(
            "import", target, "--to-index", int(str(event["index"])) - 1, "--match", "cart:*", "--endpoint", endpoints
        )
        assert not leader.is_running
        writer.wait_for(20)
        acknowledged = writer.stop()
        with other.client() as client:
            assert client.mget(CARTS) == [*(CARTS | {b"cart:7": b"newer"}).values()]
            assert client.lrange("cart:large", 0, -1) == ITEMS
            assert not client.exists("session:revoked", *acknowledged[:before])
        assert missing(other, acknowledged[after:]) == []


@pytest.mark.nightly
def test_each_key_returns_to_its_shard_from_any_moment_of_a_move(tmp_path: Path) -> None:
    target, output = tmp_path / "target", tmp_path / "output"
    with ShardProcesses(tmp_path / "old") as cluster:
        [home] = cluster.nodes()
        store(home, KEYS)
        with home.client() as client:
            client.rpush("key:large", *ITEMS)
        command = ("backup", target, "--endpoint", endpoint_of(home), "--follow", "--interval", "100ms")
        with redan_running(output, *command) as following, closing(Node(home)) as node:
            until_said(output, "following the log")
            cluster.prepare()
            cluster.start(1)
            cluster.rebalance(2)
            until_said(output, "shard 1: restorable")
            cluster.shard_ctl("move", "0-7999", "--to", "1")
            following.send_signal(signal.SIGTERM)
            assert following.wait(TIMEOUT_S) == 0, output.read_text()
            assert "use --to-time" in node.redan("import", target, "--to-index", 5).said
            given, taken = times_of(target, 0, "REDAN.SHARD.GIVE")[-2], times_of(target, 1, "REDAN.SHARD.PART")[-2]
            directories = [each.data_dir for each in cluster.nodes()]
            for sources, moment in (([target], given), ([target], taken), (directories, given)):
                node("FLUSHALL")
                node("SET key:1 newer")
                listed = node.redan("import", *sources, "--to-time", moment, "--dry-run").listed
                assert len(listed.splitlines()) == len(KEYS)
                code, _listed, said = node.redan("import", *sources, "--to-time", moment)
                assert (code, "kept because they exist: 1," in said) == (0, True), said
                assert sorted(key for each in cluster.nodes() for key in keys_of(each)) == sorted([*KEYS, b"key:large"])
            code, _listed, said = node.redan("import", directories[1], "--dry-run")
            assert (code, "the source has only" in said) == (4, True), said


@pytest.mark.nightly
def test_user_with_the_documented_permissions_restores_into_shards(tmp_path: Path) -> None:
    target, password = tmp_path / "target", tmp_path / "password"
    password.write_text("secret")
    with ShardProcesses(tmp_path / "old", 2, 1, SECRET) as cluster, closing(Node(cluster.nodes()[1])) as node:
        store(cluster.nodes()[0], KEYS)
        back_up(target, cluster.nodes()[0])
        node("FLUSHALL")
        node("ACL SETUSER u on >secret ~* +restore +dbsize +select +info")
        ended = node.redan("import", target, "--user", "u", "--password-file", password)
        assert (ended.code, node("DBSIZE")) == (0, len(KEYS)), ended.said
