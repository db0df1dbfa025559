"""The compiled transport and grpc.aio talk to each other, accept the same certificates, and bound the same things."""

from __future__ import annotations

import asyncio
import ctypes
import random
import socket
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
import uvloop
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa

from redan.raft.v1 import raft_pb2
from replication.busy_peers import BusyPeers
from replication.core.messages import AppendEntries, AppendPiece, Entry, EntryKind, Heartbeat, InstallSnapshot
from replication.http2 import connecting
from replication.peer_link import EXCHANGE
from replication.peer_pems import PeerTls
from replication.peer_servicer import ForwardStream
from tests.harness.async_waiting import until
from tests.harness.certificates import authority, certificate
from tests.harness.peer_nodes import QUICK, WAIT_SECONDS, PeerNode, Proxy, closed_port
from tests.harness.peer_transports import NEEDS_COMPILED
from tests.harness.snapshots import MEMBERS, write_snapshot

pytestmark = NEEDS_COMPILED
ONLY_SIGNS_CERTIFICATES = x509.KeyUsage(
    *[False] * 5, key_cert_sign=True, crl_sign=False, encipher_only=False, decipher_only=False
)

SECRET = "correct horse battery staple"
HEARTBEAT = Heartbeat(3, 100, 7)
MEBIBYTE = 1024 * 1024
PAIRS = pytest.mark.parametrize(
    ("client", "server"),
    [(True, True), (True, False), (False, True)],
    ids=["both compiled", "compiled client", "compiled server"],
)


@pytest.fixture(scope="module")
def signer(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return authority(tmp_path_factory.mktemp("pems"), "ours")


@pytest.fixture(scope="module")
def pems(signer: Path) -> PeerTls:
    return certificate(signer.parent, "node", signer)


@pytest.fixture(params=["plain", "TLS"])
def tls(request: pytest.FixtureRequest, pems: PeerTls) -> PeerTls | None:
    return pems if request.param == "TLS" else None


@asynccontextmanager
async def linked(folder: Path, client: bool, server: bool, **settings: Any) -> AsyncIterator[tuple[PeerNode, PeerNode]]:
    async with (
        PeerNode("n1", folder / "1", is_compiled=client, **settings) as n1,
        PeerNode("n2", folder / "2", is_compiled=server, **settings) as n2,
    ):
        n1.knows(n2)
        await n1.has_opened(n2)
        yield n1, n2


def append(payload: bytes, index: int = 100) -> AppendEntries:
    return AppendEntries(3, index - 1, 3, 98, [Entry(3, index, EntryKind.COMMANDS, 1000, payload)], 7)


@pytest.mark.slow
@PAIRS
@pytest.mark.parametrize("secret", ["", SECRET], ids=["no secret", "secret"])
async def test_every_peer_rpc_works_between_c_extension_and_python_grpc_library(
    tmp_path: Path, client: bool, server: bool, tls: PeerTls | None, secret: str
) -> None:
    async with linked(tmp_path, client, server, tls=tls, secret=secret) as (n1, n2):
        n1.peers.send("n2", [HEARTBEAT])
        await until(lambda: n2.listener.received)
        assert (await n1.peers.introduce(n2.address, raft_pb2.IntroduceRequest(name="n1"), 30)).name == "n2"
        with pytest.raises(grpc.aio.AioRpcError, match="who joins has a name"):
            await n1.peers.join(n2.address, raft_pb2.JoinRequest(), 30)
        n2.servicer.topics["echo"] = lambda argument: asyncio.sleep(0, argument)
        assert await n1.peers.inspect("n2", "echo", 30, b"x" * MEBIBYTE) == b"x" * MEBIBYTE
        async with await n1.forwarding("n2") as stream:
            stream.write(raft_pb2.ForwardRequest(term=4))
            assert await stream.read() == raft_pb2.ForwardResponse(term=4)
        write_snapshot(n1.directory, n1.disk)
        n1.peers.send_snapshot("n2", InstallSnapshot(3, 100, 3, MEMBERS))
        await until(lambda: n1.listener.sent)
        assert n1.listener.sent == [("n2", True)]
        assert n1.peers.links["n2"].counts.losses == 0


@PAIRS
async def test_reason_for_rejecting_peer_arrives_intact_with_c_extension_and_python_grpc_library(
    tmp_path: Path, client: bool, server: bool
) -> None:
    async with (
        PeerNode("n1", tmp_path / "1", is_compiled=client) as n1,
        PeerNode("n2", tmp_path / "2", is_compiled=server, cluster_id="größer %41") as n2,
    ):
        n1.knows(n2)
        await until(lambda: n1.peers.links["n2"].problem)
        assert n1.peers.links["n2"].problem == "FAILED_PRECONDITION: n1 belongs to cluster c1, and n2 to größer %41"


@pytest.mark.slow
@PAIRS
async def test_peer_messages_of_any_size_pass_small_flow_control_window_both_ways(
    tmp_path: Path, client: bool, server: bool, tls: PeerTls | None
) -> None:
    source = random.Random(1)
    sizes = [*range(16360, 16390), *(int(2 ** source.uniform(0, 18)) for _ in range(100)), 3 * MEBIBYTE]
    payloads = [source.randbytes(size) for size in sizes]
    options = QUICK._replace(read_ahead_bytes=100_000)
    async with (
        linked(tmp_path, client, server, tls=tls, options=options) as (n1, _),
        await n1.forwarding("n2") as stream,
    ):
        for payload in payloads:
            stream.write(raft_pb2.ForwardRequest())
            stream.write(raft_pb2.ForwardRequest(calls=[raft_pb2.ForwardCall(commands=payload)]))
        for payload in payloads:
            assert await stream.read() == raft_pb2.ForwardResponse()
            assert await stream.read() == raft_pb2.ForwardResponse(replies=[raft_pb2.ForwardReply(replies=payload)])


@pytest.mark.slow
@PAIRS
async def test_heartbeat_overtakes_large_entry_and_both_reach_peer(
    tmp_path: Path, client: bool, server: bool, tls: PeerTls | None
) -> None:
    sent = [append(random.Random(1).randbytes(MEBIBYTE + 1) * 40), HEARTBEAT]
    async with linked(tmp_path, client, server, tls=tls) as (n1, n2):
        n1.peers.send("n2", sent)
        await until(lambda: ("n1", 1, sent[0]) in n2.listener.received)
        whole = [each for each in n2.listener.received if not isinstance(each[2], AppendPiece)]
        assert whole == [("n1", 1, message) for message in reversed(sent)]


@PAIRS
async def test_peer_message_above_size_limit_ends_its_stream(tmp_path: Path, client: bool, server: bool) -> None:
    async with (
        PeerNode("n1", tmp_path / "1", is_compiled=client) as n1,
        PeerNode("n2", tmp_path / "2", is_compiled=server, options=QUICK._replace(message_bytes_max=1000)) as n2,
    ):
        n1.knows(n2)
        await n1.has_opened(n2)
        n1.peers.send("n2", [append(b"x" * 1000)])
        await until(lambda: n1.peers.links["n2"].counts.connects == 2)
        assert n2.listener.received == []


@PAIRS
async def test_flow_control_pauses_forwarding_while_leader_does_not_read(
    tmp_path: Path, client: bool, server: bool
) -> None:
    may_read, received, sent = asyncio.Event(), list[raft_pb2.ForwardRequest](), 0

    async def serve(stream: ForwardStream) -> None:
        await may_read.wait()
        await stream.pump(received.append, lambda: None).run()

    def next_request() -> bytes | None:
        nonlocal sent
        sent += 1
        return raft_pb2.ForwardRequest(origin=b"x" * 100_000).SerializeToString() if sent <= 100 else None

    options = QUICK._replace(read_ahead_bytes=MEBIBYTE)
    async with linked(tmp_path, client, server, options=options, forward=serve) as (n1, n2):
        call = await n1.peers.open_forward("n2")
        running = asyncio.ensure_future(call.pump(lambda _response: None, next_request).run())
        for count in range(1, 30):
            n1.peers.send("n2", [HEARTBEAT])
            await until(lambda count=count: len(n2.listener.received) == count)  # type: ignore[misc]
        assert 0 < sent < 30
        may_read.set()
        await until(lambda: len(received) == 100)
        running.cancel()
        await asyncio.wait([running])
        await call.close()


@PAIRS
async def test_keepalive_pings_keep_idle_peer_link_and_close_stalled_one(
    tmp_path: Path, client: bool, server: bool
) -> None:
    options = QUICK._replace(keepalive_seconds=0.3)
    async with (
        PeerNode("n1", tmp_path / "1", is_compiled=client, options=options) as n1,
        PeerNode("n2", tmp_path / "2", is_compiled=server, options=options) as n2,
        Proxy(n2.address) as proxy,
    ):
        n1.knows(n2, at={"n2": proxy.address})
        await n1.has_opened(n2)
        # A ping and its answer are 17 bytes each. gRPC's core would close the connection at the third early one.
        relayed = proxy.bytes_relayed
        await until(lambda: proxy.bytes_relayed >= relayed + 5 * 34)
        assert n1.peers.links["n2"].counts.losses == 0
        proxy.stall()
        await until(lambda: n1.peers.links["n2"].counts.losses and not n2.servicer.has_stream_from("n1"))


# -- a blocked event loop ----------------------------------------------------------------------------------------------


@contextmanager
def node_in_a_thread(node: Callable[[], PeerNode]) -> Iterator[tuple[PeerNode, asyncio.AbstractEventLoop]]:
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        started = asyncio.run_coroutine_threadsafe(node().__aenter__(), loop).result(WAIT_SECONDS)
        yield started, loop
        asyncio.run_coroutine_threadsafe(started.stop(), loop).result(WAIT_SECONDS)
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


@pytest.mark.parametrize("client", [True, False], ids=["compiled client", "grpc.aio client"])
async def test_peer_with_blocked_event_loop_is_reported_busy_and_loses_no_message(
    tmp_path: Path, client: bool, tls: PeerTls | None
) -> None:
    probes: list[asyncio.Future[None]] = []
    busy: list[str] = []
    blocked, release = threading.Event(), threading.Event()
    # More than the window, so the probe has to pass what the blocked node does not read.
    options = QUICK._replace(read_ahead_bytes=MEBIBYTE)
    sent = [append(b"x" * 100_000, index) for index in range(1, 30)]
    with node_in_a_thread(lambda: PeerNode("n2", tmp_path / "2", tls=tls, options=options)) as (n2, loop):
        async with PeerNode("n1", tmp_path / "1", is_compiled=client, tls=tls) as n1:
            n1.knows(n2)
            await n1.has_opened(n2)
            loop.call_soon_threadsafe(lambda: (blocked.set(), release.wait(WAIT_SECONDS)))
            await until(blocked.is_set)
            n1.peers.send("n2", sent)
            BusyPeers(lambda probe: probes.append(asyncio.ensure_future(probe))).probe(
                n1.peers.links["n2"], busy.append
            )
            await until(lambda: len(busy) >= 2)
            release.set()
            await asyncio.gather(*probes)
            await until(lambda: len(n2.listener.received) == len(sent))
            assert [message for _, _, message in n2.listener.received] == sent
            assert n1.peers.links["n2"].counts.losses == 0


async def test_peer_connection_in_c_extension_survives_gil_being_held_longer_than_keepalive(
    tmp_path: Path, tls: PeerTls | None
) -> None:
    async with linked(tmp_path, True, True, tls=tls, options=QUICK._replace(keepalive_seconds=0.2)) as (n1, n2):
        # A call through PyDLL keeps the GIL.
        ctypes.PyDLL(None).usleep(700_000)
        n1.peers.send("n2", [HEARTBEAT])
        await until(lambda: n2.listener.received)
        assert n1.peers.links["n2"].counts.losses == 0


# -- certificates ------------------------------------------------------------------------------------------------------


async def is_reached(folder: Path, own: PeerTls, other: PeerTls, host: str, *, client: bool, server: bool) -> bool:
    async with (
        PeerNode("n1", folder / "1", is_compiled=client, tls=own) as n1,
        PeerNode("n2", folder / "2", is_compiled=server, tls=other) as n2,
    ):
        try:
            await n1.peers.introduce(n2.address.replace("127.0.0.1", host), raft_pb2.IntroduceRequest(), 30)
        except grpc.aio.AioRpcError as error:
            if error.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.UNAUTHENTICATED):
                raise
            return False
        return True


@pytest.mark.parametrize(
    ("common_name", "names", "host", "is_accepted"),
    [
        ("node", "IP:127.0.0.1", "127.0.0.1", True),
        ("node", "IP:127.0.0.2", "127.0.0.1", False),
        ("node", "DNS:127.0.0.1", "127.0.0.1", True),
        ("node", "DNS:*.0.0.1", "127.0.0.1", False),
        ("node", "DNS:other,DNS:LocalHost", "localhost", True),
        ("node", "DNS:local*", "localhost", False),
        ("node", "IP:127.0.0.1", "localhost", False),
        ("localhost", "", "localhost", True),
        ("localhost", "IP:127.0.0.1", "localhost", False),
        ("127.0.0.1", "", "127.0.0.1", False),
    ],
)
@pytest.mark.parametrize("client", [True, False], ids=["compiled", "grpc.aio"])
async def test_peer_certificate_must_match_dialed_host(
    tmp_path: Path, pems: PeerTls, common_name: str, names: str, host: str, is_accepted: bool, client: bool
) -> None:
    other = certificate(tmp_path, common_name, pems.authority, host=names)
    assert await is_reached(tmp_path, pems, other, host, client=client, server=True) == is_accepted


@pytest.mark.parametrize(
    ("name", "host", "is_accepted"),
    [
        ("*.redan.test", "n2.redan.test", True),
        ("*.redan.test", "n2.redan.test.", True),
        ("*.redan.test", "a.n2.redan.test", False),
        ("*.redan.test", "redan.test", False),
        ("*.test", "redan.test", False),
        ("n*.redan.test", "n2.redan.test", False),
    ],
)
async def test_wildcard_in_peer_certificate_matches_exactly_one_dns_label(
    tmp_path: Path, pems: PeerTls, monkeypatch: pytest.MonkeyPatch, name: str, host: str, is_accepted: bool
) -> None:
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _host, *rest, **more: resolve("127.0.0.1", *rest, **more))
    other = certificate(tmp_path, "node", pems.authority, host=f"DNS:{name}")
    assert await is_reached(tmp_path, pems, other, host, client=True, server=True) == is_accepted


@pytest.mark.parametrize("trusted", ["root", "intermediate", "itself"])
async def test_peer_tls_accepts_root_intermediate_or_leaf_certificate_as_ca(
    tmp_path: Path, signer: Path, trusted: str
) -> None:
    middle = authority(tmp_path, "middle", signer=signer)
    leaf = certificate(tmp_path, "node", middle)
    chain = tmp_path / "chain.pem"
    chain.write_text(leaf.certificate.read_text() + middle.read_text())
    tls = PeerTls(chain, leaf.key, {"root": signer, "intermediate": middle, "itself": leaf.certificate}[trusted])
    for client in (True, False):
        assert await is_reached(tmp_path, tls, tls, "127.0.0.1", client=client, server=not client)


@pytest.mark.parametrize(
    ("key_bits", "extension"),
    [
        (
            1024,
            ONLY_SIGNS_CERTIFICATES,
        ),
        (2048, x509.BasicConstraints(ca=False, path_length=None)),
        (2048, x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.SERVER_AUTH])),
    ],
    ids=["short key", "not marked as a CA", "only for servers"],
)
async def test_peer_tls_trusts_ca_with_short_key_or_unusual_x509_extensions(
    tmp_path: Path, key_bits: int, extension: x509.ExtensionType
) -> None:
    root = authority(tmp_path, "root", key=rsa.generate_private_key(65537, key_bits), extension=extension)
    tls = certificate(tmp_path, "node", root)
    for client in (True, False):
        assert await is_reached(tmp_path, tls, tls, "127.0.0.1", client=client, server=not client)


@pytest.mark.parametrize("is_compiled", [True, False], ids=["compiled", "grpc.aio"])
async def test_peer_certificate_signed_by_another_node_certificate_is_rejected(
    tmp_path: Path, pems: PeerTls, is_compiled: bool
) -> None:
    signed = certificate(tmp_path, "other", pems.certificate)
    signed.certificate.write_text(signed.certificate.read_text() + pems.certificate.read_text())
    other = signed._replace(authority=pems.authority)
    assert not await is_reached(tmp_path, pems, other, "127.0.0.1", client=is_compiled, server=is_compiled)
    assert not await is_reached(tmp_path, other, pems, "127.0.0.1", client=is_compiled, server=is_compiled)


# -- connecting --------------------------------------------------------------------------------------------------------


async def test_hanging_dns_lookup_is_not_repeated_and_delays_no_other_lookup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    release, asked, resolve = threading.Event(), [], socket.getaddrinfo

    def getaddrinfo(host: str, port: int, *rest: Any, flags: int = 0, **more: Any) -> Any:
        if flags or not host.endswith(".test"):
            return resolve(host, port, *rest, flags=flags, **more)
        asked.append(host)
        if host == "silent.test":
            release.wait(WAIT_SECONDS)
            raise socket.gaierror(socket.EAI_AGAIN, "no answer")
        # Nothing listens at the first address.
        return resolve("127.0.0.1", closed_port(), **more) + resolve("127.0.0.1", port, **more)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    request = raft_pb2.IntroduceRequest()
    async with PeerNode("n1", tmp_path / "1") as n1:
        for _ in range(3):
            with pytest.raises(grpc.aio.AioRpcError, match="DEADLINE_EXCEEDED"):
                await n1.peers.introduce("silent.test:1", request, 0.01)
        assert (await n1.peers.introduce(n1.address.replace("127.0.0.1", "known.test"), request, 30)).name == "n1"
        await until(lambda: sorted(asked) == ["known.test", "silent.test"])
        release.set()
        await until(lambda: not connecting._lookups)
        with pytest.raises(grpc.aio.AioRpcError, match=r"failed to connect to silent\.test:1: no answer"):
            await n1.peers.introduce("silent.test:1", request, 30)


def test_peer_connect_does_not_use_dns_resolver_of_event_loop() -> None:
    """A request in libuv's thread pool cannot be cancelled, and raises if it ends after the loop was closed."""

    class Loop(uvloop.Loop):
        async def getaddrinfo(self, *_arguments: Any, **_options: Any) -> Any:
            raise AssertionError("the loop was asked to resolve")

    with socket.create_server(("127.0.0.1", 0)) as listener, asyncio.Runner(loop_factory=Loop) as runner:
        with runner.run(connecting.connect(*listener.getsockname())) as connected:
            assert connected.getpeername() == listener.getsockname()
        with pytest.raises(ConnectionRefusedError):
            runner.run(connecting.connect("127.0.0.1", closed_port()))


def test_dns_lookup_finishing_after_event_loop_closes_logs_no_error(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    release = threading.Event()

    def getaddrinfo(*_arguments: Any, flags: int = 0, **_options: Any) -> Any:
        if not flags:
            release.wait(WAIT_SECONDS)
        raise socket.gaierror(socket.EAI_AGAIN, "no answer")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    with pytest.raises(TimeoutError):
        uvloop.run(asyncio.wait_for(connecting.connect("silent.test", 1), 0.01))
    resolvers = [thread for thread in threading.enumerate() if thread.name == "resolver"]
    release.set()
    for thread in resolvers:
        thread.join(WAIT_SECONDS)
    assert (connecting._lookups, caplog.records) == ({}, [])


@pytest.mark.parametrize("sent", [b"", b"GET / HTTP/1.1\r\nHost: node\r\n\r\n"], ids=["nothing", "HTTP/1.1"])
async def test_peer_port_closes_connection_that_does_not_speak_http2(
    tmp_path: Path, tls: PeerTls | None, sent: bytes
) -> None:
    async with PeerNode("n1", tmp_path / "1", tls=tls, options=QUICK._replace(keepalive_seconds=0.1)) as n1:
        with socket.create_connection(connecting.host_and_port(n1.address), WAIT_SECONDS) as caller:
            caller.sendall(sent)
            # Closing a socket that has unread input resets the connection.
            with suppress(ConnectionResetError):
                while await asyncio.to_thread(caller.recv, 1000):
                    pass


async def test_peer_rpc_beyond_concurrency_limit_fails_with_resource_exhausted(tmp_path: Path) -> None:
    async with (
        PeerNode("n1", tmp_path / "1", options=QUICK._replace(rpcs_max=2)) as n1,
        grpc.aio.insecure_channel(n1.address) as channel,
    ):
        calls: list[grpc.aio.StreamStreamCall[bytes, bytes]] = [channel.stream_stream(EXCHANGE)() for _ in range(3)]
        await until(lambda: any(call.done() for call in calls))
        assert [await call.code() for call in calls if call.done()] == [grpc.StatusCode.RESOURCE_EXHAUSTED]
