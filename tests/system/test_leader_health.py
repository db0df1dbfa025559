"""A stock gRPC client that knows all nodes and asks for the health of `leader` follows the leader by itself."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator

import grpc
import pytest

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterProcesses
from tests.harness.process import ROOT, TIMEOUT_S

IN_A_ROW = 50
"""With round_robin, so many answers of one node say that the client has no other."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path_factory.mktemp("nodes"), 3, *DEFAULT_ELECTION_TIMEOUT) as running:
        yield running


def service_config() -> str:
    """Return the one that the page of gRPC shows."""
    page = (ROOT / "docs/reference/grpc.md").read_text(encoding="utf-8")
    [config] = re.findall(r'^\{"loadBalancingConfig".+$', page, re.MULTILINE)
    return str(config)


async def until_answered_by(client: kv_pb2_grpc.KVServiceStub, name: str) -> None:
    """Write until only one node answers; no call may fail on the way."""
    in_a_row = 0
    async with asyncio.timeout(TIMEOUT_S):
        while in_a_row < IN_A_ROW:
            response = await client.Set(kv_pb2.SetRequest(key=b"k"), timeout=TIMEOUT_S, wait_for_ready=True)
            in_a_row = in_a_row + 1 if response.header.node == name else 0


async def test_grpc_client_with_round_robin_and_health_checks_follows_leader(cluster: ClusterProcesses) -> None:
    target = "ipv4:" + ",".join(node.grpc_endpoint for node in cluster.nodes.values())
    leader = cluster.leader()
    async with grpc.aio.insecure_channel(target, options=[("grpc.service_config", service_config())]) as channel:
        client = kv_pb2_grpc.KVServiceStub(channel)
        await until_answered_by(client, leader.name)
        for _ in range(2):
            follower = cluster.followers()[0]
            await asyncio.to_thread(cluster.ctl, "transfer", follower.name)
            await until_answered_by(client, follower.name)
        leader = cluster.leader()
        await asyncio.to_thread(leader.stop)
        await until_answered_by(client, cluster.leader().name)
