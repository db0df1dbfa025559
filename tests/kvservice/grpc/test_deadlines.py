"""Tests of gRPC calls that time out or are cancelled before their commands have run."""

from __future__ import annotations

import asyncio

import pytest

from kvservice.dispatch import router
from kvservice.dispatch.limits import throttle
from kvservice.errors import DeadlinePassed
from kvservice.grpc import session
from kvservice.protocol.session import Hold
from redan.kv.v1 import kv_pb2
from tests.harness.async_waiting import until
from tests.kvservice.dispatch.limits.test_throttle import slow_writes, use_up_tokens
from tests.kvservice.grpc.local_node import LocalNode, failure_of, serving
from tests.kvservice.grpc.test_pipeline import batch
from tests.kvservice.grpc.test_read_modes import lose_leader

PATIENCE_MS = 60_000


@pytest.fixture(autouse=True)
def _long_way_back(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the node fail a call at half its deadline, so that its error arrives in time even on a busy machine."""
    monkeypatch.setattr(session, "RESPONSE_SHARE", 0.5)
    monkeypatch.setattr(session, "RESPONSE_SECONDS_MAX", PATIENCE_MS)


def lead_again(node: LocalNode) -> None:
    node.replica.status.node.reads_at_once = True
    node.replica.runner.on_leadership(None, True, node.replica.status.node.term)


async def test_grpc_write_waiting_for_leader_fails_at_deadline_as_not_applied() -> None:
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


async def test_grpc_write_cancelled_while_waiting_for_leader_is_not_applied() -> None:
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


async def test_grpc_set_calls_in_one_batch_time_out_and_are_cancelled_independently() -> None:
    """Plain Set calls of many clients are batched, even while they wait for a leader."""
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


async def test_cancelled_grpc_write_is_not_retried_after_leadership_loss(monkeypatch: pytest.MonkeyPatch) -> None:
    # Otherwise a call that waits a few milliseconds behind the first is proposed, and can no longer be withdrawn.
    monkeypatch.setattr(router, "APPLY_SECONDS", PATIENCE_MS)
    monkeypatch.setattr(router, "APPLY_SECONDS_MAX", PATIENCE_MS)
    async with serving(leader_wait_ms=PATIENCE_MS) as (node, client):
        await client.kv.Get(kv_pb2.GetRequest())
        node.log.is_held = True
        first = asyncio.ensure_future(client.kv.Set(kv_pb2.SetRequest(key=b"first")))
        await until(lambda: node.replica.status.node.proposals_pending > 0)
        gone = client.kv.Set(kv_pb2.SetRequest(key=b"gone"))
        await until(lambda: node.api.gate.running == 2)
        await asyncio.sleep(0.05)
        stays = client.kv.Set(kv_pb2.SetRequest(key=b"stays"))
        await until(lambda: node.api.gate.running == 3 and node.replica.router.calls_open > 0)
        lose_leader(node)
        await until(lambda: node.replica.forwarder.calls_pending > 0)
        gone.cancel()
        await until(lambda: node.api.gate.running == 2)
        lead_again(node)
        node.log.release()
        await asyncio.gather(first, stays)
        assert {entry.key for entry in (await client.kv.Scan(kv_pb2.ScanRequest())).entries} == {b"first", b"stays"}


async def test_queued_script_does_not_run_after_its_grpc_call_is_cancelled() -> None:
    async with serving() as (node, client):
        node.log.is_held = True
        write = asyncio.ensure_future(client.execute(b"SET", b"first", b"1"))
        await until(lambda: node.replica.status.node.proposals_pending > 0)
        scripts = node.replica.router.scripts
        call = client.kv.Execute(kv_pb2.ExecuteRequest(args=[b"EVAL", b"return redis.call('SET','k',1)", b"0"]))
        await until(lambda: len(scripts._waiting) == 1)
        call.cancel()
        await until(lambda: node.api.gate.running == 1)
        node.log.release()
        await write
        await until(lambda: not scripts._waiting)
        assert (await client.execute(b"DBSIZE")).integer == 1


async def test_grpc_write_that_times_out_during_client_pause_is_not_applied_later() -> None:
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


async def test_grpc_write_that_any_hold_keeps_until_its_deadline_fails_as_not_applied() -> None:
    async with serving() as (node, client):
        submit = node.connections.submit
        # These two end by themselves, because a new call has nothing pending.
        reasons = [reason for reason in Hold if reason not in (Hold.CALLS, Hold.PIPELINE)]
        # Calls for different databases share no batch.
        requests = [kv_pb2.IncrementRequest(database=number, key=b"n") for number in range(len(reasons))]
        calls = [client.kv.Increment(request, timeout=4) for request in requests]

        def hold_and_submit(session, *arguments):
            node.replica.holds.hold(session, reasons.pop())
            submit(session, *arguments)

        node.connections.submit = hold_and_submit
        for failure in await asyncio.gather(*map(failure_of, calls)):
            assert (failure.reason, failure.outcome) == ("DEADLINE_PASSED", "not_applied")
        node.connections.submit = submit
        assert not any(db.key_count for db in node.machine.databases)


async def test_slowed_grpc_write_that_times_out_is_not_applied_later(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(throttle, "WAIT_SECONDS_MAX", PATIENCE_MS)
    async with serving() as (node, client):
        # After its first call, a connection's SETs would take the fast path.
        await client.kv.Set(kv_pb2.SetRequest(key=b"first"))
        use_up_tokens(node.replica)
        failure = await failure_of(client.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"v"), timeout=4))
        assert (failure.reason, failure.outcome) == ("DEADLINE_PASSED", "not_applied")
        slow_writes(node.replica, 0)
        await until(lambda: not node.replica.holds.sessions(Hold.THROTTLE))
        await client.execute(b"DEL", b"first")
        assert (await client.execute(b"DBSIZE")).integer == 0


async def test_grpc_call_arriving_after_its_deadline_is_rejected() -> None:
    """gRPC itself ends most such calls. The node rejects those that it lets through."""

    class Context:
        def time_remaining(self) -> float:
            return 0.0

        def invocation_metadata(self) -> tuple[()]:
            return ()

    async with serving() as (node, _client):
        with pytest.raises(DeadlinePassed):
            await node.api.gate.admit(Context())  # type: ignore[arg-type]
