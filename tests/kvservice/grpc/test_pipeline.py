"""The Pipeline RPC: response order, per-command errors, databases and limits."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import grpc
import pytest
import pytest_asyncio

from kvservice.errors import Loading
from kvservice.grpc.pipeline import BATCH_BYTES, BATCHES_MAX
from redan.kv.v1 import kv_pb2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.local_node import Client, LocalNode, failure_of, serving

Node = tuple[LocalNode, Client]
Call = grpc.aio.StreamStreamCall[kv_pb2.PipelineRequest, kv_pb2.PipelineResponse]


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    async with serving() as running:
        yield running


def batch(batch_id: int, *lines: str | list[bytes], database: int = 0) -> kv_pb2.PipelineRequest:
    commands = [kv_pb2.Command(args=line.encode().split() if isinstance(line, str) else line) for line in lines]
    return kv_pb2.PipelineRequest(batch_id=batch_id, database=database, commands=commands)


async def converse(client: Client, *requests: kv_pb2.PipelineRequest) -> list[kv_pb2.PipelineResponse]:
    call = client.kv.Pipeline(iter(requests))
    return [response async for response in call]


def shown(response: kv_pb2.PipelineResponse) -> list[object]:
    """Return the values of a response as plain objects; an error as its text."""
    plain: list[object] = []
    for value in response.values:
        kind = value.WhichOneof("kind")
        assert kind is not None
        plain.append(value.error.message if kind == "error" else None if kind == "null" else getattr(value, kind))
    return plain


async def next_of(call: Call) -> kv_pb2.PipelineResponse:
    response = await call.read()
    assert isinstance(response, kv_pb2.PipelineResponse)
    return response


async def test_grpc_pipeline_answers_every_batch_once_and_in_order(node: Node) -> None:
    _, client = node
    requests = [batch(number, f"INCR n{number % 3}", "INCR total", f"GET n{number % 3}") for number in range(300)]
    responses = await converse(client, *requests)
    assert [response.batch_id for response in responses] == list(range(300))
    assert [shown(response)[1] for response in responses] == list(range(1, 301))
    for number, response in enumerate(responses):
        count = number // 3 + 1
        assert shown(response) == [count, number + 1, b"%d" % count]


async def test_grpc_pipeline_reads_see_earlier_writes(node: Node) -> None:
    _, client = node
    [first, second] = await converse(client, batch(1, "GET k", "SET k 1", "GET k"), batch(2, "GET k", "DEL k", "GET k"))
    assert shown(first) == [None, "OK", b"1"]
    assert shown(second) == [b"1", 1, None]


async def test_failing_command_in_grpc_pipeline_does_not_affect_other_commands(node: Node) -> None:
    _, client = node
    [response] = await converse(client, batch(7, "SET k abc", "INCR k", "NOSUCH", "GET", "GET k"))
    assert shown(response) == [
        "OK",
        "value is not an integer or out of range",
        "unknown command 'NOSUCH', with args beginning with: ",
        "wrong number of arguments for 'get' command",
        b"abc",
    ]
    assert response.values[1].error.outcome == kv_pb2.OUTCOME_REJECTED


async def test_grpc_pipeline_rejects_each_command_that_needs_a_redis_connection(node: Node) -> None:
    _, client = node
    request = batch(1, "SELECT 3", "SET k 1", [], "quit", "CLIENT REPLY OFF", "GET k")
    [response] = await converse(client, request)
    kinds = [value.WhichOneof("kind") for value in response.values]
    assert kinds == ["error", "status", "error", "error", "error", "bulk"]
    assert response.values[0].error.message.endswith("set the field database")
    assert response.values[2].error.message == "empty command"


async def test_grpc_pipeline_rejects_all_commands_from_multi_to_exec(node: Node) -> None:
    _, client = node
    request = batch(1, "MULTI", "INCR paid", "multi", "INCR paid", "EXEC", "EXISTS paid")
    [response] = await converse(client, request)
    assert [value.WhichOneof("kind") for value in response.values] == ["error"] * 5 + ["integer"]
    assert response.values[5].integer == 0


async def test_grpc_pipeline_answers_empty_and_fully_rejected_batches(node: Node) -> None:
    _, client = node
    responses = await converse(client, batch(1), batch(2, "QUIT", "MULTI"), batch(3, "PING"))
    assert [len(response.values) for response in responses] == [0, 2, 1]


async def test_grpc_pipeline_runs_each_batch_in_its_own_database(node: Node) -> None:
    _, client = node
    responses = await converse(
        client,
        batch(1, "SET k zero"),
        batch(2, "SET k five", "GET k", database=5),
        batch(3, "GET k"),
        batch(4, "DBSIZE", database=5),
        batch(5, "GET k", database=6),
    )
    assert [shown(response)[-1] for response in responses] == ["OK", b"five", b"zero", 1, None]


async def test_grpc_pipeline_commands_delayed_by_client_pause_run_in_their_selected_database(node: Node) -> None:
    running, client = node
    call = client.kv.Pipeline()
    await call.write(batch(1, "PING"))
    await next_of(call)
    running.replica.pauses.pause(2**62, writes_only=False)
    for number in range(6):
        await call.write(batch(number, f"SET k {number}", "GET k", database=number % 3))
    [session] = running.replica.this_node.sessions.values()
    # The second batch is not submitted until the first, which is for another database, has been answered.
    await until(lambda: len(session.backlog) == 1)
    running.replica.pauses.unpause()
    assert [shown(await next_of(call)) for _ in range(6)] == [["OK", b"%d" % number] for number in range(6)]
    stored = [running.machine.databases[number].get(b"k") for number in range(4)]
    assert stored == [3, 4, 5, None]
    call.cancel()


async def test_grpc_pipeline_submits_batches_without_waiting_for_earlier_commits(node: Node) -> None:
    running, client = node
    running.log.is_held = True
    call = client.kv.Pipeline()
    for number in range(50):
        await call.write(batch(number, f"SET k{number} v"))
    await until(lambda: len(running.replica.this_node.sessions) == 1)
    [session] = running.replica.this_node.sessions.values()
    await until(lambda: session.pending == 50)
    running.log.release()
    assert [(await next_of(call)).batch_id for _ in range(50)] == list(range(50))
    call.cancel()


async def test_dbsize_in_grpc_pipeline_runs_in_order_with_surrounding_writes(node: Node) -> None:
    _, client = node
    [response] = await converse(client, batch(1, "SET a 1", "DBSIZE", "SET b 1", "DBSIZE", "DEL a b", "DBSIZE"))
    assert shown(response) == ["OK", 1, "OK", 2, 2, 0]


async def test_loading_node_reports_every_grpc_pipeline_command_as_not_applied(node: Node) -> None:
    running, client = node
    running.replica.status.refusal = Loading()
    [response] = await converse(client, batch(1, "SET k 1", "GET k"))
    assert [value.error.outcome for value in response.values] == [kv_pb2.OUTCOME_NOT_APPLIED] * 2


async def test_invalid_batch_fails_grpc_pipeline_after_earlier_responses_are_sent(node: Node) -> None:
    _, client = node
    call = client.kv.Pipeline(iter([batch(1, "SET k 1"), batch(2, "GET k"), batch(3, "GET k", database=99)]))
    assert shown(await next_of(call)) == ["OK"]
    assert shown(await next_of(call)) == [b"1"]
    failure = await failure_of(call.read())
    assert failure.code.name == "INVALID_ARGUMENT"
    assert list(failure.fields) == ["database"]


async def test_malformed_message_ends_grpc_pipeline_with_invalid_argument(node: Node) -> None:
    running, client = node
    async with running.channel() as channel:
        pipeline: grpc.aio.StreamStreamMultiCallable[bytes, bytes]
        pipeline = channel.stream_stream("/redan.kv.v1.KVService/Pipeline")
        failure = await failure_of(pipeline(iter([b"\xff\xff\xff\xff\xff\x01"])).read())
    assert (failure.code.name, failure.reason) == ("INVALID_ARGUMENT", "MALFORMED_MESSAGE")
    assert (await client.execute(b"PING")).status == "PONG"


async def test_grpc_pipeline_rejects_batch_with_too_many_commands(node: Node) -> None:
    _, client = node
    request = kv_pb2.PipelineRequest(commands=[kv_pb2.Command(args=[b"PING"])] * 10_001)
    failure = await failure_of(client.kv.Pipeline(iter([request])).read())
    assert list(failure.fields) == ["commands"]


async def test_grpc_pipeline_applies_backpressure_when_client_does_not_read(node: Node) -> None:
    running, client = node
    await client.kv.Set(kv_pb2.SetRequest(key=b"large", value=b"x" * 1_000_000))
    call = client.kv.Pipeline()

    async def send() -> None:
        for number in range(1000):
            await call.write(batch(number, *["GET large"] * 4))

    sender = asyncio.create_task(send())
    gate = running.api.gate
    size = batch(999, *["GET large"] * 4).ByteSize()
    buffers, limit = running.replica.this_node.replies, running.replica.this_node.config.output_buffer_bytes_max
    await until(lambda: buffers.held_bytes >= limit)
    # The server goes on for others, and takes no further batch of this client, which has hundreds to send.
    for _ in range(50):
        assert (await client.execute(b"PING")).status == "PONG"
        assert gate.requests.size_bytes <= BATCHES_MAX * size
        assert buffers.held_bytes <= limit + BATCHES_MAX * 1_010_000
    for number in range(20):
        response = await next_of(call)
        assert response.batch_id == number
        assert [len(value.bulk) for value in response.values] == [1_000_000] * 4
    sender.cancel()
    call.cancel()
    await until(lambda: not running.replica.this_node.sessions)
    await until(lambda: gate.requests.size_bytes == buffers.held_bytes == 0)


async def test_grpc_pipeline_that_is_not_read_goes_on_when_other_clients_have_freed_their_buffers(node: Node) -> None:
    running, client = node
    this_node = running.replica.this_node
    await client.kv.Set(kv_pb2.SetRequest(key=b"large", value=b"x" * 1_000_000))
    taken_bytes = this_node.budget.all_clients_bytes_max * 31 // 32
    this_node.buffers.pin(taken_bytes)
    call = client.kv.Pipeline()
    # The unread replies of the first batches keep the writer waiting.
    for number in range(12 + 3 * BATCHES_MAX):
        await call.write(batch(number, "GET large" if number < 12 else "INCR count"))

    async def count() -> int:
        return int((await client.execute(b"GET", b"count")).bulk or 0)

    while await count() < BATCHES_MAX - 12:
        pass
    assert await count() <= BATCHES_MAX
    this_node.buffers.unpin(taken_bytes)
    while await count() < 3 * BATCHES_MAX:
        pass
    call.cancel()


async def test_grpc_pipeline_limits_total_size_of_unanswered_batches(node: Node) -> None:
    running, client = node
    running.log.is_held = True
    call = client.kv.Pipeline()
    value = b"x" * (BATCH_BYTES // 8)

    async def send() -> None:
        for number in range(30):
            await call.write(batch(number, [b"SET", b"k", value]))

    sender = asyncio.create_task(send())
    gate = running.api.gate
    await until(lambda: gate.requests.size_bytes > BATCH_BYTES // 2)
    for _ in range(50):
        assert (await client.execute(b"PING")).status == "PONG"
        assert gate.requests.size_bytes <= BATCH_BYTES
    running.log.release()
    for number in range(30):
        assert (await next_of(call)).batch_id == number
    await sender
    call.cancel()


async def test_oversized_reply_in_grpc_pipeline_fails_only_that_command() -> None:
    async with serving(grpc_max_message_bytes=65536, value_bytes_max=40_000, key_bytes_max=100) as (_, client):
        await client.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"x" * 40_000))
        [response] = await converse(client, batch(1, "GET k", "GET k", "PING"))
    assert [value.WhichOneof("kind") for value in response.values] == ["bulk", "error", "status"]
    assert response.values[1].error.reason == "REPLY_TOO_LARGE"


@pytest.mark.parametrize("pop", ["GETDEL job", "EVAL return(redis.call('GETDEL',KEYS[1])) 1 job"])
@pytest.mark.parametrize("request_id", ["", "id"])
@pytest.mark.parametrize("is_txn", [False, True])
@pytest.mark.parametrize("read", ["GET k", "EVAL_RO return(redis.call('GET',KEYS[1])) 1 k"])
async def test_writing_batch_beyond_the_message_limit_is_answered_whole_and_such_a_txn_changes_nothing(
    read: str, pop: str, request_id: str, is_txn: bool
) -> None:
    async with serving(grpc_max_message_bytes=65536, value_bytes_max=40_000, key_bytes_max=100) as (_, client):
        for key, length in ((b"k", 20_000), (b"job", 40_000)):
            await client.kv.Set(kv_pb2.SetRequest(key=key, value=b"x" * length))
        request = batch(1, read, read, pop, "EXISTS job")
        if is_txn:
            refused = await failure_of(
                client.kv.Txn(kv_pb2.TxnRequest(success=request.commands, request_id=request_id))
            )
            assert (refused.reason, refused.outcome) == ("SCRIPT_REPLY_TOO_LARGE", "rejected")
            assert (await client.execute(b"STRLEN", b"job")).integer == 40_000
        else:
            request.commands[2].request_id = request_id
            values = (await converse(client, request))[0].values
            assert [len(value.bulk) for value in values] == [20_000, 20_000, 40_000, 0]


async def test_oversized_key_or_value_in_grpc_pipeline_fails_only_that_command() -> None:
    async with serving(value_bytes_max=2000, key_bytes_max=100) as (_, client):
        [response] = await converse(client, batch(1, [b"SET", b"k", b"v" * 2001], [b"SET", b"k" * 101, b"v"], "GET k"))
    assert [value.WhichOneof("kind") for value in response.values] == ["error", "error", "null"]


async def test_grpc_pipeline_appears_in_client_list_and_is_ended_by_client_kill(node: Node) -> None:
    running, client = node
    call = client.kv.Pipeline()
    await call.write(batch(1, "PING"))
    await next_of(call)
    [session] = running.replica.this_node.sessions.values()
    assert b"id=%d addr=127.0.0.1:" % session.id in (await client.execute(b"CLIENT", b"LIST")).verbatim.text
    assert (await client.execute(b"CLIENT", b"KILL", b"ID", b"%d" % session.id)).integer == 1
    failure = await failure_of(call.read())
    assert (failure.code.name, failure.reason, failure.outcome) == ("ABORTED", "SESSION_ENDED", "unknown")
    await until(lambda: not running.replica.this_node.sessions)


@pytest.mark.parametrize("answered", [0, 1], ids=["the first response", "a later response"])
async def test_client_kill_ends_grpc_pipeline_whose_client_is_not_reading(node: Node, answered: int) -> None:
    running, client = node
    await client.kv.Set(kv_pb2.SetRequest(key=b"large", value=b"x" * 1_000_000))
    async with running.channel(max_receive_message_length=-1) as channel:
        call = Client(channel).kv.Pipeline()
        if answered:
            await call.write(batch(0, "PING"))
            await next_of(call)
        await call.write(batch(1, *["GET large"] * 10))
        await until(lambda: bool(running.replica.this_node.sessions))
        [session] = running.replica.this_node.sessions.values()
        # A later batch is answered by the service, and its response waits for the first one to be read.
        await call.write(batch(2, "SET k v"))
        await until(lambda: running.machine.databases[0].get(b"k") == b"v")
        assert (await client.execute(b"CLIENT", b"KILL", b"ID", b"%d" % session.id)).integer == 1
        await until(lambda: not running.replica.this_node.sessions and running.api.gate.requests.size_bytes == 0)
        assert [value.bulk for value in (await next_of(call)).values] == [b"x" * 1_000_000] * 10
        failure = await failure_of(call.read())
    assert (failure.code.name, failure.reason) == ("ABORTED", "SESSION_ENDED")


async def test_killed_grpc_pipeline_reports_unfinished_writes_as_possibly_applied(node: Node) -> None:
    running, client = node
    running.log.is_held = True
    call = client.kv.Pipeline()
    await call.write(batch(1, "SET k v"))
    await until(lambda: len(running.replica.this_node.sessions) == 1)
    [session] = running.replica.this_node.sessions.values()
    await until(lambda: session.pending == 1)
    session.close()
    failure = await failure_of(call.read())
    assert (failure.code.name, failure.outcome) == ("ABORTED", "unknown")
    running.log.release()
    await until(lambda: running.machine.databases[0].get(b"k") == b"v")


async def test_cancelled_grpc_pipeline_frees_its_session_and_buffers(node: Node) -> None:
    running, client = node
    running.log.is_held = True
    call = client.kv.Pipeline()
    await call.write(batch(1, "SET k v"))
    await until(lambda: running.api.gate.requests.size_bytes > 0)
    call.cancel()
    await until(lambda: running.api.gate.requests.size_bytes == 0 and not running.replica.this_node.sessions)
    running.log.release()
    await until(lambda: running.machine.databases[0].get(b"k") == b"v")


async def test_grpc_pipeline_answers_all_batches_after_client_half_closes(node: Node) -> None:
    _, client = node
    call = client.kv.Pipeline()
    for number in range(10):
        await call.write(batch(number, f"SET k {number}"))
    await call.done_writing()
    responses = [response async for response in call]
    assert len(responses) == 10
    assert await call.code() is grpc.StatusCode.OK
