"""An ordered Pipeline stream of a generated stub applies a prefix of its commands while the majority comes and goes."""

from __future__ import annotations

import asyncio
from pathlib import Path

import grpc
import pytest

from redan.kv.v1 import kv_pb2
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterProcesses
from tests.kvservice.grpc.local_node import Client


def batch(*lines: str) -> kv_pb2.PipelineRequest:
    return kv_pb2.PipelineRequest(commands=[kv_pb2.Command(args=line.encode().split()) for line in lines], ordered=True)


@pytest.mark.parametrize("is_leader", [True, False])
async def test_ordered_pipeline_does_not_go_on_when_the_majority_returns(tmp_path: Path, is_leader: bool) -> None:
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT) as cluster:
        alone = cluster.leader() if is_leader else cluster.followers()[0]
        others = [node for node in cluster.nodes.values() if node is not alone]
        async with grpc.aio.insecure_channel(alone.grpc_endpoint) as channel:
            client = Client(channel)
            for node in others:
                node.pause()
            try:
                await asyncio.to_thread(cluster.until, lambda: not alone.status().leader, "the leader to be lost")
                stream = client.kv.Pipeline()
                await stream.write(batch("SET state new"))
                await stream.write(batch(*[f"RPUSH steps {number}" for number in range(600)]))
                assert (await stream.read()).values[0].error.reason == "NO_LEADER"
            finally:
                for node in others:
                    node.resume()
            await asyncio.to_thread(cluster.until, lambda: alone.client().delete("k") == 0, "a write")
            await stream.write(batch("SET state done"))
            later = [*(await stream.read()).values, *(await stream.read()).values]
            stream.cancel()
            assert {value.error.reason for value in later} == {"EARLIER_COMMAND_FAILED"}
            assert not (await client.kv.Scan(kv_pb2.ScanRequest())).entries
