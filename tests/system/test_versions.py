"""Key versions and ScanStream on real nodes, across a failover, a snapshot and a restore."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from pathlib import Path
from threading import Event

import grpc
import pytest

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from redan_client import Client, Settings
from tests.harness.backups import back_up, endpoint_of, restored
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.system.test_ranges import endpoints_of

pytestmark = pytest.mark.timeout(400)

PATIENT = Settings(timeout=120.0, attempt_timeout=30.0)
WORKERS = 4
ROUNDS = 15
"""Increments of each worker before the kill, and after it."""


def increment(client: Client) -> int:
    """Add 1 to a counter by reading and writing it; return the version that was replaced."""
    # An attempt fails only if another worker has succeeded in the meantime.
    for _ in range(2 * ROUNDS * WORKERS):
        found = client.get_versioned("counter")
        transaction = client.transaction().expect_version("counter", found.version)
        transaction.success.set("counter", int(found.value or 0) + 1)
        if transaction.execute():
            return found.version
    raise AssertionError("the version has changed more often than the key")


def version_at(cluster: ClusterProcesses, node: ClusterNode, key: bytes) -> int:
    """Return the version that a key has in the state of one node."""
    request = kv_pb2.GetRequest(key=key, versioning=kv_pb2.VERSIONING_WITHOUT_CONTENT, read_mode=kv_pb2.READ_MODE_STALE)
    found: list[kv_pb2.GetResponse] = []
    with grpc.insecure_channel(node.grpc_endpoint) as channel:
        stub = kv_pb2_grpc.KVServiceStub(channel)
        cluster.until(lambda: found.append(stub.Get(request, timeout=TIMEOUT_S)) is None, "a version")
    return found[0].version


def test_compare_and_set_by_key_version_loses_or_repeats_no_increment_across_failover(tmp_path: Path) -> None:
    is_killed = Event()
    with ClusterProcesses(tmp_path, 3) as cluster, Client(endpoints_of(cluster), settings=PATIENT) as client:
        client.hash_set("quiet", {"f": "v"})
        quiet = client.version("quiet")

        def work() -> list[int]:
            replaced = [increment(client) for _ in range(2 * ROUNDS - 1)]
            assert is_killed.wait(TIMEOUT_S)
            return [*replaced, increment(client)]

        with ThreadPoolExecutor(WORKERS) as pool:
            working = [pool.submit(work) for _ in range(WORKERS)]
            leader = cluster.leader()
            cluster.until(lambda: int(client.get("counter") or 0) >= ROUNDS, "some increments")
            leader.kill()
            is_killed.set()
            replaced = [each.result() for each in working]
        assert int(client.get("counter") or 0) == len(set(chain(*replaced))) == 2 * ROUNDS * WORKERS
        assert replaced == [sorted(versions) for versions in replaced]
        assert client.version("quiet") == quiet

        # One node starts from its snapshot, and the others from their logs.
        leader.start()
        cluster.until_all_applied()
        cluster.ctl("snapshot", at=leader)
        cluster.kill_all()
        for node in cluster.nodes.values():
            node.launch()
        cluster.wait_until_ready()
        cluster.until_all_applied()
        assert [version_at(cluster, node, b"quiet") for node in cluster.running()] == [quiet] * 3


@pytest.mark.nightly
def test_key_versions_are_not_reused_after_restore_from_backup(tmp_path: Path) -> None:
    with NodeProcess(tmp_path) as old, Client(endpoint_of(old), settings=PATIENT) as client:
        given = [increment(client) for _ in range(2)]
        client.version("counter")  # so the backup has a version of it
        back_up(tmp_path / "target", old)
        given += [increment(client) for _ in range(20)]
    (tmp_path / "new").mkdir()
    with restored(tmp_path / "target", tmp_path / "new") as new, Client(endpoint_of(new), settings=PATIENT) as client:
        assert client.get("counter") == b"2"
        assert increment(client) > max(given)


@pytest.mark.nightly
def test_scan_stream_returns_all_keys_when_its_node_is_killed(tmp_path: Path) -> None:
    # The values are more than the buffers between node and client hold, so the stream is open when its node dies.
    stored = {b"k%d" % number: bytes(16_000) for number in range(2_000)}
    with ClusterProcesses(tmp_path, 3, "--fsync", "os") as cluster:
        with Client(endpoints_of(cluster), settings=PATIENT) as client:
            pipeline = client.pipeline()
            for key, value in stored.items():
                pipeline.set(key, value)
            pipeline.execute()
            keys = client.scan_stream(with_values=True, page_size=10)
            found = [next(keys)]
            cluster.leader().kill()
            found += keys
        assert {entry.key: entry.value for entry in found} == stored
