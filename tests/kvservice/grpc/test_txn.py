"""Txn: commands that run as a whole, and only if keys are as expected."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from redan.kv.v1 import kv_pb2
from tests.kvservice.grpc.local_node import Client, LocalNode, failure_of, serving

Node = tuple[LocalNode, Client]


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    async with serving() as running:
        yield running


def commands(*lines: str) -> list[kv_pb2.Command]:
    return [kv_pb2.Command(args=line.encode().split()) for line in lines]


def request_of(
    *compare: kv_pb2.Compare, success: tuple[str, ...] = (), failure: tuple[str, ...] = (), request_id: str = ""
) -> kv_pb2.TxnRequest:
    return kv_pb2.TxnRequest(
        compare=compare, success=commands(*success), failure=commands(*failure), request_id=request_id
    )


def plain(response: kv_pb2.TxnResponse) -> tuple[bool, list[object]]:
    """Return whether the comparisons held, and the values as Python has them."""
    return response.succeeded, [getattr(value, str(value.WhichOneof("kind"))) for value in response.values]


async def test_grpc_txn_runs_success_branch_only_if_value_matches(node: Node) -> None:
    _, client = node
    swap = request_of(kv_pb2.Compare(key=b"k", value=b"old"), success=("SET k new", "INCR changes"), failure=("GET k",))
    assert plain(await client.kv.Txn(swap)) == (False, [0])
    await client.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"old"))
    assert plain(await client.kv.Txn(swap)) == (True, ["OK", 1])
    assert plain(await client.kv.Txn(swap)) == (False, [b"new"])


async def test_grpc_txn_with_script_is_one_log_entry_and_applied_once_per_idempotency_key(node: Node) -> None:
    local, client = node
    request = request_of(kv_pb2.Compare(key=b"n", exists=False), success=("SET n 5",), request_id="a")
    request.success.append(kv_pb2.Command(args=[b"EVAL", b"return redis.call('INCR', 'n')", b"0"]))
    before = local.machine.changes
    for _ in range(2):
        assert plain(await client.kv.Txn(request)) == (True, ["OK", 6])
    assert local.machine.changes == before + 1


async def test_grpc_txn_returns_typed_replies_for_collection_commands(node: Node) -> None:
    _, client = node
    lines = (
        "HSET h a 1",
        "HGETALL h",
        "SADD s x",
        "SMEMBERS s",
        "ZADD z 0.5 m",
        "ZSCORE z m",
        "ZRANGE z 0 -1 WITHSCORES",
    )
    response = await client.kv.Txn(request_of(success=(*lines, "BLPOP none 5")))
    kinds = [value.WhichOneof("kind") for value in response.values]
    assert kinds == ["integer", "map", "integer", "set", "integer", "double", "array", "null"]
    pair = response.values[6].array.values[0].array.values
    assert (pair[0].bulk, pair[1].double) == (b"m", 0.5)


@pytest.mark.parametrize(
    ("compare", "holds"),
    [
        (kv_pb2.Compare(key=b"five", exists=True), True),
        (kv_pb2.Compare(key=b"five", exists=False), False),
        (kv_pb2.Compare(key=b"none", exists=False), True),
        (kv_pb2.Compare(key=b"five", value=b"5"), True),
        (kv_pb2.Compare(key=b"five", value=b"5", result="COMPARE_RESULT_NOT_EQUAL"), False),
        (kv_pb2.Compare(key=b"none", value=b"5", result="COMPARE_RESULT_NOT_EQUAL"), True),
        (kv_pb2.Compare(key=b"five", value=b"4", result="COMPARE_RESULT_GREATER"), True),
        (kv_pb2.Compare(key=b"five", value=b"50", result="COMPARE_RESULT_LESS"), True),
        (kv_pb2.Compare(key=b"none", value=b"", result="COMPARE_RESULT_UNSPECIFIED"), False),
        (kv_pb2.Compare(key=b"none", value=b"5", result="COMPARE_RESULT_LESS"), False),
    ],
)
async def test_grpc_txn_succeeds_only_if_all_comparisons_hold(node: Node, compare: kv_pb2.Compare, holds: bool) -> None:
    _, client = node
    await client.kv.Set(kv_pb2.SetRequest(key=b"five", value=b"5"))
    assert (await client.kv.Txn(request_of(compare))).succeeded == holds
    also = kv_pb2.Compare(key=b"none", exists=True)
    assert not (await client.kv.Txn(request_of(compare, also))).succeeded, "all must hold"


async def test_grpc_txn_writes_one_log_entry_and_none_if_read_only(node: Node) -> None:
    running, client = node
    first = await client.kv.Txn(request_of(success=("SET a 1", "SET b 2", "GET a")))
    second = await client.kv.Txn(request_of(success=("SET a 3", "INCR b", "APPEND c x")))
    assert second.header.index == first.header.index + 1
    assert plain(await client.kv.Txn(request_of(success=("MGET a b", "DBSIZE"))))[1][1] == 3
    assert running.machine.index == second.header.index


async def test_failing_command_in_grpc_txn_does_not_stop_other_commands(node: Node) -> None:
    _, client = node
    response = await client.kv.Txn(request_of(success=("SET k text", "INCR k", "SET j 1")))
    assert [value.WhichOneof("kind") for value in response.values] == ["status", "error", "status"]
    assert response.values[1].error.prefix == "ERR"


async def test_grpc_txn_retried_with_same_idempotency_key_returns_original_response(node: Node) -> None:
    _, client = node
    request = request_of(
        kv_pb2.Compare(key=b"k", exists=False), success=("INCR k", "DBSIZE", "GET none"), request_id="one"
    )
    first = plain(await client.kv.Txn(request))
    assert first == (True, [1, 1, 0])
    await client.kv.Set(kv_pb2.SetRequest(key=b"j", value=b"1"))
    assert plain(await client.kv.Txn(request)) == first
    other = request_of(success=("INCR k",), request_id="one")
    assert (await failure_of(client.kv.Txn(other))).reason == "REQUEST_ID_REUSED"


@pytest.mark.parametrize(
    ("request_", "field"),
    [
        (request_of(kv_pb2.Compare(key=b"k")), "compare[0].target"),
        (request_of(kv_pb2.Compare(key=b"k", exists=True, result="COMPARE_RESULT_LESS")), "compare[0].result"),
        (request_of(kv_pb2.Compare(key=b"k" * 70_000, exists=True)), "compare[0].key"),
        (request_of(success=("GET k", "NOSUCH")), "success[1].args"),
        (request_of(failure=("GET",)), "failure[0].args"),
        (request_of(success=("MULTI",)), "success[0].args"),
        (request_of(success=("INFO",)), "success[0].args"),
        (request_of(success=("REDAN.EXEC x",)), "success[0].args"),
        (request_of(success=("GET " + "k" * 70_000,)), "success[0].args"),
        (kv_pb2.TxnRequest(success=[kv_pb2.Command(args=[b"GET", b"k"], request_id="x")]), "success[0].request_id"),
        (kv_pb2.TxnRequest(success=[kv_pb2.Command()]), "success[0].args"),
    ],
)
async def test_grpc_txn_rejects_invalid_comparison_or_command_and_names_the_field(
    node: Node, request_: kv_pb2.TxnRequest, field: str
) -> None:
    running, client = node
    before = running.machine.index
    failure = await failure_of(client.kv.Txn(request_))
    assert list(failure.fields) == [field]
    assert running.machine.index == before
