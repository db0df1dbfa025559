"""A peer is reached through its alias, whatever its own name resolves to, and through its name if the alias fails."""

from __future__ import annotations

import asyncio
import socket
from contextlib import AsyncExitStack, nullcontext
from pathlib import Path
from typing import Any

import grpc
import pytest

from redan.raft.v1 import raft_pb2
from replication.core.messages import InstallSnapshot
from replication.peer_aliases import Aliases
from replication.peers import PeerEvent
from tests.harness.async_waiting import until
from tests.harness.certificates import authority, certificate
from tests.harness.names import dropping_packets
from tests.harness.peer_nodes import QUICK, WAIT_SECONDS, PeerNode, Proxy
from tests.harness.peer_transports import each_transport  # noqa: F401
from tests.harness.snapshots import MEMBERS, write_snapshot

ALIASES = Aliases("pods.test", "services.test")
NAME, ALIAS = "n2.pods.test", "n2.services.test"
HERE, WRONG = "127.0.0.2", "127.0.0.3"
SECRET = "a secret of the cluster"


class Names(dict[str, str]):
    """The IP address of each name; no other name exists."""

    asked: list[str]


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Names:
    known, resolve = Names(), socket.getaddrinfo
    known.asked = []

    def getaddrinfo(host: str, *rest: Any, flags: int = 0, **more: Any) -> Any:
        found = known.get(host, host) if not flags else host
        if not flags:
            known.asked.append(host)
        return resolve(found, *rest, flags=socket.AI_NUMERICHOST, **more)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    return known


def with_aliases(node: PeerNode) -> PeerNode:
    node.dialer._aliases = ALIASES
    return node


def port_of(node: PeerNode) -> int:
    return int(node.address.rpartition(":")[2])


async def calls_of_every_kind_arrive(n1: PeerNode, n2: PeerNode) -> None:
    async def topic(argument: bytes) -> bytes:
        return argument

    address = f"{NAME}:{port_of(n2)}"
    n2.servicer.topics["echo"] = topic
    n1.knows(n2, at={"n2": address})
    await n1.has_opened(n2)
    assert n1.peers.address_of("n2") == address
    assert await n1.peers.inspect("n2", "echo", WAIT_SECONDS, b"hello") == b"hello"
    assert (await n1.peers.join(address, raft_pb2.JoinRequest(name="n1"), WAIT_SECONDS)).leader == "n2"
    async with await n1.forwarding("n2") as stream:
        stream.write(raft_pb2.ForwardRequest(term=7))
        assert (await stream.read()).term == 7
    write_snapshot(n1.directory, n1.disk)
    n1.peers.send_snapshot("n2", InstallSnapshot(4, 100, 3, MEMBERS))
    await until(lambda: n1.listener.sent)
    assert n1.listener.sent == [("n2", True)]


@pytest.mark.usefixtures("each_transport")
@pytest.mark.parametrize("cached", ["no address", "a closed port", "lost packets", "another cluster"])
async def test_peer_is_reached_through_dns_alias_when_its_hostname_resolves_to_wrong_or_no_address(
    tmp_path: Path, names: Names, cached: str
) -> None:
    names.update({ALIAS: HERE} | ({} if cached == "no address" else {NAME: WRONG}))
    async with (
        with_aliases(PeerNode("n1", tmp_path / "1", secret=SECRET)) as n1,
        PeerNode("n2", tmp_path / "2", secret=SECRET, host=HERE) as n2,
        AsyncExitStack() as stack,
    ):
        other = PeerNode("n2", tmp_path / "3", secret=SECRET, host=WRONG, port=port_of(n2), cluster_id="c2")
        if cached == "another cluster":
            await stack.enter_async_context(other)
        elif cached == "lost packets":
            stack.enter_context(dropping_packets(WRONG, port_of(n2)))
        await calls_of_every_kind_arrive(n1, n2)
        assert other.servicer.streams == 0


@pytest.mark.usefixtures("each_transport")
@pytest.mark.parametrize("alias_has", ["no address", "a closed port", "lost packets"])
async def test_peer_is_reached_by_its_own_name_when_dns_alias_fails(
    tmp_path: Path, names: Names, alias_has: str
) -> None:
    names.update({NAME: HERE} | ({} if alias_has == "no address" else {ALIAS: WRONG}))
    async with (
        with_aliases(PeerNode("n1", tmp_path / "1")) as n1,
        PeerNode("n2", tmp_path / "2", host=HERE) as n2,
    ):
        with dropping_packets(WRONG, port_of(n2)) if alias_has == "lost packets" else nullcontext():
            await calls_of_every_kind_arrive(n1, n2)


@pytest.mark.usefixtures("each_transport")
async def test_stream_to_old_address_ends_when_peer_restarts_at_new_address(tmp_path: Path, names: Names) -> None:
    # No ping times out during the test.
    options = QUICK._replace(keepalive_seconds=10 * WAIT_SECONDS)
    async with (
        with_aliases(PeerNode("n1", tmp_path / "1", options=options)) as n1,
        PeerNode("n2", tmp_path / "old", options=options) as old,
        Proxy(old.address) as network,
    ):
        port = int(network.address.rpartition(":")[2])
        names[ALIAS] = "127.0.0.1"
        n1.knows(old, at={"n2": f"{NAME}:{port}"})
        old.identity.peer_address = f"{NAME}:{port}"
        await n1.has_opened(old)
        await old.has_opened(n1)
        network.stall()
        names[ALIAS] = HERE
        async with PeerNode("n2", tmp_path / "new", host=HERE, port=port, incarnation=2) as new:
            # With another name than before, it would be refused until the stream of the old process has ended.
            new.identity.peer_address = old.identity.peer_address
            new.knows(n1)
            await until(lambda: new.servicer.has_stream_from("n1"))
        assert (PeerEvent.LOST, "n2", "it has started again") in n1.listener.events


async def test_hanging_connect_attempt_does_not_delay_connecting_to_new_peer_address(names: Names) -> None:
    names.update({NAME: WRONG, ALIAS: WRONG})
    with socket.create_server((HERE, 0)) as listener, dropping_packets(WRONG, port := listener.getsockname()[1]):
        with pytest.raises(TimeoutError, match=f"failed to connect to {NAME}:{port} or its alias: no answer"):
            await ALIASES.find(f"{NAME}:{port}", 0.01)
        finding = asyncio.create_task(ALIASES.find(f"{NAME}:{port}", WAIT_SECONDS))
        await until(lambda: NAME in names.asked)
        names[ALIAS] = HERE
        assert await finding == f"{HERE}:{port}"
        await until(lambda: asyncio.all_tasks() == {asyncio.current_task()}, "the other attempts end")


async def test_failure_to_connect_to_peer_is_reported_with_its_hostname_rather_than_its_dns_alias(names: Names) -> None:
    names[NAME] = HERE
    with socket.socket() as closed:
        closed.bind((HERE, 0))
        with pytest.raises(OSError, match=rf"failed to connect to {NAME}:\d+ or its alias: Connection refused"):
            await ALIASES.find(f"{NAME}:{closed.getsockname()[1]}", WAIT_SECONDS)


@pytest.mark.parametrize("host", ["n2.old.test", "n2.old.pods.test", "pods.test", "n2", "127.0.0.1", "[::1]"])
async def test_peer_address_outside_configured_domain_gets_no_dns_alias(names: Names, host: str) -> None:
    assert (await ALIASES.find(f"{host}:7401", WAIT_SECONDS), names.asked) == ("", [])


@pytest.mark.slow
@pytest.mark.usefixtures("each_transport")
@pytest.mark.parametrize("valid_for", [f"DNS:{NAME}", "DNS:*.pods.test", f"DNS:{ALIAS},IP:{HERE},DNS:n3.pods.test"])
async def test_peer_certificate_is_verified_against_its_own_name_not_its_dns_alias(
    tmp_path: Path, names: Names, valid_for: str
) -> None:
    names[ALIAS] = HERE
    tls = certificate(tmp_path, "node", authority(tmp_path, "ours"), host=valid_for)
    async with (
        with_aliases(PeerNode("n1", tmp_path / "1", tls=tls)) as n1,
        PeerNode("n2", tmp_path / "2", tls=tls, host=HERE) as n2,
    ):
        if ALIAS in valid_for:
            with pytest.raises(grpc.aio.AioRpcError, match="UNAVAILABLE"):
                await n1.peers.introduce(f"{NAME}:{port_of(n2)}", raft_pb2.IntroduceRequest(), WAIT_SECONDS)
        else:
            await calls_of_every_kind_arrive(n1, n2)
