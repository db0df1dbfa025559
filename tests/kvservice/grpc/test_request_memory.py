"""How many copies of large requests a node keeps while its disk writes."""

import asyncio
import sys
import tracemalloc

import pytest

from kvservice.settings.config import GB, MB
from redan.kv.v1 import kv_pb2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.local_node import serving, unary_bytes
from tests.kvservice.grpc.test_front_server import needs_front

POD = {"process_memory_max": GB, "maxmemory": 512 * MB}


def large_set():
    return kv_pb2.SetRequest(key=b"large", value=bytes(16 * MB)).SerializeToString()


@pytest.mark.parametrize("has_front", [pytest.param(True, marks=needs_front), False])
async def test_bytes_of_request_are_freed_while_it_waits_for_the_disk(has_front):
    request = large_set()
    async with serving(grpc_front=has_front, **POD) as (node, client):
        node.log.is_held = True
        tracemalloc.start()
        try:
            call = asyncio.create_task(unary_bytes(client.channel, "Set", request))
            await until(lambda: node.replica.status.node.bytes_pending > MB)
            sizes = [trace.size for trace in tracemalloc.take_snapshot().traces if trace.size > MB]
        finally:
            tracemalloc.stop()
        node.log.release()
        assert kv_pb2.SetResponse.FromString(await call).applied
    assert sys.getsizeof(bytes(16 * MB)) in sizes
    assert sys.getsizeof(request) not in sizes


async def test_python_grpc_server_starts_second_large_write_only_after_the_first_is_on_disk():
    request = large_set()
    async with serving(grpc_front=False, **POD) as (node, client):
        node.log.is_held = True
        requests, budget = node.api.gate.requests, node.replica.this_node.budget
        calls = asyncio.gather(*(unary_bytes(client.channel, "Set", request) for _ in range(2)))
        await until(lambda: budget.times_limited or requests.size_bytes > len(request))
        assert requests.size_bytes == len(request)
        node.log.release()
        assert [kv_pb2.SetResponse.FromString(raw).applied for raw in await calls] == [True, True]
