"""A nearly full cluster of the latest release keeps its keys, its index and the order of results in an upgrade."""

from __future__ import annotations

import json
from itertools import product
from pathlib import Path
from random import Random
from time import monotonic

import pytest
import redis

from replication.feature_level import NEWEST_LEVEL
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses
from tests.harness.process import TIMEOUT_S
from tests.harness.waiting import until
from tests.released.programs import TODAY, released_program
from tests.released.releases import LATEST, level_of
from tests.released.test_upgrade_under_load import check_log

KEYS = 2000
FREE_SHARE = 0.01
MEASURING_SECONDS = 2
"""A node refreshes its estimate many times within this time."""
WORDS = ["".join(letters) for letters in product("bdfgklmnprt", "aiou", repeat=3)]
ON_HASHES = "SCHEMA group TAG id TAG number NUMERIC body TEXT"
ON_DOCUMENTS = "ON JSON SCHEMA $.group AS group TAG $.id AS id TAG $.number AS number NUMERIC"
VARIANTS = {
    "documents with long texts": (f"{ON_DOCUMENTS} $.body AS body TEXT", WORDS[:300], 150),
    "hashes with many distinct words": (ON_HASHES, WORDS, 30),
    "hashes with tags and numbers": (ON_HASHES, WORDS, 0),
    "documents with tags and numbers": (ON_DOCUMENTS, WORDS, 0),
}
"""The definition, the vocabulary, and the number of words in a text."""
QUERIES = [["*"], ["@group:{g3}"], ["-@group:{g3} @number:[10 40]"], ["*", "SORTBY", "number", "DESC"]]


def client_of(node: ClusterNode) -> redis.Redis:
    return redis.Redis(*node.addresses["resp"], protocol=2, socket_timeout=TIMEOUT_S, decode_responses=True)


def fill(client: redis.Redis, definition: str, texts: dict[str, list[str]]) -> None:
    pipeline = client.pipeline(transaction=False)
    for number, (key, words) in enumerate(texts.items()):
        fields = {"group": f"g{number % 7}", "id": f"i{number}", "number": number % 100, "body": " ".join(words)}
        if "JSON" in definition:
            pipeline.execute_command("JSON.SET", key, "$", json.dumps(fields))
        else:
            pipeline.hset(key, mapping=fields)
    pipeline.execute_command("FT.CREATE", "items", *definition.split()).execute()


def has_whole_index(node: ClusterNode) -> bool:
    with client_of(node) as client:
        reply = client.execute_command("FT.INFO", "items")
        assert (client.info("stats")["evicted_keys"], client.dbsize()) == (0, KEYS)
    info = dict(zip(reply[::2], reply[1::2], strict=True))
    assert "OOM failure" not in info["Index Errors"]
    return (int(info["indexing"]), int(info["num_docs"])) == (0, KEYS)


def settled_memory(client: redis.Redis) -> int:
    """Return ``used_memory`` once it has stopped growing."""
    first_seen: dict[int, float] = {}

    def has_settled() -> bool:
        first_seen.setdefault(client.info("memory")["used_memory"], monotonic())
        return monotonic() - first_seen[max(first_seen)] > MEASURING_SECONDS

    until(has_settled, "a steady used_memory")
    return max(first_seen)


def found_by(node: ClusterNode, query: list[str]) -> list[str]:
    with client_of(node) as client:
        return client.execute_command("FT.SEARCH", "items", *query, "NOCONTENT", "LIMIT", 0, KEYS, "DIALECT", 2)[1:]


@pytest.mark.nightly
@pytest.mark.parametrize("variant", VARIANTS)
def test_upgrade_of_a_nearly_full_cluster_evicts_no_key_and_keeps_its_index(variant: str, tmp_path: Path) -> None:
    release = released_program(LATEST)
    definition, vocabulary, length = VARIANTS[variant]
    random = Random(0)
    texts = {f"item:{number}": random.choices(vocabulary, k=length) for number in range(KEYS)}
    cluster = ClusterProcesses(tmp_path, 3)
    nodes = list(cluster.nodes.values())
    for node in nodes:
        release.is_run_by(node)
    with cluster:
        cluster.until(lambda: {level_of(node) for node in nodes} == {release.level}, "the level of the release")
        with client_of(cluster.leader()) as client:
            fill(client, definition, texts)
            cluster.until(lambda: all(map(has_whole_index, nodes)), "the index")
            maxmemory = int(settled_memory(client) * (1 + FREE_SHARE))
            # LRU would add its own table to the memory that was just measured.
            client.config_set("maxmemory-policy", "allkeys-random", "maxmemory", maxmemory)
        expected = [found_by(nodes[0], query) for query in QUERIES]
        assert all(expected)
        assert all(map(has_whole_index, nodes))
        for node in nodes:
            assert node.stop() == 0
            TODAY.is_run_by(node)
            node.start()
            cluster.until(lambda: all(map(has_whole_index, nodes)), "the index")
            # Only a leader evicts, and by its own estimate.
            cluster.ctl("transfer", node.name, at=node)
            with client_of(node) as client:
                assert client.set("probe", 1)
                assert client.delete("probe")
                memory = client.info("memory")
                assert memory["used_memory"] <= memory["maxmemory"] == maxmemory
            for each in nodes:
                assert [found_by(each, query) for query in QUERIES] == expected
        cluster.until(lambda: {level_of(node) for node in nodes} == {NEWEST_LEVEL}, "the newest level")
        for node in nodes:
            for word in texts["item:0"][:3]:
                assert sorted(found_by(node, [word, "VERBATIM"])) == sorted(key for key in texts if word in texts[key])
            assert has_whole_index(node)
            check_log(node)
