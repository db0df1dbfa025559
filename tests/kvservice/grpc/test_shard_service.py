"""Planning a move does not keep a node from serving."""

from __future__ import annotations

import asyncio

from kvservice.commands.internal import slot_sizes
from kvservice.commands.internal.shard_plans import PREPARE
from kvservice.grpc.shards import ShardService
from kvservice.keyspace.slots import SLOTS
from tests.kvservice.grpc.local_node import CLUSTER_ID, serving


def test_measuring_slot_sizes_yields_to_event_loop_between_reads(monkeypatch):
    """A single node answers each read at once. Measuring a million keys in one turn held all clients for 0.7 s."""

    async def scenario():
        async with serving() as (node, client):
            await client.execute(b"SET", b"key", b"value")
            service = ShardService(node.replica.status, node.replica.client, node.api._backend)
            await service._ask(0, [PREPARE, CLUSTER_ID.encode()])
            events = []
            ask = node.replica.client.ask

            def noting(db, commands, answered):
                events.append("read")
                asyncio.get_running_loop().call_soon(events.append, "turn")
                ask(db, commands, answered)

            monkeypatch.setattr(node.replica.client, "ask", noting)
            sizes = await service._sizes(bytes(SLOTS))
            assert [size.keys for size in sizes.values()] == [1]
            assert events == ["read", "turn"] * (SLOTS // slot_sizes.SLOTS_MAX)

    asyncio.run(scenario())
