"""maxmemory on a real node: the limit holds under pipelined writes, and what was evicted is gone after a crash too."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
import redis

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import NodeProcess

LIMIT = 16 * 1024 * 1024
BATCH = 2_000


def client_of(node: NodeProcess) -> redis.Redis:
    return redis.Redis(port=node.addresses["resp"][1])


def write(client: redis.Redis, first: int, count: int, keep_warm: list[str]) -> None:
    pipeline = client.pipeline(transaction=False)
    for number in range(first, first + count):
        pipeline.set(f"key:{number}", bytes(100))
    for name in keep_warm:
        pipeline.get(name)
    pipeline.execute()


def test_the_limit_holds_hot_keys_stay_and_a_crash_changes_nothing(tmp_path: Path) -> None:
    options = ("--fsync", "os", "--maxmemory", str(LIMIT), "--maxmemory-policy", "allkeys-lru")
    hot = [f"hot:{number}" for number in range(200)]
    with NodeProcess(tmp_path, *options) as node:
        client = client_of(node)
        for name in hot:
            client.set(name, "value")
        used = []
        for batch in range(40):
            write(client, batch * BATCH, BATCH, hot)
            used.append(int(client.info("memory")["used_memory"]))
        # One chunk of writes may be proposed before the next looks at the limit.
        assert max(used) < 1.15 * LIMIT
        assert client.info("stats")["evicted_keys"] > 10_000
        assert client.exists(*hot) == len(hot)
        # A command of the log: evictions under way are applied before it.
        client.config_set("maxmemory-policy", "noeviction")
        client.delete("nothing")
        left = set(client.keys("*"))
        node.kill()
        node.start()
        # What was set counts on, and not the policy that the node is started with.
        assert set(client_of(node).keys("*")) == left


def test_without_a_policy_writes_are_refused_and_reads_and_removals_are_not(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, "--fsync", "os", "--maxmemory", str(LIMIT)) as node:
        client = client_of(node)
        with pytest.raises(redis.ResponseError, match="used memory > 'maxmemory'"):
            write(client, 0, 60 * BATCH, [])
        assert client.get("key:0") == bytes(100)
        assert client.exists("key:1") == 1
        # Removing is allowed, and makes room.
        client.flushall()
        write(client, 0, 10, [])


def test_idle_time_and_frequency_are_told(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, "--fsync", "os", "--maxmemory-policy", "allkeys-lfu") as node:
        client = client_of(node)
        client.set("hot", "1")
        client.set("cold", "1")
        for _ in range(300):
            client.get("hot")
        frequencies = [client.object("freq", name) for name in ("hot", "cold", "cold", "cold", "cold")]
        assert frequencies[0] > frequencies[1]
        # Asking is not using.
        assert len(set(frequencies[1:])) == 1
        client.config_set("maxmemory-policy", "noeviction")
        assert client.object("idletime", "hot") == 0


def test_a_limit_that_was_set_outlives_stops_kills_and_new_flags_until_it_is_taken_back(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, "--maxmemory", "5mb") as node:
        assert client_of(node).config_set("maxmemory", "7mb")
        node.kill()
        node.start()
        assert client_of(node).config_get("maxmemory") == {"maxmemory": str(7 << 20)}
        node.stop()
    with NodeProcess(tmp_path, "--maxmemory", "6mb") as node:
        client = client_of(node)
        assert client.config_get("maxmemory") == {"maxmemory": str(7 << 20)}
        assert client.info("memory")["maxmemory"] == 7 << 20
        assert client.config_set("maxmemory", "")
        assert client.config_get("maxmemory") == {"maxmemory": str(6 << 20)}


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu"])
def test_keys_that_are_hot_only_at_a_follower_survive_eviction(tmp_path, policy):
    with ClusterProcesses(tmp_path, 3, "--maxmemory", "4mb", "--maxmemory-policy", policy) as cluster:
        reader, writer = (node.client() for node in cluster.followers())
        hot = [f"hot:{number}" for number in range(50)]
        reader.mset(dict.fromkeys(hot, "v" * 1000))
        # An LFU counter is logarithmic and random, so only many reads set a key apart for certain.
        for _ in range(500):
            reader.mget(hot)
        for turn in range(40):
            assert all(reader.mget(hot)), turn
            # The LRU clock has steps of 64 ms.
            time.sleep(0.07)
            pipeline = writer.pipeline(transaction=False)
            for number in range(250):
                pipeline.set(f"cold:{turn}:{number}", "v" * 1000)
            pipeline.execute()
        assert cluster.leader().client().info("stats")["evicted_keys"] > 5000
