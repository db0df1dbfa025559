"""gRPC Watch on three real nodes whose leader is killed: no change is missed, and none is delivered twice."""

from __future__ import annotations

import asyncio
from itertools import pairwise
from pathlib import Path

import grpc

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import ClusterProcesses, Writer

PAUSE_S = 0.05
ACKNOWLEDGED_MIN = 300
LAST = b"w:last"


class Follower:
    """Watches all keys of the writer, and resumes at the next node when its node fails."""

    def __init__(self, endpoints: list[str]) -> None:
        self.endpoints = endpoints
        self.changes: list[kv_pb2.KeyChange] = []
        self.breaks = 0

    async def run(self) -> None:
        """Watch until the last key comes."""
        request = kv_pb2.WatchRequest(prefix=b"w")
        while not self.changes or self.changes[-1].key != LAST:
            async with grpc.aio.insecure_channel(self.endpoints[0]) as channel:
                try:
                    async for response in kv_pb2_grpc.KVServiceStub(channel).Watch(request):
                        request.start.CopyFrom(response.next)
                        self.changes += response.changes
                        if self.changes and self.changes[-1].key == LAST:
                            return
                except grpc.aio.AioRpcError as error:
                    if error.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED):
                        raise
            self.breaks += 1
            self.endpoints.append(self.endpoints.pop(0))
            await asyncio.sleep(PAUSE_S)


async def test_grpc_watch_misses_and_repeats_no_change_across_failover(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, "--fsync", "os") as cluster:
        endpoints = [node.grpc_endpoint for node in cluster.nodes.values()]
        followers = [Follower([*endpoints[at:], *endpoints[:at]]) for at in range(3)]
        tasks = [asyncio.create_task(follower.run()) for follower in followers]
        writer = Writer(cluster)

        async def until_acknowledged(count: int) -> None:
            async with asyncio.timeout(60):
                while len(writer.acknowledged) < count:
                    await asyncio.sleep(PAUSE_S)

        writer.start()
        await until_acknowledged(ACKNOWLEDGED_MIN)
        leader = await asyncio.to_thread(cluster.leader)
        leader.kill()
        await until_acknowledged(len(writer.acknowledged) + ACKNOWLEDGED_MIN)
        await asyncio.to_thread(writer.stop)
        with cluster.running()[0].client() as client:
            client.set(LAST, "1")
        async with asyncio.timeout(60):
            await asyncio.gather(*tasks)
    assert sum(follower.breaks for follower in followers) >= 1
    # The watchers may have started at slightly different positions.
    begin = max((follower.changes[0].index, follower.changes[0].place) for follower in followers)
    heard = [
        [(change.index, change.place, change.key, change.value) for change in follower.changes]
        for follower in followers
    ]
    for places in heard:
        assert all(left[:2] < right[:2] for left, right in pairwise(places))
    assert len({tuple(place for place in places if place[:2] >= begin) for places in heard}) == 1
    keys = {key.decode() for _, _, key, _ in heard[0]}
    first = min(at for at, key in enumerate(writer.acknowledged) if key in keys)
    assert set(writer.acknowledged[first:]) <= keys
