"""gRPC reports a failed script as "rejected" only if the script has not written anything."""

from __future__ import annotations

import pytest

from redan.kv.v1 import kv_pb2
from tests.kvservice.grpc.local_node import failure_of, serving

ENDINGS = (b"error('late')", b"return redis.call('LPOP', 'k')", b"return redis.error_reply('MINE late')")
PREFIXES = ("ERR", "WRONGTYPE", "MINE")


def script(first: bytes, ending: bytes) -> list[bytes]:
    return [b"EVAL", b"redis.call('%b', 'k') %b" % (first, ending), b"0"]


@pytest.mark.parametrize(("ending", "prefix"), list(zip(ENDINGS, PREFIXES, strict=True)))
async def test_grpc_reports_failed_script_as_having_had_no_effect_only_if_it_did_not_write(
    ending: bytes, prefix: str
) -> None:
    async with serving() as (_node, client):
        await client.execute(b"SET", b"k", b"1")
        reading, writing = [
            await failure_of(client.kv.Execute(kv_pb2.ExecuteRequest(args=script(first, ending))))
            for first in (b"GET", b"INCR")
        ]
        assert dict(reading.info.metadata) == {"outcome": "rejected", "prefix": prefix}
        assert dict(writing.info.metadata) == {"outcome": "unknown", "prefix": prefix}
        assert writing.reason == "SCRIPT_FAILED_AFTER_WRITES"
        assert (await client.kv.Get(kv_pb2.GetRequest(key=b"k"))).value == b"2"


async def test_grpc_txn_reports_for_each_failed_script_whether_it_may_have_written() -> None:
    async with serving() as (_node, client):
        commands = [kv_pb2.Command(args=script(first, ENDINGS[0])) for first in (b"INCR", b"GET")]
        response = await client.kv.Txn(kv_pb2.TxnRequest(success=commands))
        assert [value.error.outcome for value in response.values] == [kv_pb2.OUTCOME_UNKNOWN, kv_pb2.OUTCOME_REJECTED]


def nested(depth: int, table: bytes = b"{t}") -> list[bytes]:
    return [b"EVAL", b"local t = {err='E'} for _ = 1, %d do t = %b end return t" % (depth, table), b"0"]


@pytest.mark.parametrize(("table", "depth_max"), [(b"{t}", 49), (b"{map={k=t}}", 32)])
async def test_script_reply_nested_beyond_protobuf_depth_limit_is_an_error(table: bytes, depth_max: int) -> None:
    async with serving() as (_node, client):
        deepest = kv_pb2.Command(args=nested(depth_max, table))
        value = await client.execute(*deepest.args)
        assert list((await client.kv.Txn(kv_pb2.TxnRequest(success=[deepest]))).values) == [value]
        for depth in (depth_max + 1, 900):
            deep = kv_pb2.Command(args=nested(depth, table))
            for call in (client.execute(*deep.args), client.kv.Txn(kv_pb2.TxnRequest(success=[deep]))):
                failure = await failure_of(call)
                assert (failure.reason, failure.outcome) == ("REPLY_TOO_LARGE", "unknown")
                assert "nested" in failure.message
            [batch] = [
                answer async for answer in client.kv.Pipeline(iter([kv_pb2.PipelineRequest(commands=[deep, deepest])]))
            ]
            assert (batch.values[0].error.reason, batch.values[1]) == ("REPLY_TOO_LARGE", value)
