"""A full cache of the latest release is upgraded node by node, while keys are evicted and expire."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

import pytest

from replication.feature_level import NEWEST_LEVEL
from tests.harness.cluster_processes import REDIS_ERRORS, ClusterNode, ClusterProcesses, Writer, missing
from tests.harness.process import POLL_S, TIMEOUT_S
from tests.released.programs import TODAY, released_program
from tests.released.releases import LATEST, level_of
from tests.released.test_held_upgrade import restart
from tests.released.test_upgrade_under_load import check_digests, check_log

MAXMEMORY = 8 << 20
BATCH_KEYS = 400
SHORT_LIVED_SHARE = 8
TAGS = 200


@contextmanager
def cache_load(cluster: ClusterProcesses) -> Iterator[None]:
    """Write keys with expiry times through each node in turn; some of them expire at once."""
    stopping, nodes = threading.Event(), list(cluster.nodes.values())

    def write() -> None:
        for batch in count():
            if stopping.wait(POLL_S):
                return
            # A node that is being replaced has no address.
            with suppress(*REDIS_ERRORS, KeyError), nodes[batch % len(nodes)].client() as client:
                pipeline = client.pipeline(transaction=False)
                for number in range(batch * BATCH_KEYS, (batch + 1) * BATCH_KEYS):
                    life_ms = 3_600_000 if number % SHORT_LIVED_SHARE else 50
                    pipeline.set(f"{{{number % TAGS}}}:{number:08}", "v" * 64, px=life_ms)
                pipeline.execute()

    thread = threading.Thread(target=write, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join(TIMEOUT_S)


def keys_when_full(cluster: ClusterProcesses, leader: ClusterNode) -> int:
    """Let a node lead until it has evicted and expired keys; return how many keys then fit."""
    cluster.ctl("transfer", leader.name, at=leader)
    with leader.client() as client:
        before = client.info("stats")

        def has_removed_keys() -> bool:
            stats = client.info("stats")
            return all(stats[name] > before[name] + BATCH_KEYS for name in ("evicted_keys", "expired_keys"))

        def is_within_limit() -> bool:
            return client.info("memory")["used_memory"] < 1.02 * MAXMEMORY

        cluster.until(has_removed_keys, "evictions and expiry", client.dbsize)
        cluster.until(is_within_limit, "memory to be within the limit")
        keys: int = client.dbsize()
    check_digests(cluster)
    return keys


@pytest.mark.nightly
@pytest.mark.timeout(600)
def test_upgraded_cache_keeps_as_many_keys_as_the_release(tmp_path: Path) -> None:
    old = released_program(LATEST)
    options = "--maxmemory", str(MAXMEMORY), "--maxmemory-policy", "volatile-lru", "--enable-debug-command", "yes"
    cluster = ClusterProcesses(tmp_path, 3, *options)
    nodes = list(cluster.nodes.values())
    for node in nodes:
        old.is_run_by(node)
    with cluster:
        with Writer(cluster, pause_s=0.05) as writer, cache_load(cluster):
            released_keys = keys_when_full(cluster, nodes[0])
            for node in nodes:
                restart(node, TODAY, is_held=True)
                cluster.until_all_applied()
                assert 0.95 < keys_when_full(cluster, node) / released_keys < 1.4
                if node is not nodes[-1]:
                    keys_when_full(cluster, nodes[-1])  # The release leads the upgraded nodes.
            assert {level_of(node) for node in nodes} == {old.level}
            for node in nodes:
                restart(node, TODAY)
                cluster.until_all_applied()
            cluster.until(lambda: {level_of(node) for node in nodes} == {NEWEST_LEVEL}, "the newest level")
            assert 0.95 < keys_when_full(cluster, nodes[0]) / released_keys < 1.4
            lasting = writer.stop()
        assert [missing(node, lasting) for node in nodes] == [[], [], []]
        check_digests(cluster)
        for node in nodes:
            check_log(node)
