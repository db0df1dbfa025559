"""A cluster of real processes as its clients see it: cluster-mode clients, WAIT, and writes that are retried."""

from __future__ import annotations

import asyncio
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from redis.cluster import LoadBalancingStrategy, RedisCluster

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses, store
from tests.harness.process import TIMEOUT_S
from tests.harness.shard_processes import CLUSTER_PORT


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path, 3, *CLUSTER_PORT) as running:
        yield running


@pytest.fixture(scope="module")
def lasting(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """A cluster shared by many tests, each of which leaves all nodes running."""
    with ClusterProcesses(tmp_path_factory.mktemp("nodes"), 3, *CLUSTER_PORT) as running:
        yield running


def raft_of(node: ClusterNode) -> dict[str, str]:
    """Return INFO raft, as text."""
    client: Any = node.client()
    return {str(name): str(value) for name, value in client.info("raft").items()}


def increment(node: ClusterNode, key: bytes, request_id: str) -> int:
    """Increment a key through gRPC. The request id makes a repeated call take effect only once."""
    with grpc.insecure_channel(node.grpc_endpoint) as channel:
        call: Any = channel.unary_unary(
            "/redan.kv.v1.KVService/Increment",
            request_serializer=kv_pb2.IncrementRequest.SerializeToString,
            response_deserializer=kv_pb2.IncrementResponse.FromString,
        )
        return int(call(kv_pb2.IncrementRequest(key=key, request_id=request_id), timeout=TIMEOUT_S).value)


def test_a_cluster_client_finds_the_leader_and_follows_it_after_a_failover(cluster: ClusterProcesses) -> None:
    host, port = cluster.followers()[0].addresses["cluster"]
    client: Any = RedisCluster(host=host, port=port, load_balancing_strategy=LoadBalancingStrategy.ROUND_ROBIN)
    leader = cluster.leader()
    assert [node.port for node in client.get_primaries()] == [leader.addresses["cluster"][1]]
    assert len(client.get_replicas()) == 2
    for number in range(100):
        assert client.set(f"k{number}", number)
    assert [client.get(f"k{number}") for number in range(100)] == [b"%d" % number for number in range(100)]
    leader.kill()
    cluster.until(lambda: bool(client.set("after", "failover")), "a write after the failover")
    assert client.get("after") == b"failover"
    assert [node.port for node in client.get_primaries()] != [leader.addresses["cluster"][1]]


def test_redis_cli_cluster_mode_writes_through_any_node_and_cluster_check_passes(lasting: ClusterProcesses) -> None:
    for node in lasting.nodes.values():
        host, port = node.addresses["cluster"]
        said = subprocess.run(
            ["redis-cli", "-c", "-h", host, "-p", str(port), "SET", "k", node.name],
            capture_output=True, text=True, timeout=TIMEOUT_S, check=True,
        )  # fmt: skip
        assert said.stdout == "OK\n"
    check = subprocess.run(
        ["redis-cli", "--cluster", "check", f"{host}:{port}"],
        capture_output=True, text=True, timeout=TIMEOUT_S, check=True,
    )  # fmt: skip
    assert "[OK] All 16384 slots covered." in check.stdout
    assert "2 additional replica(s)" in check.stdout


def test_every_node_reports_role_master_and_serves_wait_and_waitaof(lasting: ClusterProcesses) -> None:
    for node in lasting.nodes.values():
        client: Any = node.client()
        store(client, "k", node.name)
        assert client.wait(2, 5000) == 2
        assert client.execute_command("WAITAOF", 1, 2, 5000) == [1, 2]
        role = client.execute_command("ROLE")
        assert (role[0], role[2]) == (b"master", [])


def test_wait_returns_on_timeout_or_when_paused_replica_resumes(lasting: ClusterProcesses) -> None:
    stopped, other = lasting.followers()
    stopped.pause()
    try:
        for node in (lasting.nodes[raft_of(other)["raft_leader"]], other):
            client = node.client()
            store(client, "k", node.name)
            assert client.wait(1, 0) == 1, "a majority is known at once"
            started = time.monotonic()
            assert client.wait(2, 300) == 1
            assert time.monotonic() - started > 0.25
        answers: list[object] = []
        waiting = threading.Thread(target=lambda: answers.append(other.client().wait(2, 0)), daemon=True)
        waiting.start()
    finally:
        stopped.resume()
    waiting.join(TIMEOUT_S)
    assert answers == [2]


def test_wait_command_completes_across_leader_change(lasting: ClusterProcesses) -> None:
    follower, other = lasting.followers()
    leader = lasting.leader()
    follower.client().set("k", "v")
    leader.pause()
    answers: list[object] = []
    waiting = threading.Thread(target=lambda: answers.append(follower.client().wait(2, 0)), daemon=True)
    waiting.start()
    lasting.until(
        lambda: raft_of(other)["raft_leader"] not in ("", leader.name), "another leader while the first is stopped"
    )
    leader.resume()
    waiting.join(TIMEOUT_S)
    assert answers == [2]


def test_write_with_idempotency_key_runs_once_despite_retries_on_other_nodes_and_restarts(
    cluster: ClusterProcesses,
) -> None:
    for node in cluster.nodes.values():
        assert increment(node, b"n", "first") == 1
    leader = cluster.leader()
    leader.kill()
    survivors = cluster.running()
    cluster.until(lambda: increment(survivors[0], b"n", "first") == 1, "the first answer of a new leader")
    assert increment(survivors[1], b"n", "second") == 2
    cluster.kill_all()
    for node in survivors:
        node.launch()
    for node in survivors:
        node.wait_until_ready()
        assert increment(node, b"n", "first") == 1
        assert increment(node, b"n", "second") == 2
    assert survivors[0].client().get("n") == b"2"


def has_on_disk(node: ClusterNode, text: str) -> bool:
    return any(text.encode() in segment.read_bytes() for segment in (node.data_dir / "wal").glob("*.wal"))


def test_retried_write_with_idempotency_key_runs_once_when_leader_died_before_replying(tmp_path: Path) -> None:
    """Two of four nodes have the write, so it is not answered. The next leader needs the vote of one that has it."""
    request_id = "the only increment"
    # The long timeout keeps the leader from stepping down without a majority before the write has reached it.
    with ClusterProcesses(tmp_path, 4, "--election-timeout-ms", "5000") as cluster:
        store(cluster.leader().client(), "n", "0")
        cluster.until_all_applied()
        leader, (holder, *stopped) = cluster.leader(), cluster.followers()
        with grpc.insecure_channel(leader.grpc_endpoint) as channel:
            kv: Any = kv_pb2_grpc.KVServiceStub(channel)
            assert kv.Get(kv_pb2.GetRequest(key=b"n"), timeout=TIMEOUT_S).value == b"0"
            for node in stopped:
                node.pause()
            answer = kv.Increment.future(kv_pb2.IncrementRequest(key=b"n", request_id=request_id), timeout=TIMEOUT_S)
            cluster.until(lambda: has_on_disk(holder, request_id), "a follower to have the write")
            leader.kill()
            with pytest.raises(grpc.RpcError) as failed:
                answer.result()
            assert failed.value.code() == grpc.StatusCode.UNAVAILABLE, "the connection broke"
        for node in stopped:
            node.resume()
        cluster.until(lambda: holder.client().get("n") is not None, "another leader")
        assert holder.client().get("n") == b"1", "the write outlived the leader that had not answered it"
        assert [increment(node, b"n", request_id) for node in (holder, *stopped)] == [1, 1, 1]
        leader.start()
        assert increment(leader, b"n", request_id) == 1
        assert leader.client().get("n") == b"1"


async def test_grpc_pipeline_through_follower_survives_failover_without_duplicate_writes(
    cluster: ClusterProcesses,
) -> None:
    leader, node = cluster.leader(), cluster.followers()[0]
    answers: dict[str, int] = {}
    open_ids = {f"write {number}" for number in range(2000)}
    async with grpc.aio.insecure_channel(node.grpc_endpoint) as channel:
        stream: Any = kv_pb2_grpc.KVServiceStub(channel).Pipeline()
        tries = 0
        while open_ids:
            tries += 1
            assert tries < 100
            batches = [sorted(open_ids)[start : start + 20] for start in range(0, len(open_ids), 20)]
            writing = asyncio.ensure_future(write_all(stream, batches))
            for number, batch in enumerate(batches):
                response = await asyncio.wait_for(stream.read(), TIMEOUT_S)
                assert response.batch_id == number
                for request_id, value in zip(batch, response.values, strict=True):
                    if value.WhichOneof("kind") == "integer":
                        answers[request_id] = value.integer
                        open_ids.discard(request_id)
                    else:
                        assert value.error.outcome in {kv_pb2.OUTCOME_NOT_APPLIED, kv_pb2.OUTCOME_UNKNOWN}
                if tries == 1 and number == 3:
                    leader.kill()
            await writing
        await stream.done_writing()
        assert await stream.read() == grpc.aio.EOF
    assert sorted(answers.values()) == list(range(1, 2001))
    assert node.client().get("n") == b"2000"


async def write_all(stream: Any, batches: list[list[str]]) -> None:
    """Send increments with their ids."""
    for number, batch in enumerate(batches):
        commands = [kv_pb2.Command(args=[b"INCR", b"n"], request_id=request_id) for request_id in batch]
        await stream.write(kv_pb2.PipelineRequest(batch_id=number, commands=commands))


def test_retry_with_idempotency_key_gets_original_reply_after_restart_from_snapshot(cluster: ClusterProcesses) -> None:
    leader = cluster.leader()
    assert increment(leader, b"n", "first") == 1
    for node in cluster.nodes.values():
        node.client().save()
    for node in cluster.nodes.values():
        node.stop()
    for node in cluster.nodes.values():
        node.launch()
    cluster.wait_until_ready()
    for node in cluster.nodes.values():
        assert increment(node, b"n", "first") == 1


def test_all_nodes_report_equal_data_checksums(lasting: ClusterProcesses) -> None:
    client = lasting["n1"].client()

    def all_agree() -> bool:
        client.incr("n")
        told = [raft_of(node) for node in lasting.nodes.values()]
        return all(fields["raft_digest_state"] == "equal" for fields in told)

    lasting.until(all_agree, "every node to agree with the others")
    lasting.until(lambda: [peer.lag_entries for peer in lasting.leader().status().peers] == [0, 0], "no peer to lag")
