"""The resources that a caller without the cluster secret can occupy on the peer port, for every RPC."""

import asyncio
from contextlib import AsyncExitStack, closing

import grpc
import pytest

from redan.raft.v1 import raft_pb2
from replication import peer_secret, peer_servicer
from replication.http2.connecting import host_and_port
from replication.peer_secret import CHALLENGE, NO_MATCH, NONCE_BYTES, NONCE_KEY, PROOF_KEY, ClusterSecret, Unproven
from replication.unauthenticated import Unauthenticated
from tests.harness.async_waiting import until
from tests.harness.peer_nodes import QUICK, WAIT_SECONDS, PeerNode, Proxy
from tests.harness.peer_transports import NEEDS_COMPILED, each_transport  # noqa: F401

SECRET = "correct horse battery staple"
METHODS = [
    f"/{service.full_name}/{method.name}"
    for service in raft_pb2.DESCRIPTOR.services_by_name.values()
    for method in service.methods
]
Code = grpc.StatusCode


@pytest.mark.parametrize("method", METHODS)
@pytest.mark.usefixtures("each_transport")
async def test_peer_port_rejects_large_unauthenticated_request_without_reading_it_all(tmp_path, monkeypatch, method):
    monkeypatch.setattr(peer_servicer, "REFUSAL_SECONDS", 0.02)
    options = QUICK._replace(read_ahead_bytes=256 << 10)
    async with (
        PeerNode("n1", tmp_path, secret=SECRET, options=options) as node,
        Proxy(node.address) as proxy,
        grpc.aio.insecure_channel(proxy.address) as channel,
    ):
        code = await channel.unary_unary(method)(bytes(4 << 20), timeout=WAIT_SECONDS).code()
        if method == CHALLENGE and not node.is_compiled:
            # grpc.aio has one size limit for all methods, as SECURITY.md says.
            assert code is Code.INVALID_ARGUMENT
        else:
            assert code in (Code.UNAUTHENTICATED, Code.RESOURCE_EXHAUSTED)
            assert proxy.bytes_relayed < (70 << 10 if node.is_compiled else 1 << 20)


@pytest.mark.usefixtures("each_transport")
async def test_peer_port_does_not_decompress_a_request(tmp_path):
    request = raft_pb2.ChallengeRequest(name="n2", nonce=bytes(NONCE_BYTES)).SerializeToString()
    async with PeerNode("n1", tmp_path, secret=SECRET) as node, grpc.aio.insecure_channel(node.address) as channel:
        ask = channel.unary_unary(CHALLENGE)
        assert await ask(request * 10, timeout=WAIT_SECONDS).code() is Code.OK
        code = await ask(request * 10, timeout=WAIT_SECONDS, compression=grpc.Compression.Gzip).code()
        assert code not in (Code.OK, Code.DEADLINE_EXCEEDED)


@pytest.mark.usefixtures("each_transport")
async def test_peer_port_ends_unauthenticated_call_that_sends_no_request(tmp_path, monkeypatch):
    monkeypatch.setattr(peer_servicer, "GREETING_SECONDS", 0.05)
    async with PeerNode("n1", tmp_path, secret=SECRET) as node, grpc.aio.insecure_channel(node.address) as channel:
        calls = [channel.stream_stream(method)() for method in METHODS]
        await until(lambda: all(call.done() for call in calls))
        assert {await call.code() for call in calls} == {Code.UNAUTHENTICATED, Code.DEADLINE_EXCEEDED}


@pytest.mark.usefixtures("each_transport")
async def test_pending_unauthenticated_calls_do_not_block_authenticated_peer(tmp_path, monkeypatch):
    monkeypatch.setattr(peer_servicer, "UNAUTHENTICATED_MAX", 2)
    monkeypatch.setattr(peer_servicer, "GREETING_SECONDS", 10 * WAIT_SECONDS)
    monkeypatch.setattr(peer_servicer, "REFUSAL_SECONDS", 10 * WAIT_SECONDS)
    async with (
        PeerNode("n1", tmp_path, secret=SECRET, options=QUICK._replace(rpcs_max=1)) as node,
        grpc.aio.insecure_channel(node.address) as channel,
    ):
        calls = [channel.stream_stream(method)() for method in METHODS]
        await until(lambda: sum(not call.done() for call in calls) <= 2)
        assert (await node.peers.introduce(node.address, raft_pb2.IntroduceRequest(), WAIT_SECONDS)).name == "n1"


@NEEDS_COMPILED
async def test_idle_unauthenticated_connections_neither_block_nor_evict_peers(tmp_path):
    async with (
        PeerNode("n1", tmp_path / "1", secret=SECRET) as n1,
        PeerNode("n2", tmp_path / "2", secret=SECRET, options=QUICK._replace(connections_max=3)) as n2,
        AsyncExitStack() as stack,
    ):
        n1.knows(n2)
        await n1.has_opened(n2)
        for _ in range(6):
            reader, writer = await asyncio.open_connection(*host_and_port(n2.address))
            stack.enter_context(closing(writer))
            await reader.read(1)
        assert (await n1.peers.introduce(n2.address, raft_pb2.IntroduceRequest(), WAIT_SECONDS)).name == "n2"
        assert n1.peers.links["n2"].counts.losses == 0


@pytest.mark.slow
@pytest.mark.usefixtures("each_transport")
async def test_peer_port_closes_idle_unauthenticated_connection_but_keeps_peer_link(tmp_path):
    async with (
        PeerNode("n1", tmp_path / "1", secret=SECRET) as n1,
        PeerNode("n2", tmp_path / "2", secret=SECRET, options=QUICK._replace(greeting_seconds_max=1)) as n2,
        grpc.aio.insecure_channel(n2.address) as channel,
    ):
        n1.knows(n2)
        await n1.has_opened(n2)
        await channel.channel_ready()
        await until(lambda: channel.get_state() is not grpc.ChannelConnectivity.READY)
        assert n1.peers.links["n2"].counts.losses == 0


def test_challenge_flood_from_one_host_does_not_evict_nonce_of_another(monkeypatch):
    monkeypatch.setattr(peer_secret, "ISSUED_MAX", 4)
    secret = ClusterSecret(SECRET)
    nonce = secret.challenge("n2", bytes(NONCE_BYTES), "peer")
    for _ in range(10):
        secret.challenge("n2", bytes(NONCE_BYTES), "other")
    with pytest.raises(Unproven, match=NO_MATCH):
        secret.accept(((NONCE_KEY, nonce), (PROOF_KEY, b"")))


def test_at_limit_of_unauthenticated_connections_busiest_host_loses_its_oldest_one():
    closed = []
    held = Unauthenticated(closed.append)
    for name in ("a1", "b1", "b2", "b3", "c1"):
        held.add(name, name[0], 3)
    assert (closed, list(held)) == (["b1", "b2"], ["a1", "b3", "c1"])
