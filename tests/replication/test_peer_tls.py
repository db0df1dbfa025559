"""Mutual TLS between nodes: a caller needs a certificate from the nodes' CA, and the files can be replaced.

Certificates are made when the tests run.
"""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import grpc
import pytest

from redan.raft.v1 import raft_pb2
from replication.core.messages import Heartbeat
from replication.peer_channel import Dialer, server_credentials
from replication.peer_pems import PeerTls, PemUnusable
from replication.peer_server import PeerServer
from tests.harness.async_waiting import until
from tests.harness.certificates import authority, certificate
from tests.harness.peer_nodes import QUICK, WAIT_SECONDS, PeerNode
from tests.harness.peer_transports import each_transport  # noqa: F401


@pytest.fixture(scope="module")
def pems(tmp_path_factory: pytest.TempPathFactory) -> dict[str, PeerTls]:
    directory = tmp_path_factory.mktemp("pems")
    ours, theirs = authority(directory, "ours"), authority(directory, "theirs")
    return {
        "n1": certificate(directory, "n1", ours),
        "n2": certificate(directory, "n2", ours),
        "stranger": certificate(directory, "stranger", theirs),
        "expired": certificate(directory, "expired", ours, days=-1),
        "forged": certificate(directory, "forged", authority(directory / "forged", "ours")),
    }


@pytest.mark.usefixtures("each_transport")
async def test_peers_with_certificates_from_same_ca_exchange_messages(tmp_path: Path, pems: dict[str, PeerTls]) -> None:
    async with (
        PeerNode("n1", tmp_path / "1", tls=pems["n1"]) as n1,
        PeerNode("n2", tmp_path / "2", tls=pems["n2"]) as n2,
    ):
        n1.knows(n2)
        n2.knows(n1)
        await n1.has_opened(n2)
        n1.peers.send("n2", [Heartbeat(1, 2, 3)])
        await until(lambda: n2.listener.received)


@pytest.mark.usefixtures("each_transport")
async def test_peer_tls_accepts_pem_files_with_bom_and_crlf(tmp_path: Path, pems: dict[str, PeerTls]) -> None:
    saved = PeerTls(tmp_path / "certificate", tmp_path / "key", tmp_path / "authority")
    for source, target in zip(pems["n1"][:3], saved[:3], strict=True):
        target.write_bytes(b"\xef\xbb\xbf" + source.read_bytes().replace(b"\n", b"\r\n"))
    async with PeerNode("n1", tmp_path / "1", tls=saved) as n1, PeerNode("n2", tmp_path / "2", tls=pems["n2"]) as n2:
        n1.knows(n2)
        await n1.has_opened(n2)


@pytest.mark.parametrize("who", ["without TLS", "stranger", "expired", "forged", "without a certificate"])
@pytest.mark.usefixtures("each_transport")
async def test_peer_tls_rejects_caller_without_valid_certificate(
    tmp_path: Path, pems: dict[str, PeerTls], who: str
) -> None:
    async with PeerNode("n1", tmp_path / "1", tls=pems["n1"]) as n1:
        trusted = pems["n1"].authority.read_bytes()
        if who == "without TLS":
            channel = grpc.aio.insecure_channel(n1.address)
        elif who in pems:
            pair = pems[who].key.read_bytes(), pems[who].certificate.read_bytes()
            channel = grpc.aio.secure_channel(n1.address, grpc.ssl_channel_credentials(trusted, *pair))
        else:
            channel = grpc.aio.secure_channel(n1.address, grpc.ssl_channel_credentials(trusted))
        async with channel:
            introduce: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(
                "/redan.raft.v1.RaftService/Introduce"
            )
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await introduce(raft_pb2.IntroduceRequest(name="x").SerializeToString(), timeout=30)
            assert caught.value.code() is grpc.StatusCode.UNAVAILABLE


@pytest.mark.usefixtures("each_transport")
async def test_node_rejects_peer_server_with_certificate_from_another_ca(
    tmp_path: Path, pems: dict[str, PeerTls]
) -> None:
    async with (
        PeerNode("n1", tmp_path / "1", tls=pems["n1"]) as n1,
        PeerNode("n2", tmp_path / "2", tls=pems["stranger"]) as n2,
    ):
        n1.knows(n2)
        await until(lambda: n1.peers.links["n2"].problem)
        assert "UNAVAILABLE" in n1.peers.links["n2"].problem


@pytest.mark.usefixtures("each_transport")
async def test_peer_certificates_are_reloaded_when_their_files_change(tmp_path: Path, pems: dict[str, PeerTls]) -> None:
    directory = tmp_path / "pems"
    directory.mkdir()

    def put(tls: PeerTls) -> PeerTls:
        copies = PeerTls(directory / "crt", directory / "key", directory / "ca")
        for source, target in zip(tls[:3], copies[:3], strict=True):
            shutil.copyfile(source, target)
        return copies

    async with (
        PeerNode("n1", tmp_path / "1", tls=put(pems["stranger"])) as n1,
        PeerNode("n2", tmp_path / "2", tls=pems["n2"]) as n2,
    ):
        n1.knows(n2)
        n2.knows(n1)
        await until(lambda: n1.peers.links["n2"].problem and n2.peers.links["n1"].problem)
        put(pems["n1"])
        await n1.has_opened(n2)
        await n2.has_opened(n1)
        for path in directory.iterdir():
            path.unlink()
        with pytest.raises(OSError, match="No such file"):
            await n1.peers.introduce(n2.address, raft_pb2.IntroduceRequest(), 5)
        # The server goes on with the certificates that it read last.
        response = await n2.peers.introduce(n1.address, raft_pb2.IntroduceRequest(), 5)
        assert response.name == "n1"


def test_peer_server_passes_certificates_to_grpc_again_only_after_they_change(
    tmp_path: Path, pems: dict[str, PeerTls], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each time it gets some, gRPC frees what a handshake in another thread may be using."""
    fetchers = []
    monkeypatch.setattr(grpc, "dynamic_ssl_server_credentials", lambda _first, fetch, **_: fetchers.append(fetch))
    tls = pems["n1"]._replace(authority=Path(shutil.copy(pems["n1"].authority, tmp_path)))
    server_credentials(tls)
    [fetch] = fetchers
    assert fetch() is None
    shutil.copyfile(pems["stranger"].authority, tls.authority)
    assert fetch() is not None
    assert fetch() is None
    tls.authority.unlink()
    assert fetch() is None


@pytest.mark.usefixtures("each_transport")
async def test_peer_server_starts_with_several_listen_addresses(tmp_path: Path, pems: dict[str, PeerTls]) -> None:
    async with PeerNode("n1", tmp_path / "1") as n1:
        server = PeerServer("127.0.0.1:0", n1.servicer, n1.options, pems["n1"])
        # The first address chooses the port, and only on 127.0.0.1 do other tests take ports too.
        await server.start(["127.0.0.1:0", "127.0.0.2:0"])
        try:
            async with await Dialer(QUICK._replace(is_compiled=False), pems["n2"]).channel(server.address) as channel:
                await asyncio.wait_for(channel.channel_ready(), WAIT_SECONDS)
            # The certificate does not name the other address, so only the connection is checked there.
            _, writer = await asyncio.open_connection("127.0.0.2", int(server.address.rpartition(":")[2]))
            writer.close()
            await writer.wait_closed()
        finally:
            await server.stop()


@pytest.mark.usefixtures("each_transport")
async def test_peer_server_fails_to_start_with_unreadable_certificates(
    tmp_path: Path, pems: dict[str, PeerTls]
) -> None:
    garbage = tmp_path / "garbage.pem"
    garbage.write_text("no certificate")
    async with PeerNode("n1", tmp_path / "1") as n1:
        for tls in (
            pems["n1"]._replace(key=tmp_path / "missing.pem"),
            pems["n1"]._replace(certificate=garbage),
        ):
            with pytest.raises(OSError, match=r"missing\.pem|garbage\.pem"):
                await PeerServer("127.0.0.1:0", n1.servicer, n1.options, tls).start()


@pytest.mark.parametrize("which", ["certificate", "key", "authority"])
@pytest.mark.parametrize("content", [None, "no certificate"])
def test_peer_tls_error_names_missing_or_invalid_pem_file(tmp_path: Path, which: str, content: str | None) -> None:
    tls = certificate(tmp_path, "node", authority(tmp_path, "ours"))
    file: Path = getattr(tls, which)
    file.unlink() if content is None else file.write_text(content)
    with pytest.raises(PemUnusable, match=file.name) as unusable:
        server_credentials(tls)
    # Of a certificate and a key that do not go together, OpenSSL does not say which one is wrong.
    assert unusable.value.part == ("certificate" if which == "key" and content is not None else which)
