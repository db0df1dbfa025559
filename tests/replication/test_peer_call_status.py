"""With grpc.aio, a peer's call that the node ends while its first response is being sent still gets a status."""

import asyncio
from collections.abc import Callable

import grpc
import pytest

from redan.raft.v1 import raft_pb2
from replication.peer_secret import CHALLENGE, NONCE_BYTES, ClusterSecret
from replication.peer_servicer import SERVICE
from tests.harness.async_waiting import until
from tests.harness.peer_nodes import PeerNode

pytestmark = pytest.mark.parametrize("turns", [0, 1, 2, 5])


def after(turns: int, act: Callable[[], object]) -> None:
    """Act when the running step of the event loop and so many further turns are over."""
    asyncio.get_running_loop().call_soon(lambda: after(turns - 1, act) if turns else act())


async def test_challenge_that_gives_way_to_a_newer_call_gets_a_status(tmp_path, monkeypatch, turns):
    async with (
        PeerNode("n1", tmp_path, secret="correct horse battery staple", is_compiled=False) as node,
        grpc.aio.insecure_channel(node.address) as channel,
    ):
        calls, challenge = node.servicer._unauthenticated, ClusterSecret.challenge

        def challenge_and_evict(*arguments):
            after(turns, lambda: len(calls) and calls.evict())
            return challenge(*arguments)

        monkeypatch.setattr(ClusterSecret, "challenge", challenge_and_evict)
        request = raft_pb2.ChallengeRequest(name="n2", nonce=bytes(NONCE_BYTES))
        call = channel.unary_unary(CHALLENGE)(request.SerializeToString())
        await until(call.done)
        assert await call.code() in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.OK)


async def test_stream_that_is_ended_during_its_greeting_gets_a_status(tmp_path, monkeypatch, turns):
    async with (
        PeerNode("n1", tmp_path / "1", is_compiled=False) as n1,
        PeerNode("n2", tmp_path / "2") as n2,
        grpc.aio.insecure_channel(n1.address) as channel,
    ):
        monkeypatch.setattr(n1.servicer, "_on_greeted", lambda _peer: after(turns, n1.servicer.stop))
        call = channel.stream_stream(f"/{SERVICE}/Exchange")()
        await call.write(raft_pb2.ExchangeRequest(greeting=n2.identity.greeting("n1")).SerializeToString())
        reading = asyncio.ensure_future(call.read())
        await until(call.done)
        assert await call.code() is grpc.StatusCode.ABORTED
        await asyncio.gather(reading, return_exceptions=True)
