"""The `read_mode` field of gRPC requests: which reads need a leader, and which values are rejected."""

from __future__ import annotations

import pytest
from google.protobuf.message import Message

from redan.kv.v1 import kv_pb2
from tests.kvservice.grpc.every_call import METHODS, RIGHT, TTL, altered, call
from tests.kvservice.grpc.local_node import Client, LocalNode, failure_of, serving
from tests.kvservice.grpc.test_pipeline import batch, converse, shown

LINEARIZABLE = kv_pb2.READ_MODE_LINEARIZABLE
STALE = kv_pb2.READ_MODE_STALE
READS = [name for name in RIGHT if "read_mode" in METHODS[name].input_type.fields_by_name]


def lose_leader(node: LocalNode) -> None:
    node.replica.status.node.reads_at_once = False
    node.replica.runner.on_leadership(None, False, node.replica.status.node.term + 1)


async def reads_of(client: Client, read_mode: int) -> dict[str, Message]:
    """Return an otherwise valid request with the given read mode for every read RPC."""
    lease = await client.kv.LeaseGrant(kv_pb2.LeaseGrantRequest(ttl=TTL))
    requests = {name: altered(name, read_mode=read_mode) for name in READS}
    requests["LeaseGet"] = altered("LeaseGet", lease_id=lease.lease_id, read_mode=read_mode)
    return requests


async def get(client: Client, read_mode: kv_pb2.ReadMode) -> bytes:
    return (await client.kv.Get(kv_pb2.GetRequest(key=b"text", read_mode=read_mode))).value


async def test_only_stale_grpc_reads_succeed_without_a_leader() -> None:
    async with serving(leader_wait_ms=100) as (node, client):
        await client.kv.Set(kv_pb2.SetRequest(key=b"text", value=b"old"))
        stale, usual = await reads_of(client, STALE), await reads_of(client, kv_pb2.READ_MODE_UNSPECIFIED)
        lose_leader(node)
        for name, request in stale.items():
            await call(client.channel, name, request)
        assert await get(client, STALE) == b"old"
        for name, request in usual.items():
            if name != "Pipeline":  # Pipeline reports errors per command, so the call itself succeeds.
                failure = await failure_of(call(client.channel, name, request))
                assert (name, failure.reason, failure.outcome) == (name, "NO_LEADER", "not_applied")


async def test_linearizable_grpc_read_needs_leader_even_if_node_defaults_to_stale() -> None:
    async with serving(leader_wait_ms=100, read_mode="stale") as (node, client):
        await client.kv.Set(kv_pb2.SetRequest(key=b"text", value=b"old"))
        requests = await reads_of(client, LINEARIZABLE)
        lose_leader(node)
        assert await get(client, kv_pb2.READ_MODE_UNSPECIFIED) == b"old"
        for name, request in requests.items():
            if name != "Pipeline":
                failure = await failure_of(call(client.channel, name, request))
                assert (name, failure.reason) == (name, "NO_LEADER")


@pytest.mark.parametrize("read_mode", [-1, 3])
async def test_grpc_reads_reject_unknown_read_mode(read_mode: int) -> None:
    async with serving() as (_node, client):
        for name, request in (await reads_of(client, read_mode)).items():
            failure = await failure_of(call(client.channel, name, request))
            assert (name, failure.reason, list(failure.fields)) == (name, "INVALID_FIELD", ["read_mode"])


async def test_grpc_pipeline_applies_read_mode_per_batch() -> None:
    async with serving(leader_wait_ms=100) as (node, client):
        await client.kv.Set(kv_pb2.SetRequest(key=b"text", value=b"old"))
        lose_leader(node)
        requests = [
            batch(0, "GET text"),
            batch(1, "GET text", "GET text"),
            batch(2, "GET text", "SET text new"),
            batch(3, *["GET text"] * 100),
        ]
        for number in (1, 2, 3):
            requests[number].read_mode = STALE
        none = "The cluster has no leader"
        answers = [shown(response) for response in await converse(client, *requests)]
        assert answers == [[none], [b"old", b"old"], [none, none], [b"old"] * 100]


async def test_stale_read_in_grpc_pipeline_sees_earlier_writes_of_same_stream() -> None:
    async with serving() as (_node, client):
        write, read = batch(0, "SET k 1"), batch(1, "GET k")
        read.read_mode = STALE
        answers = [shown(response) for response in await converse(client, *[write, read] * 20)]
        assert answers == [["OK"], [b"1"]] * 20


async def test_stale_read_evaluates_expiry_at_time_of_last_applied_entry() -> None:
    async with serving() as (node, client):
        await client.execute(b"SET", b"text", b"old", b"PX", b"1")
        node.start_clock()
        index = node.machine.index
        while node.machine.index == index:
            assert await get(client, STALE) == b"old"
            assert node.machine.index == index
            await get(client, LINEARIZABLE)
        assert await get(client, STALE) == b""
