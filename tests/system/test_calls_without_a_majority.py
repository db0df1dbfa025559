"""A gRPC call that ends while its node has no majority is not applied when the majority returns."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import grpc
import pytest

from redan.kv.v1 import kv_pb2
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterNode, ClusterProcesses
from tests.kvservice.grpc.local_node import Client, failure_of

PATIENCE = ("--leader-wait-ms", "60000")
"""Without this, the nodes themselves would fail the calls that wait for a leader."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path_factory.mktemp("nodes"), 3, *DEFAULT_ELECTION_TIMEOUT, *PATIENCE) as running:
        yield running


@pytest.mark.parametrize("is_leader", [True, False])
async def test_grpc_writes_expired_or_cancelled_without_quorum_are_not_applied_later(
    cluster: ClusterProcesses, is_leader: bool
) -> None:
    leader = cluster.leader()
    alone = leader if is_leader else cluster.followers()[0]
    others = [node for node in cluster.nodes.values() if node is not alone]
    client = Client(grpc.aio.insecure_channel(alone.grpc_endpoint))
    await client.execute(b"FLUSHALL")
    await client.kv.Set(kv_pb2.SetRequest(key=b"before", value=b"1"))
    await asyncio.to_thread(cluster.until_all_applied)
    for node in others:
        node.pause()
    try:
        await asyncio.to_thread(cluster.until, lambda: _has_no_leader(alone), "the node to know of no leader")
        await _try_in_vain(client)
    finally:
        for node in others:
            node.resume()
    await asyncio.to_thread(cluster.leader)
    await client.kv.Set(kv_pb2.SetRequest(key=b"after", value=b"1"))
    found = await client.kv.Scan(kv_pb2.ScanRequest())
    assert {entry.key for entry in found.entries} == {b"before", b"after"}
    await client.channel.close()


def _has_no_leader(node: ClusterNode) -> bool:
    return not node.status().leader


async def _try_in_vain(client: Client) -> None:
    """Let writes exceed their deadline, cancel a call and a stream, and make a stale read."""
    cancelled = client.kv.Set(kv_pb2.SetRequest(key=b"cancelled"))
    stream = client.kv.Pipeline()
    await stream.write(kv_pb2.PipelineRequest(commands=[kv_pb2.Command(args=[b"SET", b"streamed", b"1"])]))
    for _ in range(5):
        calls = [client.kv.Set(kv_pb2.SetRequest(key=b"late %d" % number), timeout=1) for number in range(20)]
        failures = await asyncio.gather(*map(failure_of, calls))
        assert {failure.code.name for failure in failures} == {"DEADLINE_EXCEEDED"}
        # On a busy machine some calls, or all, expire at the client before the node's answer arrives.
        if told := {(failure.reason, failure.outcome) for failure in failures if failure.info is not None}:
            break
    assert told == {("DEADLINE_PASSED", "not_applied")}
    cancelled.cancel()
    stream.cancel()
    stale = kv_pb2.GetRequest(key=b"before", read_mode=kv_pb2.READ_MODE_STALE)
    assert (await client.kv.Get(stale, timeout=5)).value == b"1"
