"""Nodes that share the cluster secret can use every peer RPC. Other callers are rejected, and named in the error."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import grpc
import pytest

from redan.raft.v1 import raft_pb2
from replication import peer_secret
from replication.core.membership import Configuration
from replication.core.messages import Heartbeat, InstallSnapshot
from replication.peer_link import EXCHANGE, LinkBroken, first_response
from replication.peer_secret import (
    CHALLENGE,
    NAME_KEY,
    NO_MATCH,
    NONCE_BYTES,
    NONCE_KEY,
    PROOF_KEY,
    UNNAMED,
    ClusterSecret,
    SecretUnknown,
    Unproven,
    named_by,
)
from replication.peers import FORWARD, PeerEvent
from replication.snapshot_stream import TRANSFER_SNAPSHOT, TransferFailed
from tests.harness.async_waiting import until
from tests.harness.peer_nodes import PeerNode
from tests.harness.peer_transports import each_transport  # noqa: F401
from tests.harness.snapshots import MEMBERS, write_snapshot

SECRET = "correct horse battery staple"
OTHER = "correct horse battery stable"
INTRODUCE = "/redan.raft.v1.RaftService/Introduce"
JOIN = "/redan.raft.v1.RaftService/Join"
METHODS = (EXCHANGE, TRANSFER_SNAPSHOT, FORWARD, INTRODUCE, JOIN)


@pytest.mark.usefixtures("each_transport")
async def test_every_peer_rpc_works_between_nodes_with_same_cluster_secret(tmp_path: Path) -> None:
    async with (
        PeerNode("n1", tmp_path / "1", secret=SECRET) as n1,
        PeerNode("n2", tmp_path / "2", secret=SECRET) as n2,
    ):
        n1.knows(n2)
        n2.knows(n1)
        await n1.has_opened(n2)
        n1.peers.send("n2", [Heartbeat(1, 2, 3)])
        await until(lambda: n2.listener.received)
        assert (await n1.peers.introduce(n2.address, raft_pb2.IntroduceRequest(name="n1"), 30)).name == "n2"
        assert (await n1.peers.join(n2.address, raft_pb2.JoinRequest(name="n1"), 30)).accepted
        n2.servicer.topics["activity"] = lambda _argument: asyncio.sleep(0, b"rows")
        assert await n1.peers.inspect("n2", "activity", 30) == b"rows"
        with pytest.raises(grpc.aio.AioRpcError, match="does not know the topic"):
            await n1.peers.inspect("n2", "weather", 30)
        async with await n1.forwarding("n2") as call:
            call.write(raft_pb2.ForwardRequest(term=1, calls=[raft_pb2.ForwardCall(call_id=4, commands=b"x")]))
            answer = await call.read()
        assert answer is not None
        assert answer.replies[0].replies == b"x"
        write_snapshot(n1.directory, n1.disk)
        n1.peers.send_snapshot("n2", InstallSnapshot(3, 100, 3, MEMBERS))
        await until(lambda: n1.listener.sent)
        assert n1.listener.sent == [("n2", True)]
        assert (n1.refused, n2.refused) == ([], [])


@pytest.mark.parametrize(
    ("own", "theirs", "text"),
    [
        (OTHER, SECRET, NO_MATCH),
        ("", SECRET, "it has no cluster secret, and this node has one"),
        (SECRET, "", "it has a cluster secret, and this node has none"),
    ],
    ids=["another", "none here", "none there"],
)
@pytest.mark.usefixtures("each_transport")
async def test_cluster_secret_mismatch_rejects_peer_rpcs_and_is_reported_on_both_nodes(
    tmp_path: Path, own: str, theirs: str, text: str
) -> None:
    async with PeerNode("n1", tmp_path / "1", secret=own) as n1, PeerNode("n2", tmp_path / "2", secret=theirs) as n2:
        refused = f"UNAUTHENTICATED: n2 refuses n1: {text}"
        n1.knows(n2)
        await until(lambda: n1.peers.links["n2"].problem)
        assert n1.peers.links["n2"].problem == refused
        assert (PeerEvent.UNREACHABLE, "n2", refused) in n1.listener.events
        assert set(n2.refused) == {("n1", text)}
        if not theirs:
            return  # what a node without a secret refuses is the question for a number, and all calls begin with it
        calls: list[Callable[[], Awaitable[object]]] = [
            lambda: n1.peers.introduce(n2.address, raft_pb2.IntroduceRequest(name="n1"), 30),
            lambda: n1.peers.join(n2.address, raft_pb2.JoinRequest(name="n1"), 30),
            lambda: n1.peers.inspect("n2", "activity", 30),
        ]
        for call in calls:
            with pytest.raises(grpc.aio.AioRpcError, match=text) as caught:
                await call()
            assert caught.value.code() is grpc.StatusCode.UNAUTHENTICATED
        with pytest.raises(LinkBroken, match=f"n2 takes no commands: UNAUTHENTICATED: .*{text}"):
            await n1.peers.open_forward("n2")
        write_snapshot(n1.directory, n1.disk)
        with pytest.raises(TransferFailed, match=text):
            await n1.sender.send("n2", n2.address, InstallSnapshot(3, 100, 3, MEMBERS))
        assert set(n2.refused) == {("n1", text)}
        assert not n2.listener.received
        assert not n2.listener.snapshots


@pytest.mark.usefixtures("each_transport")
async def test_peer_with_wrong_secret_receives_rejection_reason_despite_slow_handshake(tmp_path, monkeypatch):
    async def write_late(call, request, proof):
        await asyncio.sleep(0.2)
        return await first_response(call, request, proof)

    monkeypatch.setattr("replication.peers.first_response", write_late)
    async with PeerNode("n1", tmp_path / "1", secret=OTHER) as n1, PeerNode("n2", tmp_path / "2", secret=SECRET) as n2:
        n1.knows(n2)
        with pytest.raises(LinkBroken, match=f"UNAUTHENTICATED: .*{NO_MATCH}"):
            await n1.peers.open_forward("n2")


@pytest.mark.usefixtures("each_transport")
async def test_node_rejects_server_that_cannot_prove_cluster_secret(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with (
        PeerNode("n1", tmp_path / "1", secret=SECRET) as n1,
        PeerNode("n2", tmp_path / "2", secret=OTHER) as impostor,
    ):
        # One that lets everybody in, to learn what they say.
        monkeypatch.setattr(ClusterSecret, "accept", lambda _self, _metadata: b"\0" * NONCE_BYTES)
        n1.knows(impostor)
        await until(lambda: n1.peers.links["n2"].problem)
        assert n1.peers.links["n2"].problem == "the node that answers does not know the cluster secret"
        with pytest.raises(OSError, match="does not know the cluster secret"):
            await n1.peers.introduce(impostor.address, raft_pb2.IntroduceRequest(name="n1"), 30)
        with pytest.raises(OSError, match="does not know the cluster secret"):
            await n1.peers.join(impostor.address, raft_pb2.JoinRequest(name="n1"), 30)
        with pytest.raises(LinkBroken, match="does not know the cluster secret"):
            await n1.peers.open_forward("n2")
        assert not n1.peers.links["n2"].is_open


@pytest.mark.usefixtures("each_transport")
async def test_peers_connect_after_restart_with_correct_cluster_secret(tmp_path: Path) -> None:
    async with PeerNode("n2", tmp_path / "2", secret=SECRET) as n2:
        async with PeerNode("n1", tmp_path / "1", secret=OTHER) as n1:
            n1.knows(n2)
            n2.knows(n1)
            await until(lambda: n2.refused)
            port = int(n1.address.rpartition(":")[2])
        async with PeerNode("n1", tmp_path / "1", port=port, incarnation=2, secret=SECRET) as n1:
            n1.knows(n2)
            await n1.has_opened(n2)
            await n2.has_opened(n1)


@pytest.mark.parametrize("method", METHODS)
@pytest.mark.usefixtures("each_transport")
async def test_peer_rpc_is_rejected_when_proof_of_cluster_secret_is_missing_or_replayed(
    tmp_path: Path, method: str
) -> None:
    async with PeerNode("n1", tmp_path / "1", secret=SECRET) as n1, grpc.aio.insecure_channel(n1.address) as channel:

        async def refusal(metadata: tuple[tuple[str, str | bytes], ...]) -> str:
            if method in (INTRODUCE, JOIN):
                answer = channel.unary_unary(method)(b"", metadata=metadata, timeout=30)
            else:
                stream = channel.stream_stream(method)(metadata=metadata, timeout=30)
                await stream.write(b"")
                answer = stream.read()
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await answer
            assert caught.value.code() is grpc.StatusCode.UNAUTHENTICATED
            return caught.value.details() or ""

        assert await refusal(()) == f"n1 refuses {UNNAMED}: it has no cluster secret, and this node has one"
        spoken = ((NAME_KEY, "a b"), (NONCE_KEY, b"0" * NONCE_BYTES), (PROOF_KEY, b""))
        assert "is late or repeated" in await refusal(spoken)
        proof = await ClusterSecret(SECRET).prove(channel, "n2", 30)
        assert n1.secret is not None
        n1.secret.accept(proof.metadata)
        assert "is late or repeated" in await refusal(proof.metadata)


def answered(secret: ClusterSecret, name: str = "n2") -> tuple[tuple[str, str | bytes], ...]:
    """Return the metadata of a call that was proven to a node with this very secret."""
    mine = b"m" * NONCE_BYTES
    theirs = secret.challenge(name, mine)
    return ((NONCE_KEY, theirs), (PROOF_KEY, secret._proofs(peer_secret.DIALS, name, mine, theirs)[0]))


def test_cluster_secret_nonce_is_accepted_only_once() -> None:
    secret = ClusterSecret(SECRET)
    metadata = answered(secret)
    assert len(secret.accept(metadata)) == NONCE_BYTES
    with pytest.raises(Unproven, match="repeated"):
        secret.accept(metadata)


def test_cluster_secret_nonce_expires_after_one_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = 1000.0
    monkeypatch.setattr(peer_secret, "monotonic", lambda: now_s)
    secret = ClusterSecret(SECRET)
    early, late = answered(secret), answered(secret)
    now_s += peer_secret.ISSUED_SECONDS
    secret.accept(early)
    now_s += 0.001
    with pytest.raises(Unproven, match="is late"):
        secret.accept(late)


def test_oldest_nonce_for_peer_authentication_is_dropped_when_too_many_are_unused() -> None:
    secret = ClusterSecret(SECRET)
    first = answered(secret)
    others = [answered(secret) for _ in range(peer_secret.ISSUED_MAX)]
    assert len(secret._issued) == peer_secret.ISSUED_MAX
    with pytest.raises(Unproven):
        secret.accept(first)
    secret.accept(others[0])


def test_cluster_secret_proof_of_server_is_not_accepted_as_client_proof() -> None:
    secret = ClusterSecret(SECRET)
    mine = b"m" * NONCE_BYTES
    theirs = secret.challenge("n2", mine)
    (mirrored,) = secret._proofs(peer_secret.ANSWERS, "n2", mine, theirs)
    with pytest.raises(Unproven, match=NO_MATCH):
        secret.accept(((NONCE_KEY, theirs), (PROOF_KEY, mirrored)))


@pytest.mark.parametrize("nonce", [b"", b"0" * (NONCE_BYTES - 1), b"0" * (NONCE_BYTES + 1)])
def test_cluster_secret_challenge_rejects_nonce_of_wrong_length(nonce: bytes) -> None:
    with pytest.raises(Unproven, match=f"has {len(nonce)} bytes, and 32 are required"):
        ClusterSecret(SECRET).challenge("n2", nonce)


@pytest.mark.parametrize("name", ["", "a b", "n2\n", "x" * 64, "x" * 1_000_000])
def test_cluster_secret_challenge_rejects_invalid_node_name_and_stores_nothing(name: str) -> None:
    secret = ClusterSecret(SECRET)
    with pytest.raises(Unproven, match="sent an invalid node name"):
        secret.challenge(name, b"m" * NONCE_BYTES)
    assert not secret._issued


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (b"\xff", "the answer is not a redan.raft.v1.ChallengeResponse"),
        (b"", "the nonce of the responding node has 0 bytes, not 32"),
        (raft_pb2.ChallengeResponse(nonce=b"0" * 33).SerializeToString(), "has 33 bytes, not 32"),
    ],
    ids=["garbage", "nothing", "too long"],
)
@pytest.mark.usefixtures("each_transport")
async def test_malformed_challenge_response_fails_peer_authentication(tmp_path: Path, answer: bytes, text: str) -> None:
    async def challenge(_raw: bytes, _context: object) -> bytes:
        return answer

    handlers: dict[str, Any] = {"Challenge": grpc.unary_unary_rpc_method_handler(challenge)}
    server = grpc.aio.server()
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("redan.raft.v1.RaftService", handlers),))
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    await server.start()
    try:
        async with PeerNode("n1", tmp_path / "1", secret=SECRET) as n1:
            with pytest.raises(SecretUnknown, match=text):
                await n1.peers.introduce(address, raft_pb2.IntroduceRequest(name="n1"), 30)
            configuration = Configuration(("n1", "n2"), addresses={"n1": n1.address, "n2": address})
            n1.peers.peers_changed(configuration)
            await until(lambda: n1.peers.links["n2"].problem)
            assert text in n1.peers.links["n2"].problem
    finally:
        await server.stop(None)


def test_repr_and_str_do_not_reveal_cluster_secret() -> None:
    secret = ClusterSecret(SECRET)
    assert SECRET not in repr(secret) + str(secret) + str(vars(type(secret)))


@pytest.mark.parametrize(("given", "shown"), [("n2", "n2"), ("", UNNAMED), ("a b", UNNAMED), ("x" * 64, UNNAMED)])
def test_invalid_caller_name_is_replaced_by_placeholder_in_peer_errors(given: str, shown: str) -> None:
    assert named_by(((NAME_KEY, given),)) == shown
    assert named_by(()) == UNNAMED


@pytest.mark.usefixtures("each_transport")
async def test_malformed_challenge_request_is_rejected(tmp_path: Path) -> None:
    async with PeerNode("n1", tmp_path / "1", secret=SECRET) as n1, grpc.aio.insecure_channel(n1.address) as channel:
        ask: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(CHALLENGE)
        with pytest.raises(grpc.aio.AioRpcError, match=r"not a redan\.raft\.v1\.ChallengeRequest"):
            await ask(b"\xff")
        with pytest.raises(grpc.aio.AioRpcError, match="0 bytes, and 32 are required"):
            await ask(raft_pb2.ChallengeRequest(name="n2").SerializeToString())
