"""Calls whose callers give up before anything was done for them."""

from __future__ import annotations

import asyncio

import pytest

from kvservice.errors import DeadlinePassed
from kvservice.grpc import session
from redan.kv.v1 import kv_pb2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.local_node import LocalNode, failure_of, serving
from tests.kvservice.grpc.test_pipeline import batch
from tests.kvservice.grpc.test_read_modes import lose_leader

PATIENCE_MS = 60_000


@pytest.fixture(autouse=True)
def _long_way_back(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have calls answered after half of their time, so that the answer comes first on a busy machine too."""
    monkeypatch.setattr(session, "RESPONSE_SHARE", 0.5)
    monkeypatch.setattr(session, "RESPONSE_SECONDS_MAX", PATIENCE_MS)


def lead_again(node: LocalNode) -> None:
    node.replica.node.reads_at_once = True
    node.replica.runner.on_leadership(None, True, node.replica.node.term)


async def test_a_write_that_waits_for_a_leader_ends_with_its_deadline_and_is_told_that_nothing_was_done() -> None:
    async with serving(leader_wait_ms=PATIENCE_MS) as (node, client):
        lose_leader(node)
        calls = [
            client.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"v"), timeout=4),
            client.kv.Execute(
                kv_pb2.ExecuteRequest(args=[b"EVAL", b"return redis.call('SET','k',1)", b"0"]), timeout=4
            ),
            client.kv.Txn(kv_pb2.TxnRequest(success=[kv_pb2.Command(args=[b"SET", b"k", b"v"])]), timeout=4),
        ]
        for failure in await asyncio.gather(*map(failure_of, calls)):
            told = (failure.code.name, failure.reason, failure.outcome)
            assert told == ("DEADLINE_EXCEEDED", "DEADLINE_PASSED", "not_applied")
        lead_again(node)
        assert (await client.execute(b"DBSIZE")).integer == 0


async def test_nothing_is_done_for_a_caller_who_has_gone_while_its_commands_waited() -> None:
    async with serving(leader_wait_ms=PATIENCE_MS) as (node, client):
        lose_leader(node)
        call = client.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"v"))
        stream = client.kv.Pipeline()
        for number in range(3):
            await stream.write(batch(number, f"SET k{number} v"))
        await until(lambda: node.replica.forwarder.calls_pending == 4)
        call.cancel()
        stream.cancel()
        await until(lambda: node.api.gate.running == 0)
        lead_again(node)
        assert (await client.execute(b"DBSIZE")).integer == 0


async def test_callers_of_one_turn_give_up_one_by_one() -> None:
    """Plain Sets of many callers run together, also where they wait."""
    async with serving(leader_wait_ms=PATIENCE_MS) as (node, client):
        await client.kv.Get(kv_pb2.GetRequest())
        lose_leader(node)
        names = ("hasty", "gone", "patient", "late")
        hasty, gone, patient, late = (
            client.kv.Set(kv_pb2.SetRequest(key=name.encode(), value=b"v"), timeout=seconds)
            for name, seconds in zip(names, (4, None, 600, 5), strict=True)
        )
        # A call that is cancelled before the node has received it is not counted.
        await until(lambda: node.replica.forwarder.calls_pending > 0 and node.api.gate.running == len(names))
        gone.cancel()
        assert [(await failure_of(call)).outcome for call in (hasty, late)] == ["not_applied"] * 2
        lead_again(node)
        assert (await patient).applied
        assert [entry.key for entry in (await client.kv.Scan(kv_pb2.ScanRequest())).entries] == [b"patient"]
        await until(lambda: node.api.gate.running == 0)
        assert node.api.gate.requests.size_bytes == 0
        assert node.api.gate.methods["redan.kv.v1.KVService/Set"].by_code == {
            "OK": 1,
            "CANCELLED": 1,
            "DEADLINE_EXCEEDED": 2,
        }


async def test_a_write_that_comes_back_from_a_lost_leadership_is_not_done_for_a_caller_who_has_gone() -> None:
    async with serving(leader_wait_ms=PATIENCE_MS) as (node, client):
        await client.kv.Get(kv_pb2.GetRequest())
        node.log.is_held = True
        first = asyncio.ensure_future(client.kv.Set(kv_pb2.SetRequest(key=b"first")))
        await until(lambda: node.replica.node.proposals_pending > 0)
        gone, stays = (client.kv.Set(kv_pb2.SetRequest(key=key)) for key in (b"gone", b"stays"))
        await until(lambda: node.api.gate.running == 3 and node.replica.router.calls_open > 0)
        lose_leader(node)
        await until(lambda: node.replica.forwarder.calls_pending > 0)
        gone.cancel()
        await until(lambda: node.api.gate.running == 2)
        lead_again(node)
        node.log.release()
        await asyncio.gather(first, stays)
        assert {entry.key for entry in (await client.kv.Scan(kv_pb2.ScanRequest())).entries} == {b"first", b"stays"}


async def test_a_script_that_waits_for_its_turn_does_not_run_for_a_caller_who_has_gone() -> None:
    async with serving() as (node, client):
        node.log.is_held = True
        write = asyncio.ensure_future(client.execute(b"SET", b"first", b"1"))
        await until(lambda: node.replica.node.proposals_pending > 0)
        scripts = node.replica.router.scripts
        call = client.kv.Execute(kv_pb2.ExecuteRequest(args=[b"EVAL", b"return redis.call('SET','k',1)", b"0"]))
        await until(lambda: len(scripts._waiting) == 1)
        call.cancel()
        await until(lambda: not node.api._backend._open or len(node.api._backend._open) == 1)  # type: ignore[union-attr]
        node.log.release()
        await write
        await until(lambda: not scripts._waiting)
        assert (await client.execute(b"DBSIZE")).integer == 1


async def test_what_a_pause_has_held_until_its_deadline_is_not_done_later() -> None:
    async with serving() as (node, client):
        await client.execute(b"CLIENT", b"PAUSE", b"60000", b"WRITE")
        write, count = kv_pb2.SetRequest(key=b"k", value=b"v"), kv_pb2.IncrementRequest(key=b"n")
        cancelled = client.kv.Set(kv_pb2.SetRequest(key=b"cancelled"))
        calls = [client.kv.Set(write, timeout=4), client.kv.Increment(count, timeout=4)]
        for failure in await asyncio.gather(*map(failure_of, calls)):
            assert (failure.reason, failure.outcome) == ("DEADLINE_PASSED", "not_applied")
        cancelled.cancel()
        await until(lambda: node.api.gate.running == 0)
        await client.execute(b"CLIENT", b"UNPAUSE")
        assert (await client.execute(b"DBSIZE")).integer == 0


async def test_a_call_that_arrives_after_its_deadline_is_not_begun() -> None:
    """gRPC itself ends most of them; those that it lets through are refused here."""

    class Context:
        def time_remaining(self) -> float:
            return 0.0

    async with serving() as (node, _client):
        with pytest.raises(DeadlinePassed):
            await node.api.gate.admit(Context())  # type: ignore[arg-type]
