"""Indexes on real nodes: through crashes, snapshots and backups, over every API, and in readiness."""

from __future__ import annotations

import os
from base64 import b64encode

import grpc
import httpx
import pytest
import redis

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.backups import back_up, endpoint_of, restored
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import TIMEOUT_S, NodeProcess, readyz
from tests.harness.waiting import until

SCHEMA = "ON JSON PREFIX 1 doc: SCHEMA $.n AS n NUMERIC"
WIDE = 12_000
"""A query with so many results takes many slices."""


def call(node: NodeProcess, line: str, protocol: int = 2, **login: str):
    """Return the reply to a command as it was sent. A comma stands for a space within an argument."""
    with redis.Redis(*node.addresses["resp"], protocol=protocol, socket_timeout=TIMEOUT_S, **login) as client:
        client.response_callbacks.clear()
        words = [word.replace(",", " ") for word in line.split()]
        return until(lambda: [client.execute_command(*words)], line, ignoring=(redis.BusyLoadingError,))[0]


def total_over_grpc(node: NodeProcess, line: str, login: bytes = b"") -> int:
    metadata = [("authorization", b"Basic " + b64encode(login))] if login else []
    with grpc.insecure_channel(endpoint_of(node)) as channel:
        request = kv_pb2.ExecuteRequest(args=line.encode().split())
        value = kv_pb2_grpc.KVServiceStub(channel).Execute(request, timeout=TIMEOUT_S, metadata=metadata).value
    return {entry.key.status: entry.value.integer for entry in value.map.entries}["total_results"]


def fill(cluster: ClusterProcesses, count: int, text: str = "") -> None:
    cluster.until(lambda: all(call(node, "MODULE LIST") for node in cluster.running()), "the newest feature level")
    with cluster.leader().client() as client:
        for first in range(0, count, 100):
            triples = [(f"doc:{n}", "$", f'{{"n":{n},"text":"{text}"}}') for n in range(first, first + 100)]
            client.execute_command("JSON.MSET", *[word for triple in triples for word in triple])


def crash_all(cluster: ClusterProcesses) -> None:
    cluster.kill_all()
    for node in cluster.nodes.values():
        node.launch()


def test_documents_indexes_and_aliases_survive_crashes_snapshots_a_reload_and_a_restore(tmp_path):
    def change(step: int) -> None:
        for line in (
            f"JSON.SET doc:{step} $.n -1",
            f"FT.CREATE index{step} {SCHEMA}",
            f"FT.ALTER index{step} SCHEMA ADD $.n AS added{step} NUMERIC",
            f"FT.ALIASUPDATE alias index{step}",
        ):
            assert call(cluster.leader(), line) == b"OK"

    def check(step: int, *nodes: NodeProcess) -> None:
        page = [part for n in range(step + 1) for part in (b"doc:%d" % n, [b"$", b'{"n":-1,"text":""}'])]
        for node in nodes or cluster.running():
            node.wait_until_ready()
            assert call(node, f"FT.SEARCH alias @added{step}:[-1,-1]") == [step + 1, *page]
            assert call(node, "FT.SEARCH index0 @n:[0,inf] LIMIT 0 0") == [499 - step]

    def take_snapshots() -> None:
        cluster.until_all_applied()
        for node in cluster.running():
            cluster.ctl("snapshot", at=node)

    with ClusterProcesses(tmp_path, 3, "--fsync", "os", "--enable-debug-command", "yes") as cluster:
        fill(cluster, 500)
        change(0)
        crash_all(cluster)
        check(0)

        take_snapshots()
        change(1)
        crash_all(cluster)
        check(1)

        behind = cluster.followers()[0]
        behind.kill()
        # This exceeds the log that is kept for a node that is down.
        with cluster.leader().client() as client:
            for _ in range(9):
                client.set("large", os.urandom(8 << 20))
            client.delete("large")
        cluster.until_seen_down(behind)
        for step in (2, 3):
            change(step)
            take_snapshots()
        behind.start().wait_for_events("snapshot_received")
        check(3)

        assert [call(node, "DEBUG RELOAD") for node in cluster.running()] == [b"OK"] * 3
        change(4)
        check(4)
        back_up(tmp_path / "backup", cluster.leader())
        assert not any(node.has_said("state_diverged") for node in cluster.running())
    with restored(tmp_path / "backup", tmp_path) as node:
        check(4, node)


@pytest.fixture(scope="module")
def follower(tmp_path_factory):
    with ClusterProcesses(tmp_path_factory.mktemp("indexes"), 3, "--fsync", "os") as cluster:
        fill(cluster, WIDE)
        node = cluster.followers()[0]
        call(node, f"FT.CREATE docs {SCHEMA}")
        assert call(node, "FT.SEARCH docs * LIMIT 0 0") == [WIDE]
        yield node


@pytest.mark.parametrize("count", [3, WIDE - 1])
def test_follower_answers_narrow_and_wide_queries_in_both_protocols(follower, count):
    line, keys = (
        f"FT.SEARCH docs @n:[0,({count}] SORTBY n NOCONTENT LIMIT 0 {WIDE}",
        [b"doc:%d" % n for n in range(count)],
    )
    assert call(follower, line) == [count, *keys]
    reply = call(follower, line, 3)
    assert (reply[b"total_results"], [result[b"id"] for result in reply[b"results"]]) == (count, keys)


@pytest.mark.parametrize("protocol", [2, 3])
def test_follower_sends_search_errors_without_a_prefix(follower, protocol):
    with follower.connect() as connection, connection.makefile("rb") as replies:
        lines = f"HELLO {protocol}", "FT.SEARCH none *", "FT.SEARCH docs (", f"FT.CREATE docs {SCHEMA}", "QUIT", ""
        connection.sendall("\r\n".join(lines).encode())
        missing, invalid, forwarded, _ok = replies.read().splitlines()[-4:]
    assert (missing, forwarded) == (b"-none: no such index", b"-Index already exists")
    assert invalid.startswith(b"-Syntax error")


def test_follower_answers_queries_over_grpc_and_http(follower):
    assert total_over_grpc(follower, "FT.SEARCH docs *") == WIDE
    assert total_over_grpc(follower, "FT.AGGREGATE docs @n:[1,5] FILTER @n>2") == 3
    command = ["FT.SEARCH", "docs", "@n:[7 7]", "RETURN", "1", "n"]
    response = httpx.post(f"http://{endpoint_of(follower, 'admin')}/v1/command", json={"command": command})
    assert dict(response.json()["reply"])["results"] == [
        [["id", "doc:7"], ["extra_attributes", [["n", "7"]]], ["values", []]]
    ]


def test_restricted_user_finds_and_deletes_only_its_own_keys_at_a_follower(follower):
    call(follower, "ACL SETUSER ann on >secret ~own:* +@all")
    call(follower, "FT.ALIASADD alias docs")
    ann = {"username": "ann", "password": "secret"}
    call(follower, "HSET own:1 n 1", **ann)
    call(follower, "FT.CREATE own PREFIX 1 own: SCHEMA n NUMERIC", **ann)
    assert call(follower, "FT.SEARCH own * NOCONTENT", **ann) == [1, b"own:1"]
    assert total_over_grpc(follower, "FT.SEARCH own *", b"ann:secret") == 1
    queries = "FT.SEARCH docs *", "FT.SEARCH alias *", "FT.AGGREGATE alias *", "FT.TAGVALS docs n"
    for line in (*queries, "FT.DROPINDEX docs DD", f"FT.CREATE other {SCHEMA}"):
        with pytest.raises(redis.exceptions.NoPermissionError):
            call(follower, line, **ann)
        with pytest.raises(grpc.RpcError, match="PERMISSION_DENIED"):
            total_over_grpc(follower, line, b"ann:secret")
    call(follower, "FT.DROPINDEX own DD", **ann)
    assert call(follower, "DBSIZE") == WIDE


@pytest.mark.nightly
@pytest.mark.timeout(600)
def test_restarted_node_is_unready_while_it_builds_indexes_but_never_all_nodes(tmp_path):
    def is_building(node: NodeProcess) -> bool:
        return bool(call(node, "FT.INFO docs", 3)[b"indexing"])

    def held_back_until_built() -> list[int]:
        """Return, for each poll during the build, how many nodes were unready because of it."""
        counts = []

        def is_built() -> bool:
            for node in cluster.running():
                node.read_addresses()
            if not all({"admin", "resp"} <= node.addresses.keys() for node in cluster.running()):
                return False
            probes = {node: readyz(node) for node in cluster.running()}
            count = sum("building indexes" in text for _code, text in probes.values())
            if count or any(is_building(node) for node, (code, _text) in probes.items() if code == 200):
                counts.append(count)
                return False
            return all(code == 200 for code, _text in probes.values())

        cluster.until(is_built, "the indexes")
        return counts

    with ClusterProcesses(tmp_path, 3, "--fsync", "os") as cluster:
        fill(cluster, WIDE, " ".join(f"word{n}" for n in range(60)))
        call(cluster.leader(), f"FT.CREATE docs {SCHEMA} $.text AS text TAG SEPARATOR ,")
        assert set(held_back_until_built()) == {0}

        restarted = cluster.followers()[0]
        restarted.kill()
        restarted.launch()
        assert set(held_back_until_built()) == {1}

        crash_all(cluster)
        # A starting node waits for the others' first reports, since one of them may have its indexes.
        cluster.until(lambda: all(node.has_said("node_ready") for node in cluster.running()), "the start")
        counts = held_back_until_built()
        assert 0 in counts, "all nodes serve during the build"
        assert max(counts) < 3
