"""Every unary call of KVService runs in batches on the compiled server, and ends as it does on grpc.aio."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import grpc
import pytest

from kvservice.commands.base.sliced_reads import LONG_FROM
from kvservice.dispatch.execution.command_meter import ONE_BY_ONE_BELOW_US
from kvservice.grpc.call_batches import CallBatch
from kvservice.grpc.front_server import FrontServer
from kvservice.grpc.server import KEY_VALUE
from kvservice.protocol.session import Hold
from redan.kv.v1 import kv_pb2
from replication.http2.libraries import HAS_HTTP2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.every_call import RIGHT, TTL, altered, call
from tests.kvservice.grpc.local_node import Client, Failure, failure_of, serving
from tests.kvservice.grpc.test_users import add, basic
from tests.kvservice.grpc.wrong_requests import (
    CONTRADICTIONS,
    KEY_BYTES_MAX,
    VALUE_BYTES_MAX,
    with_a_wrong_field,
    with_a_wrong_type,
    without_a_field,
)

pytestmark = pytest.mark.skipif(not HAS_HTTP2, reason="without the compiled front every call has its servicer")

UNARY = [method.name for method in KEY_VALUE.methods if not method.server_streaming]
MAY_BE_LONG = {"Scan", "Range"}
"""These may have to run in slices or wait for an index, so each has a batch of its own."""
AUDITED = {"DeleteRange", "LeaseRevoke"}
"""Their events name the client, so they share no session with other clients."""
DATA = ("SET text v", "HSET hash f v", "RPUSH list a b c", "SADD set m", "ZADD zset 1.5 m 2 n", "SET k v EX 100")


class Polls:
    """Joins the calls of several polls into one, and records how they run."""

    def __init__(self, node, monkeypatch):
        [self._server] = node.api._servers
        self.sizes = []
        self.tasks = 0
        run, start = CallBatch.run_commands, FrontServer.start_task

        def run_counted(batch, commands):
            self.sizes.append(len(commands))
            run(batch, commands)

        def start_counted(server, *arguments):
            self.tasks += server is self._server
            return start(server, *arguments)

        monkeypatch.setattr(CallBatch, "run_commands", run_counted)
        monkeypatch.setattr(FrontServer, "start_task", start_counted)

    async def together(self, *calls):
        """Make calls that the node gets in one poll and in this order, and return their tasks."""
        server, held, tasks = self._server, [], []
        take, server.take_fast_path = server.take_fast_path, lambda arrived: held.extend(arrived) or []
        for each in calls:
            tasks.append(asyncio.ensure_future(each()))
            await until(lambda: len(held) == len(tasks))
        server.take_fast_path = take
        self.sizes, self.tasks = [], 0
        server._begin(held)
        server.front.flush()
        return tasks


@asynccontextmanager
async def filled(**settings) -> AsyncIterator:
    async with serving(key_bytes_max=KEY_BYTES_MAX, value_bytes_max=VALUE_BYTES_MAX, **settings) as (node, client):
        for command in DATA:
            await client.execute(*command.encode().split())
        await client.kv.LeaseGrant(kv_pb2.LeaseGrantRequest(ttl=TTL))
        yield node, client


async def outcome_of(client, name, request):
    try:
        response = await call(client.channel, name, request)
    except grpc.aio.AioRpcError as error:
        failure = Failure(error)
        return failure.code, failure.message, str(failure.info), failure.fields, failure.has_retry_delay
    return response


def variants_of(name):
    """Return valid requests of a method with each of the options that most methods have."""
    options = {"request_id": f"id of {name}", "database": 1, "read_mode": kv_pb2.READ_MODE_STALE}
    known = RIGHT[name].DESCRIPTOR.fields_by_name
    return [RIGHT[name], *(altered(name, **{field: value}) for field, value in options.items() if field in known)]


@pytest.mark.slow
async def test_every_unary_call_has_the_same_result_and_metrics_on_both_servers(monkeypatch):
    # The ids of leases follow the clock.
    monkeypatch.setattr("tests.kvservice.grpc.local_node.time_ns", lambda: 1_800_000_000 * 10**9)
    rows = [*with_a_wrong_type(), *without_a_field(), *CONTRADICTIONS]
    rows += [row for name in UNARY for row in with_a_wrong_field(name)]
    requests = [(row.call, row.request) for row in rows if row.call in UNARY]
    # The repetition is a retry, if it has a request id.
    requests += [(name, request) for name in UNARY for request in variants_of(name) * 2]
    async with filled() as (compiled, client), filled(grpc_front=False) as (aio, aio_client):
        lease = (await client.kv.LeaseList(RIGHT["LeaseList"])).lease_ids[0]
        leased = [name for name in UNARY if "lease_id" in RIGHT[name].DESCRIPTOR.fields_by_name]
        leased.sort(key=lambda name: name == "LeaseRevoke")
        await aio_client.kv.LeaseList(RIGHT["LeaseList"])
        for name, request in requests + [(name, altered(name, lease_id=lease)) for name in leased]:
            assert await outcome_of(client, name, request) == await outcome_of(aio_client, name, request), request
        for name, stats in aio.api.gate.methods.items():
            ours = compiled.api.gate.methods[name]
            assert (ours.by_code, sum(ours.buckets), ours.running) == (stats.by_code, sum(stats.buckets), 0), name
        gate = compiled.api.gate
        assert (gate.running, gate.requests.size_bytes, gate.requests.decoded.size_bytes) == (0, 0, 0)
        assert not compiled.replica.this_node.calls


@pytest.mark.slow
async def test_every_unary_call_is_batched_without_a_task(monkeypatch):
    async with filled() as (node, client):
        polls = Polls(node, monkeypatch)
        for name in UNARY:
            for request in variants_of(name):
                if name == "Txn":
                    request = kv_pb2.TxnRequest(success=[{"args": [b"INCR", b"n"]}], request_id=request.request_id)
                calls = [lambda name=name, request=request: outcome_of(client, name, request)] * 2
                await asyncio.gather(*await polls.together(*calls))
                sizes = [1, 1] if name in MAY_BE_LONG | AUDITED else [2]
                assert (polls.sizes, polls.tasks) == (sizes, 0), (name, request)


async def test_calls_of_different_methods_share_a_batch_and_fail_separately(monkeypatch):
    async with filled() as (node, client):
        polls = Polls(node, monkeypatch)
        requests = [("HashGet", RIGHT["HashGet"]), ("Get", altered("Get", key=b"list")), ("Get", RIGHT["Get"])]
        requests += [("Increment", altered("Increment", request_id="id")), ("ListPush", RIGHT["ListPush"])]
        calls = [lambda each=each: outcome_of(client, *each) for each in requests]
        field, wrong, text, number, pushed = await asyncio.gather(*await polls.together(*calls))
        assert polls.sizes == [3, 2]
        assert (field.lookups[0].value, text.value, number.value, pushed.length) == (b"v", b"v", 1, 4)
        assert wrong[0] is grpc.StatusCode.FAILED_PRECONDITION


async def test_long_reply_and_blocked_call_do_not_delay_the_calls_beside_them(monkeypatch):
    async with filled() as (node, client):
        values = [b"%d" % number for number in range(20 * LONG_FROM)]
        await client.execute(b"RPUSH", b"long", *values)
        polls = Polls(node, monkeypatch)
        long, blocked, short = await polls.together(
            lambda: client.kv.ListRange(kv_pb2.ListRangeRequest(key=b"long")),
            lambda: client.kv.ListPop(kv_pb2.ListPopRequest(keys=[b"empty"], wait={"seconds": 600})),
            lambda: client.kv.Get(RIGHT["Get"]),
        )
        assert (polls.sizes, node.api.gate.running) == ([2, 1], 2)
        assert ((await short).value, (await long).values) == (b"v", values)
        await client.execute(b"RPUSH", b"empty", b"job")
        assert (await blocked).values == [b"job"]
        await until(lambda: not node.replica.this_node.calls)
        assert node.replica.this_node.replies.held_bytes == 0


async def test_replies_of_one_batch_do_not_count_against_each_other(monkeypatch):
    async with serving() as (node, client):
        await client.execute(b"RPUSH", b"list", *[bytes(3000)] * 4)
        node.machine.replies.bytes_max = 4000
        monkeypatch.setattr("kvservice.state_machine.reply_budget.FIRST_BYTES", 4000)
        polls = Polls(node, monkeypatch)
        reads = [lambda: client.kv.ListRange(kv_pb2.ListRangeRequest(key=b"list", stop=0))] * 4
        pops = [lambda: client.kv.ListPop(RIGHT["ListPop"])] * 4
        for calls in (reads, pops):
            responses = await asyncio.gather(*await polls.together(*calls))
            assert [response.values for response in responses] == [[bytes(3000)]] * 4


@pytest.mark.parametrize("first", [b"LPOP long 9", b"GETDEL long_text"])
async def test_very_long_reply_of_a_write_does_not_drop_that_of_the_next_call(monkeypatch, first):
    async with filled() as (node, client):
        await client.execute(b"RPUSH", b"long", *[bytes(100)] * 9)
        await client.execute(b"SET", b"long_text", bytes(900))
        node.machine.replies.bytes_max = 300
        polls = Polls(node, monkeypatch)
        calls = [lambda line=line: client.execute(*line.split()) for line in (first, b"GETDEL text")]
        _long, short = await asyncio.gather(*await polls.together(*calls))
        assert (polls.sizes, short.bulk) == ([2], b"v")


@asynccontextmanager
async def two_connections(node, **options) -> AsyncIterator:
    async with node.channel() as first, node.channel() as second:
        clients = Client(first), Client(second)
        for client in clients:
            await client.kv.Get(RIGHT["Get"], **options)
        yield clients


async def test_client_kill_ends_only_the_calls_of_its_address_in_a_batch(monkeypatch):
    async with filled() as (node, admin), two_connections(node) as clients:
        node.log.is_held = True
        polls = Polls(node, monkeypatch)
        spared, killed = await polls.together(*(lambda each=each: each.kv.Set(RIGHT["Set"]) for each in clients))
        [batch] = node.replica.this_node.calls.values()
        address = batch.submissions[1].client.address
        kill = asyncio.ensure_future(admin.execute(b"CLIENT", b"KILL", b"ADDR", address.encode()))
        failure = await failure_of(killed)
        assert (failure.reason, failure.outcome) == ("SESSION_ENDED", "unknown")
        node.log.release()
        assert ((await spared).applied, (await kill).integer) == (True, 1)


async def test_slow_log_and_acl_log_name_the_client_of_each_call_in_a_batch(monkeypatch):
    async with filled() as (node, admin):
        await add(node, b"ann", b"on", b">pw", b"~text", b"~hash", b"+@all")
        async with two_connections(node, metadata=basic("ann")) as (first, second):
            polls = Polls(node, monkeypatch)
            node.replica.runner.meter.set_thresholds(ONE_BY_ONE_BELOW_US, 0)
            node.replica.runner.meter.watched_ns = node.replica.runner.meter._slow_us = 0
            authors = []
            monkeypatch.setattr(type(node.replica.stats.slowlog), "note", lambda *noted: authors.append(noted[-1]))
            allowed, denied, other = await polls.together(
                lambda: first.kv.Get(RIGHT["Get"], metadata=basic("ann")),
                lambda: second.kv.Get(altered("Get", key=b"k"), metadata=basic("ann")),
                lambda: second.kv.HashGetAll(RIGHT["HashGetAll"], metadata=basic("ann")),
            )
            assert polls.sizes == [3]
            assert ((await allowed).value, len((await other).entries)) == (b"v", 1)
            assert (await failure_of(denied)).code is grpc.StatusCode.PERMISSION_DENIED
            of_first, of_second = (author.address for author in authors)
            assert of_first != of_second
            assert f"addr={of_second} ".encode() in (await admin.execute(b"ACL", b"LOG")).SerializeToString()


async def test_short_pipeline_batch_of_an_idle_stream_is_answered_without_its_tasks(monkeypatch):
    async with filled() as (_node, client):
        stream, woken = client.kv.Pipeline(), []
        await stream.write(RIGHT["Pipeline"])
        await stream.read()
        monkeypatch.setattr(asyncio.Queue, "put_nowait", lambda _queue, item: woken.append(item))
        for args, value in (([b"INCR", b"n"], kv_pb2.Value(integer=1)), ([b"GET", b"n"], kv_pb2.Value(bulk=b"1"))):
            await stream.write(kv_pb2.PipelineRequest(batch_id=7, commands=[{"args": args}]))
            response = await stream.read()
            assert (response.batch_id, response.values[:], woken) == (7, [value], [])
        monkeypatch.undo()
        stream.cancel()


@asynccontextmanager
async def waiting_for_memory(node) -> AsyncIterator:
    """Hold the writes that add data, and those behind them."""
    replica = node.replica
    replica.reserved_memory.size_bytes += 1 << 40
    yield
    replica.reserved_memory.size_bytes -= 1 << 40
    replica.holds.release_all(Hold.MEMORY)


@pytest.mark.parametrize("how", ["cancelled", "killed", "late"])
@pytest.mark.parametrize("is_first_pending", [False, True])
async def test_write_that_is_held_in_a_batch_is_not_applied_after_its_call_has_ended(
    monkeypatch, how, is_first_pending
):
    async with filled(maxmemory=1 << 30) as (node, admin), two_connections(node) as (first, second):
        polls = Polls(node, monkeypatch)
        async with waiting_for_memory(node):
            node.log.is_held = True
            calls = [lambda: first.execute(b"DEL", b"k")] * is_first_pending
            calls += [lambda: first.execute(b"INCR", b"n")]
            calls += [lambda line=line: second.execute(*line.split()) for line in (b"LPOP list", b"INCR n")]
            *spared, popping, counting = await polls.together(*calls)
            [batch] = node.replica.this_node.calls.values()
            if how == "cancelled":
                popping.cancel()
                counting.cancel()
            elif how == "killed":
                for caller in batch.callers()[-2:]:
                    caller.close()
            else:
                for each in batch.submissions[-2:]:
                    each.due_s = each.ends_s = 0.0
                batch._check_deadlines()
            await until(lambda: node.api.gate.running == len(spared))
            for ended in () if how == "cancelled" else (popping, counting):
                assert (await failure_of(ended)).outcome == ("unknown" if how == "killed" else "not_applied")
        node.log.release()
        assert [reply.integer for reply in await asyncio.gather(*spared)] == [1] * len(spared)
        assert ((await admin.execute(b"LLEN", b"list")).integer, (await admin.execute(b"GET", b"n")).bulk) == (3, b"1")
        assert (node.api.gate.running, node.replica.this_node.calls) == (0, {})


async def test_session_is_not_reused_while_a_cancelled_call_lacks_its_reply(monkeypatch):
    async with filled() as (node, client):
        polls = Polls(node, monkeypatch)
        with monkeypatch.context() as patch:
            patch.setattr(type(node.replica.connections), "submit", lambda *_: None)
            first, cancelled = await polls.together(*[lambda: client.execute(b"GET", b"k")] * 2)
        [batch] = node.replica.this_node.calls.values()
        cancelled.cancel()
        await until(lambda: node.api.gate.running == 1)
        # Dispatch delivers what it has before it counts the next command as pending or held.
        batch.deliver([b"v"])
        assert (await first).bulk == b"v"
        assert batch not in batch.batches.spare
