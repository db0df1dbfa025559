"""A write with a request id is applied only once, whichever RPC carries it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable

import grpc
import pytest
import pytest_asyncio
from google.protobuf.duration_pb2 import Duration

from redan.kv.v1 import kv_pb2
from tests.kvservice.grpc.local_node import Client, LocalNode, failure_of, serving

Node = tuple[LocalNode, Client]


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    async with serving() as running:
        yield running


CALLS: dict[str, Callable[[Client, str], Awaitable[object]]] = {
    "Set": lambda client, request_id: client.kv.Set(
        kv_pb2.SetRequest(key=b"k", value=b"new", return_previous=True, request_id=request_id)
    ),
    "Delete": lambda client, request_id: client.kv.Delete(kv_pb2.DeleteRequest(keys=[b"k"], request_id=request_id)),
    "Expire": lambda client, request_id: client.kv.Expire(
        kv_pb2.ExpireRequest(key=b"k", persist=True, request_id=request_id)
    ),
    "Increment": lambda client, request_id: client.kv.Increment(
        kv_pb2.IncrementRequest(key=b"n", request_id=request_id)
    ),
    "MultiSet": lambda client, request_id: client.kv.MultiSet(
        kv_pb2.MultiSetRequest(
            entries=[kv_pb2.KeyValue(key=b"a", value=b"1")], if_all_absent=True, request_id=request_id
        )
    ),
    "Execute": lambda client, request_id: client.kv.Execute(
        kv_pb2.ExecuteRequest(args=[b"APPEND", b"a", b"x"], request_id=request_id)
    ),
    "EVAL": lambda client, request_id: client.kv.Execute(
        kv_pb2.ExecuteRequest(args=[b"EVAL", b"return redis.call('INCR', 'n')", b"0"], request_id=request_id)
    ),
}


def without_header(response: object) -> str:
    assert isinstance(
        response,
        (
            kv_pb2.SetResponse,
            kv_pb2.DeleteResponse,
            kv_pb2.ExpireResponse,
            kv_pb2.IncrementResponse,
            kv_pb2.MultiSetResponse,
            kv_pb2.ExecuteResponse,
        ),
    )
    response.ClearField("header")
    return str(response)


@pytest.mark.parametrize("name", CALLS)
async def test_grpc_write_retried_with_same_idempotency_key_returns_original_response(node: Node, name: str) -> None:
    _, client = node
    await client.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"old", ttl=Duration(seconds=100)))
    first, second, other = [
        without_header(await CALLS[name](client, request_id)) for request_id in ("one", "one", "two")
    ]
    assert first == second
    assert first != other, "another id is another write"


async def test_grpc_pipeline_deduplicates_each_command_by_its_idempotency_key(node: Node) -> None:
    _, client = node
    commands = [
        kv_pb2.Command(args=[b"INCR", b"n"], request_id=request_id) for request_id in ("a", "", "b", "a", "", "b")
    ]
    call = client.kv.Pipeline(iter([kv_pb2.PipelineRequest(batch_id=number, commands=commands) for number in (1, 2)]))
    values = [[value.integer for value in response.values] async for response in call]
    assert values == [[1, 2, 3, 1, 4, 3], [1, 5, 3, 1, 6, 3]]


async def test_grpc_idempotency_key_reused_for_different_command_is_rejected(node: Node) -> None:
    _, client = node
    await client.kv.Increment(kv_pb2.IncrementRequest(key=b"n", request_id="a"))
    failure = await failure_of(client.kv.Increment(kv_pb2.IncrementRequest(key=b"n", delta=2, request_id="a")))
    assert (failure.code, failure.reason) == (grpc.StatusCode.INVALID_ARGUMENT, "REQUEST_ID_REUSED")


async def test_grpc_retry_with_same_idempotency_key_returns_original_error(node: Node) -> None:
    _, client = node
    await client.execute(b"SET", b"n", b"text")
    for _ in range(2):
        failure = await failure_of(client.kv.Increment(kv_pb2.IncrementRequest(key=b"n", request_id="a")))
        assert failure.code == grpc.StatusCode.INVALID_ARGUMENT
        await client.execute(b"SET", b"n", b"1")


async def test_retry_of_script_that_failed_after_writing_does_not_write_again(node: Node) -> None:
    _, client = node
    script = [b"EVAL", b"redis.call('INCR', 'n') error('no')", b"0"]
    for _ in range(2):
        failure = await failure_of(client.kv.Execute(kv_pb2.ExecuteRequest(args=script, request_id="a")))
        assert failure.code == grpc.StatusCode.INVALID_ARGUMENT
        assert failure.info.metadata["outcome"] == "unknown"
    assert (await client.kv.Get(kv_pb2.GetRequest(key=b"n"))).value == b"1"


async def test_idempotency_key_is_ignored_for_reads_and_invalid_commands(node: Node) -> None:
    local, client = node
    await client.execute(b"SET", b"k", b"1")
    for value in (b"1", b"2"):
        await client.execute(b"SET", b"k", value)
        read = await client.kv.Execute(kv_pb2.ExecuteRequest(args=[b"GET", b"k"], request_id="read"))
        assert read.value.bulk == value
    for args in ([b"NOTHING", b"k"], [b"SET", b"k"], [b"OBJECT", b"NOTHING"], [b"DBSIZE"]):
        plain = await _outcome(client, args, "")
        assert await _outcome(client, args, "some") == plain
    assert len(local.machine.request_ids) == 0


async def _outcome(client: Client, args: list[bytes], request_id: str) -> str:
    try:
        response = await client.kv.Execute(kv_pb2.ExecuteRequest(args=args, request_id=request_id))
    except grpc.aio.AioRpcError as error:
        return str(error.details())
    return str(response.value)


async def test_too_long_grpc_idempotency_key_is_rejected(node: Node) -> None:
    _, client = node
    failure = await failure_of(client.kv.Increment(kv_pb2.IncrementRequest(key=b"n", request_id="x" * 65)))
    assert (failure.code, failure.reason) == (grpc.StatusCode.INVALID_ARGUMENT, "INVALID_FIELD")
    request = kv_pb2.PipelineRequest(commands=[kv_pb2.Command(args=[b"INCR", b"n"], request_id="x" * 65)])
    call = client.kv.Pipeline(iter([request]))
    with pytest.raises(grpc.aio.AioRpcError, match=r"commands\[0\].request_id"):
        await call.read()


@pytest.mark.slow
async def test_grpc_clients_cannot_run_internal_commands_reserved_for_raft_log(node: Node) -> None:
    _, client = node
    table = node[0].replica.table
    names = [row.name.encode() for row in table._internal.values()]
    assert len(names) > 5
    for name in names + [name.upper() for name in names]:
        failure = await failure_of(client.kv.Execute(kv_pb2.ExecuteRequest(args=[name, b"a", b"INCR", b"n"])))
        assert "unknown command" in failure.message
        request = kv_pb2.PipelineRequest(commands=[kv_pb2.Command(args=[name, b"a", b"INCR", b"n"])])
        [response] = [response async for response in client.kv.Pipeline(iter([request]))]
        assert response.values[0].error.message.startswith("unknown command")
