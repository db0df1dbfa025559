"""One command that holds the event loop for longer than an election timeout deposes no leader, and ends no link."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import redis

from tests.harness.certificates import authority, certificate
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.shard_processes import ShardProcesses

# SORT is held up for the same time on every machine. A call through PyDLL keeps the interpreter lock, as a sort does.
SLOW_SORT = """
import ctypes
from kvservice.commands.generic import sort_weights

def slowly(texts, weights_of=sort_weights.weights_of):
    ctypes.PyDLL(None).sleep(4)
    return weights_of(texts)

sort_weights.weights_of = slowly
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    folder = tmp_path_factory.mktemp("busy")
    (folder / "sitecustomize.py").write_text(SLOW_SORT)
    tls = certificate(folder, "node", authority(folder, "ours"))
    options = (f"--peer-tls-cert={tls.certificate}", f"--peer-tls-key={tls.key}", f"--peer-tls-ca={tls.authority}")
    nodes = ClusterProcesses(folder, 3, "--election-timeout-ms", "1800", *options)
    for node in nodes.nodes.values():
        node.environment["PYTHONPATH"] = f"{folder}:{node.code}"
    with nodes:
        nodes.leader().client().rpush("list", 2, 1)
        yield nodes


@pytest.mark.parametrize(("line", "reply"), [("SORT_RO list", [b"1", b"2"]), ("SORT list STORE sorted", 2)])
def test_command_that_blocks_event_loop_causes_no_leader_change(
    cluster: ClusterProcesses, line: str, reply: object
) -> None:
    leader = cluster.leader()
    term = leader.status().term
    leader.client().slowlog_reset()
    # A follower would run the read itself.
    asked = leader if line.startswith("SORT_RO") else cluster.followers()[0]
    assert asked.client().execute_command(*line.split()) == reply
    assert leader.client().set("after", "it")
    cluster.until_all_applied()
    assert cluster.leader().status().term == term
    assert [entry for entry in leader.client().slowlog_get() if entry["command"] == line.encode()]


def test_command_that_blocks_event_loop_of_another_shard_is_answered(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(SLOW_SORT)
    with ShardProcesses(tmp_path, 2) as shards:
        owner, key = shards[1]["n1"], shards.key_on(1)
        owner.kill()
        owner.environment["PYTHONPATH"] = f"{tmp_path}:{owner.code}"
        owner.start()
        shards[1].until_settled()
        client = shards[0]["n1"].client()

        def is_linked() -> bool:
            with suppress(redis.ResponseError):
                return client.exists(key) == 0
            return False

        shards[0].until(is_linked, "the link to the restarted shard")
        client.rpush(key, 2, 1)
        assert client.sort(key, store=key) == 2
