"""Streams between shards carry messages in order on both transports, and only for nodes that know the secret."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest

from replication.peer_channel import Dialer, PeerOptions
from replication.peer_greeting import NodeIdentity
from replication.peer_pems import PeerTls
from replication.peer_secret import ClusterSecret
from replication.peer_server import PeerServer
from replication.peer_servicer import PeerServicer
from replication.shard_streams import ShardStream, ShardStreams
from tests.harness.certificates import authority, certificate
from tests.replication.test_peer_aliases import ALIAS, ALIASES, NAME, names  # noqa: F401

each_transport = pytest.mark.parametrize(
    "options", [PeerOptions(), PeerOptions(is_compiled=False)], ids=["default", "grpc.aio"]
)


class Inbox(asyncio.Queue):
    """Gets the messages as bytes, and the end as text."""

    received = ended = asyncio.Queue.put_nowait
    stream: ShardStream


@asynccontextmanager
async def dialed(
    options: PeerOptions, secret: str, tls: tuple[PeerTls, PeerTls] | None = None
) -> AsyncIterator[tuple[Inbox, Inbox]]:
    """Yield the two ends of a stream to a node with the secret "right". With TLS, only its alias resolves."""
    ours, theirs = Inbox(), Inbox()

    def accept(stream: ShardStream) -> Inbox:
        theirs.stream = stream
        return theirs

    streams = ShardStreams(Dialer(options, tls and tls[0], name="a", secret=ClusterSecret(secret), aliases=ALIASES))
    streams.accept = accept
    servicer = PeerServicer(NodeIdentity("b", 1), introduce=Mock(), join=Mock(), secret=ClusterSecret("right"))
    servicer.attach(Mock())
    servicer.serve_link = streams.serve
    server = PeerServer("127.0.0.1:0", servicer, options, tls=tls and tls[1])
    await server.start()
    try:
        ours.stream = streams.dial(server.address.replace("127.0.0.1", NAME) if tls else server.address, ours)
        yield ours, theirs
    finally:
        await streams.stop()
        await server.stop()


@each_transport
@pytest.mark.parametrize("closer", [0, 1], ids=["dialer closes", "acceptor closes"])
async def test_stream_between_shards_delivers_messages_in_order_until_one_side_closes(
    options: PeerOptions, closer: int
) -> None:
    messages = [b"first", bytes(3_000_000), b"", b"last"]
    async with dialed(options, "right") as ends:
        for sender, receiver in (ends, ends[::-1]):
            for message in messages:
                sender.stream.send(message)
            assert [await receiver.get() for _ in messages] == messages
            assert sender.stream.queued_bytes == 0
        ends[closer].stream.close()
        assert isinstance(await ends[1 - closer].get(), str)
    assert [end.qsize() for end in ends] == [0, 0]


@each_transport
async def test_stream_between_shards_delivers_nothing_if_cluster_secret_is_wrong(options: PeerOptions) -> None:
    async with dialed(options, "wrong") as (ours, theirs):
        ours.stream.send(b"first")
        assert "cluster secret does not match" in await ours.get()
    assert theirs.empty()


@each_transport
@pytest.mark.parametrize("signer", ["ours", "foreign"])
async def test_shards_connect_through_dns_alias_only_with_trusted_certificate(options, signer, names, tmp_path):  # noqa: F811
    names[ALIAS] = "127.0.0.1"
    signers = {name: authority(tmp_path, name) for name in {"ours", signer}}
    dialer = PeerTls(*certificate(tmp_path, "a", signers[signer])[:2], signers["ours"])
    acceptor = certificate(tmp_path, "b", signers["ours"], host=f"DNS:{NAME}")
    async with dialed(options, "right", (dialer, acceptor)) as (ours, theirs):
        ours.stream.send(b"first")
        if signer == "ours":
            assert await theirs.get() == b"first"
            theirs.stream.send(bytes(3_000_000))
            assert await ours.get() == bytes(3_000_000)
        else:
            assert isinstance(await ours.get(), str)
            assert theirs.empty()
