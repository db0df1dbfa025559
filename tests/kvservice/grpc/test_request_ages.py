"""A retry that gives its age is applied once or refused, however many other writes have come in between."""

import asyncio
from uuid import uuid4

import grpc
import pytest
import pytest_asyncio
from google.protobuf.duration_pb2 import Duration

from kvservice.state_machine.tables import request_ids
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from redan.kv.v1 import kv_pb2
from replication.feature_level import OLDEST_SERVING_LEVEL
from tests.harness.async_waiting import until
from tests.kvservice.grpc.every_call import METHODS, TTL, altered, call
from tests.kvservice.grpc.local_node import WAIT_SECONDS, failure_of, serving

IDS_MAX = 8
AGE = Duration(seconds=1)
EXPIRED = (grpc.StatusCode.FAILED_PRECONDITION, "REQUEST_ID_EXPIRED", "unknown")
INCR = [b"INCR", b"n"]
AS_WRITES = {
    "Execute": {"args": INCR},
    "Txn": {"success": [kv_pb2.Command(args=INCR)]},
    "BeginImport": {"flush": True},
    "SetCombine": {"destination": b"combined"},
}
"""The changes that make a sample request a write."""
WRITES = {
    **{
        name: (name, AS_WRITES.get(name, {}))
        for name, it in METHODS.items()
        if "request_id" in it.input_type.fields_by_name
    },
    "EVAL": ("Execute", {"args": [b"EVAL", b"return redis.call('INCR', 'n')", b"0"]}),
    "BLPOP": ("Execute", {"args": [b"BLPOP", b"jobs", b"0"]}),
}


@pytest_asyncio.fixture
async def node(monkeypatch):
    monkeypatch.setattr(request_ids, "REQUESTS_MAX", IDS_MAX)
    async with serving() as (running, client):
        running.machine.tables.feature_level.raise_to(OLDEST_SERVING_LEVEL)
        yield running, client


async def overflow(client):
    for _ in range(IDS_MAX + 1):
        await client.kv.Set(kv_pb2.SetRequest(key=b"other", request_id=uuid4().hex))


def execute(client, args, request_id="id", seconds=WAIT_SECONDS, **fields):
    return client.kv.Execute(kv_pb2.ExecuteRequest(args=args, request_id=request_id, **fields), timeout=seconds)


async def refusal_of(running_call):
    failure = await failure_of(running_call)
    return failure.code, failure.reason, failure.outcome


def pass_time(running, seconds):
    now_ms = running._monotonic_ms() + seconds * 1000
    running._monotonic_ms = lambda: now_ms
    running.replica.status.node.log_time._monotonic_ms = running._monotonic_ms


@pytest.mark.parametrize("write", WRITES)
async def test_retry_of_any_write_whose_id_is_forgotten_is_refused(node, write):
    _, client = node
    name, fields = WRITES[write]
    if name == "LeaseRevoke":
        fields = {"lease_id": (await client.kv.LeaseGrant(kv_pb2.LeaseGrantRequest(ttl=TTL))).lease_id}
    await client.execute(b"RPUSH", b"jobs", b"a", b"b")
    if name == "ApplyCommands":
        await call(client.channel, "BeginImport", altered("BeginImport", flush=True))
    await call(client.channel, name, altered(name, request_id="id", **fields))
    retry = altered(name, request_id="id", request_age=AGE, **fields)
    await call(client.channel, name, retry)
    if name in ("BeginImport", "ApplyCommands"):
        await call(client.channel, "EndImport", altered("EndImport"))
    await overflow(client)
    assert await refusal_of(call(client.channel, name, retry, WAIT_SECONDS)) == EXPIRED


@pytest.mark.parametrize("args", [INCR, WRITES["EVAL"][1]["args"]])
async def test_first_attempt_that_arrives_long_after_its_retry_does_not_run(node, args):
    _, client = node
    assert (await execute(client, args, request_age=AGE)).value.integer == 1
    assert (await execute(client, args)).value.integer == 1
    await overflow(client)
    assert (await failure_of(execute(client, args))).reason == "REPLY_NOT_KEPT"
    assert (await client.execute(b"GET", b"n")).bulk == b"1"


async def test_late_first_attempt_of_set_on_the_fast_path_does_not_run(node):
    _, client = node
    await client.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"old", request_id="id", request_age=AGE))
    await client.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"new"))
    await overflow(client)
    await failure_of(client.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"old", request_id="id")))
    assert (await client.execute(b"GET", b"k")).bulk == b"new"


async def test_retry_runs_if_all_forgotten_ids_are_older_than_its_age_and_its_timeout(node):
    running, client = node
    await overflow(client)
    pass_time(running, 100)
    for age_s, timeout_s in ((100, None), (96, None), (1, 200)):
        assert (
            await refusal_of(execute(client, INCR, seconds=timeout_s, request_age=Duration(seconds=age_s))) == EXPIRED
        )
    assert (await execute(client, INCR, seconds=60, request_age=AGE)).value.integer == 1


async def test_blocked_retry_is_served_although_ids_are_forgotten_while_it_waits(node):
    running, client = node
    pop = [b"BLPOP", b"jobs", b"0"]
    retry = asyncio.ensure_future(execute(client, pop, request_age=AGE))
    await until(lambda: running.machine.tables.of(BlockedClientTable).digest)
    await overflow(client)
    await client.execute(b"RPUSH", b"jobs", b"a", b"b")
    assert [each.bulk for each in (await retry).value.array.values] == [b"jobs", b"a"]
    await overflow(client)
    await failure_of(execute(client, pop))
    assert (await client.execute(b"LLEN", b"jobs")).integer == 1


async def test_long_replies_of_other_clients_do_not_displace_an_id(monkeypatch):
    monkeypatch.setattr(request_ids, "BYTES_MAX", 50_000)
    async with serving() as (running, client):
        running.machine.tables.feature_level.raise_to(OLDEST_SERVING_LEVEL)
        await execute(client, INCR)
        await client.execute(b"RPUSH", b"jobs", *[bytes(20_000)] * 5)
        for number in range(5):
            await execute(client, [b"LPOP", b"jobs"], f"pop {number}")
        assert (await execute(client, INCR)).value.integer == 1
        assert (await failure_of(execute(client, [b"LPOP", b"jobs"], "pop 0"))).reason == "REPLY_NOT_KEPT"
        assert len((await execute(client, [b"LPOP", b"jobs"], "pop 4")).value.bulk) == 20_000


async def test_negative_age_is_rejected_and_any_other_is_taken(node):
    _, client = node
    assert [*(await failure_of(execute(client, INCR, request_age=Duration(nanos=-1)))).fields] == ["request_age"]
    await overflow(client)
    for age in (Duration(), Duration(seconds=(1 << 63) - 1)):
        assert await refusal_of(execute(client, INCR, request_age=age)) == EXPIRED
