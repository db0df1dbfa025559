"""Redis's own tools move data out of and into real nodes: `redis-cli --rdb`, and MIGRATE from a Redis Cluster."""

import os
import socket
import subprocess
from contextlib import closing

import pytest
import redis

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import TIMEOUT_S
from tests.kvservice.migration.servers import LIBRARY, Node, redis_server, until


def fill(server):
    server("SET text", "Riga")
    server("SET expiring x PXAT 9000000000000")
    server("HSET hash a 1 b 2")
    server("RPUSH list a b c")
    server("XADD stream 1-1 f v")


def save_rdb(port, path, *options):
    command = ["redis-cli", "-p", str(port), *options, "--rdb", path]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)


@pytest.mark.slow
def test_rdb_downloaded_from_follower_by_redis_cli_contains_every_acknowledged_write(tmp_path):
    (tmp_path / "redis").mkdir()
    with ClusterProcesses(tmp_path, 3) as cluster, closing(Node(cluster.leader())) as leader:
        port = cluster.followers()[0].addresses["resp"][1]
        leader("FUNCTION LOAD", LIBRARY)
        leader("SELECT 2")
        leader("SET large", os.urandom(5_000_000))
        leader("SELECT 0")
        fill(leader)
        saved = save_rdb(port, tmp_path / "redis" / "dump.rdb")
        assert saved.returncode == 0, saved.stderr
        with redis_server(tmp_path / "redis") as loaded:
            assert loaded.content() == leader.content()
            assert len(loaded("FUNCTION LIST")) == 1
            loaded("SELECT 2")
            assert loaded("STRLEN large") == 5_000_000


def test_redis_cli_rdb_download_requires_full_acl_permissions(node, tmp_path):
    node("ACL SETUSER shop on nopass +@all &* ~shop:*")
    saved = save_rdb(node.port, tmp_path / "dump.rdb", "--user", "shop", "--pass", "x")
    assert (saved.returncode, "+@all ~* &*" in saved.stderr) == (1, True)


def test_client_disconnecting_during_sync_does_not_block_next_rdb_download(node, tmp_path):
    fill(node)
    with socket.create_connection(("127.0.0.1", node.port)) as leaving:
        leaving.sendall(b"REPLCONF rdb-only 1\r\nSYNC\r\n")
        assert leaving.recv(5) == b"+OK\r\n"
    assert save_rdb(node.port, tmp_path / "dump.rdb").returncode == 0
    assert b"Riga" in (tmp_path / "dump.rdb").read_bytes()


def test_redis_replica_of_redan_node_is_rejected_and_keeps_its_data(node, source, tmp_path):
    source("SET own 1")
    source(f"REPLICAOF 127.0.0.1 {node.port}")
    until(lambda: "SYNC is not supported: a Redis replica cannot follow" in (tmp_path / "redis.log").read_text())
    until(lambda: "aborted replication" in (tmp_path / "redis.log").read_text())
    assert source("GET own") == "1"


@pytest.mark.slow
def test_migrate_command_moves_keys_from_redis_cluster_to_redan(node, tmp_path):
    with redis_server(tmp_path, "--cluster-enabled", "yes") as source:
        source("CLUSTER ADDSLOTSRANGE 0 16383")
        until(lambda: "cluster_state:ok" in source("CLUSTER INFO"))
        fill(source)
        source("MSET {a}1 1 {a}2 2")
        keys = {key: source("TYPE", key) for key in source("KEYS *")}
        assert source(f"MIGRATE 127.0.0.1 {node.port}", "", 0, 5000, "KEYS", "{a}1", "{a}2") == "OK"
        for key in source("KEYS *"):
            assert source(f"MIGRATE 127.0.0.1 {node.port}", key, 0, 5000) == "OK"
        assert source("DBSIZE") == 0
        source("SET text other")
        with pytest.raises(redis.ResponseError, match="BUSYKEY"):
            source(f"MIGRATE 127.0.0.1 {node.port} text 0 5000")
    assert {key: node("TYPE", key) for key in node("KEYS *")} == keys
    assert (node("GET text"), node("LRANGE list 0 -1"), node("PTTL expiring") > 0) == ("Riga", ["a", "b", "c"], True)
