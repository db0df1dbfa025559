"""RaftService as its callers see it: who is admitted, malformed messages, and the RPCs other than Exchange."""

from __future__ import annotations

import asyncio
from pathlib import Path

import grpc
import pytest

from redan.raft.v1 import raft_pb2
from replication import peer_servicer
from replication.core.membership import Configuration
from replication.core.messages import Heartbeat
from replication.feature_level import NEWEST_LEVEL
from replication.peer_link import EXCHANGE, LinkBroken
from replication.peer_server import PeerServer
from replication.peer_servicer import ForwardStream
from replication.peers import FORWARD
from tests.harness.async_waiting import until
from tests.harness.peer_nodes import QUICK, PeerNode, Proxy, closed_port, echo
from tests.harness.peer_transports import each_transport  # noqa: F401

pytestmark = pytest.mark.usefixtures("each_transport")

HEARTBEAT = Heartbeat(3, 100, 7)

# -- greetings ---------------------------------------------------------------------------------------------------------


async def test_peer_of_another_cluster_is_rejected_with_both_cluster_ids(tmp_path: Path) -> None:
    async with PeerNode("n1", tmp_path / "1") as n1, PeerNode("n2", tmp_path / "2", cluster_id="c2") as n2:
        n1.knows(n2)
        await until(lambda: n1.peers.links["n2"].problem)
        assert n1.peers.links["n2"].problem == "FAILED_PRECONDITION: n1 belongs to cluster c1, and n2 to c2"
        assert n2.listener.received == []
        assert n2.listener.lost == []


async def test_peer_handshake_fails_when_address_belongs_to_another_node(tmp_path: Path) -> None:
    async with PeerNode("n1", tmp_path / "1") as n1, PeerNode("n3", tmp_path / "3") as n3:
        n1.peers.peers_changed(Configuration(("n1", "n2"), addresses={"n2": n3.address}))
        await until(lambda: n1.peers.links["n2"].problem)
        assert n1.peers.links["n2"].problem == "FAILED_PRECONDITION: n1 looks for a node named n2, this is n3"


async def test_peer_is_unavailable_until_it_has_joined_cluster(tmp_path: Path) -> None:
    async with PeerNode("n1", tmp_path / "1") as n1, PeerNode("n2", tmp_path / "2", attached=False) as n2:
        n1.knows(n2)
        await until(lambda: n1.peers.links["n2"].problem)
        assert n1.peers.links["n2"].problem == "UNAVAILABLE: n2 starts or stops"
        n2.attach()
        await n1.has_opened(n2)


async def test_peer_rejects_duplicate_or_outdated_process_that_uses_name_of_running_node(tmp_path: Path) -> None:
    async with PeerNode("n2", tmp_path / "2") as n2, PeerNode("n1", tmp_path / "b", incarnation=6) as new:
        async with PeerNode("n1", tmp_path / "a", incarnation=5) as old:
            old.knows(n2)
            await n2.has_opened(old)
            new.knows(n2)
            await until(lambda: new.peers.links["n2"].problem or new.peers.links["n2"].is_open)
            assert f"another process of n1 answers at {old.address}" in new.peers.links["n2"].problem
            with pytest.raises(LinkBroken, match="another process of n1 answers"):
                await new.peers.open_forward("n2")
            with pytest.raises(grpc.aio.AioRpcError, match="another process of n1 answers"):
                await new.peers.inspect("n2", "activity", 30)
            old.peers.send("n2", [HEARTBEAT])
            await until(lambda: n2.listener.received)
            assert (n2.listener.received, n2.listener.lost) == ([("n1", 5, HEARTBEAT)], [])
        await new.has_opened(n2)
        async with PeerNode("n1", tmp_path / "a", incarnation=5) as old:
            old.knows(n2)
            await until(lambda: "this start has number 5, and 6 was here" in old.peers.links["n2"].problem)
        assert new.peers.links["n2"].is_open


@pytest.mark.parametrize("claims_the_address", [False, True])
async def test_clone_of_member_that_connects_first_does_not_lock_out_real_member(
    tmp_path: Path, claims_the_address: bool
) -> None:
    async with (
        PeerNode("n2", tmp_path / "2") as n2,
        PeerNode("n1", tmp_path / "a", incarnation=5) as member,
        PeerNode("n1", tmp_path / "b", incarnation=6) as copy,
    ):
        if claims_the_address:
            copy.identity.peer_address = member.address
        n2.knows(member)
        copy.knows(n2)
        await until(lambda: copy.peers.links["n2"].problem or copy.peers.links["n2"].is_open)
        assert "another process of n1 answers" in copy.peers.links["n2"].problem
        member.knows(n2)
        await member.has_opened(n2)


async def test_dead_connection_of_peer_is_replaced_only_if_peer_restarts_at_same_address(
    tmp_path: Path,
) -> None:
    async with PeerNode("n2", tmp_path / "2") as n2, PeerNode("n1", tmp_path / "a", incarnation=5) as old:
        n2.knows(old)
        old.knows(n2)
        await old.has_opened(n2)
        # As after a power failure: nobody answers at its address, and n2 has not seen its stream end.
        await old.server.stop()
        async with PeerNode("n1", tmp_path / "b", incarnation=7) as elsewhere:
            elsewhere.knows(n2)
            await until(lambda: elsewhere.peers.links["n2"].problem or elsewhere.peers.links["n2"].is_open)
            assert "another process of n1 is still connected to n2" in elsewhere.peers.links["n2"].problem
        async with PeerNode("n1", tmp_path / "a", port=int(old.address.rpartition(":")[2]), incarnation=6) as new:
            new.knows(n2)
            await new.has_opened(n2)
            await until(lambda: not old.peers.links["n2"].is_open)
            new.peers.send("n2", [HEARTBEAT])
            old.peers.send("n2", [HEARTBEAT])
            await until(lambda: n2.listener.received)
            assert n2.listener.received == [("n1", 6, HEARTBEAT)]


async def test_peer_that_reconnects_replaces_its_old_stream_and_is_not_reported_as_lost(tmp_path: Path) -> None:
    async with (
        PeerNode("n2", tmp_path / "2") as n2,
        PeerNode("n1", tmp_path / "a", incarnation=5) as first,
        PeerNode("n1", tmp_path / "b", incarnation=5) as second,
    ):
        first.knows(n2)
        await first.has_opened(n2)
        second.knows(n2)
        await second.has_opened(n2)
        await until(lambda: first.listener.lost)
        assert n2.servicer.has_stream_from("n1")
        assert n2.listener.lost == []
        await first.peers.stop()


async def test_node_connects_back_to_unknown_peer_only_while_that_peer_is_connected(tmp_path: Path) -> None:
    async with PeerNode("n2", tmp_path / "2") as joining:
        async with PeerNode("n1", tmp_path / "1") as leader:
            leader.knows(joining)
            await leader.has_opened(joining)
            await joining.has_opened(leader)
            joining.peers.send("n1", [HEARTBEAT])
            await until(lambda: leader.listener.received)
        await until(lambda: "n1" not in joining.peers.links)


async def test_connections_in_both_directions_close_after_peer_is_removed(tmp_path: Path) -> None:
    async with PeerNode("n1", tmp_path / "1") as n1, PeerNode("n2", tmp_path / "2") as n2:
        n1.knows(n2)
        await n2.has_opened(n1)
        assert n2.peers.links["n1"].in_return
        n1.knows()
        await until(lambda: not n1.peers.links and not n2.peers.links)
        await until(lambda: not n1.servicer.has_stream_from("n2") and not n2.servicer.has_stream_from("n1"))


async def test_removed_peer_receives_messages_only_until_end_of_event_loop_iteration(tmp_path: Path) -> None:
    async with PeerNode("n1", tmp_path / "1") as n1, PeerNode("n2", tmp_path / "2") as n2:
        n1.knows(n2)
        await n1.has_opened(n2)
        n1.peers.send("n2", [HEARTBEAT])
        n1.knows()
        n1.peers.send("n2", [HEARTBEAT])
        await asyncio.sleep(0)
        n1.peers.send("n2", [HEARTBEAT])
        await until(lambda: not n2.servicer.has_stream_from("n1"))
        assert len(n2.listener.received) == 2


# -- hostile bytes -----------------------------------------------------------------------------------------------------


def hello(receiver: str = "n2", sender: str = "n9") -> bytes:
    greeting = raft_pb2.Greeting(
        cluster_id="c1", sender=sender, receiver=receiver, feature_level=NEWEST_LEVEL, incarnation=1
    )
    return raft_pb2.ExchangeRequest(greeting=greeting).SerializeToString()


async def spoken_to(node: PeerNode, *requests: bytes) -> tuple[grpc.StatusCode, str]:
    """Say something on an Exchange stream; return how it ended."""
    async with grpc.aio.insecure_channel(node.address) as channel:
        call: grpc.aio.StreamStreamCall[bytes, bytes] = channel.stream_stream(EXCHANGE)()
        try:
            for request in requests:
                await call.write(request)
            while isinstance(await call.read(), bytes):
                pass
        except grpc.aio.AioRpcError, asyncio.InvalidStateError:
            pass
        return await call.code(), await call.details()


@pytest.mark.parametrize(
    ("requests", "code", "says"),
    [
        ([b"\xff\xff\xff"], grpc.StatusCode.FAILED_PRECONDITION, "must be a greeting"),
        ([b""], grpc.StatusCode.FAILED_PRECONDITION, "must be a greeting"),
        ([b"GET / HTTP/1.1\r\n\r\n"], grpc.StatusCode.FAILED_PRECONDITION, "must be a greeting"),
        ([hello(sender="n2")], grpc.StatusCode.FAILED_PRECONDITION, "needs a unique name"),
        ([hello(), b"\xff\xff\xff"], grpc.StatusCode.INVALID_ARGUMENT, "n9 sent no message"),
        ([hello(), hello()], grpc.StatusCode.INVALID_ARGUMENT, "only the first request"),
        ([hello(), b"\x22\xff\xff\xff\xff\x7fabc"], grpc.StatusCode.INVALID_ARGUMENT, "after the end of the request"),
    ],
)
async def test_malformed_raft_message_ends_its_stream_with_error_and_is_not_delivered(
    tmp_path: Path, requests: list[bytes], code: grpc.StatusCode, says: str
) -> None:
    async with PeerNode("n2", tmp_path / "2") as n2, PeerNode("n1", tmp_path / "1") as n1:
        n1.knows(n2)
        await n1.has_opened(n2)
        got, details = await spoken_to(n2, *requests)
        assert (got, says in details) == (code, True), details
        n1.peers.send("n2", [HEARTBEAT])
        await until(lambda: n2.listener.received)
        assert [sender for sender, _, _ in n2.listener.received] == ["n1"]


async def test_exception_while_handling_peer_message_is_reported_as_internal_error(tmp_path: Path) -> None:
    async with PeerNode("n1", tmp_path / "1") as n1, PeerNode("n2", tmp_path / "2") as n2:
        n1.knows(n2)
        await n1.has_opened(n2)
        n2.listener.raises = AssertionError("the core is broken")
        n1.peers.send("n2", [HEARTBEAT])
        await until(lambda: n2.defects)
        assert str(n2.defects[0]) == "the core is broken"


# -- calls -------------------------------------------------------------------------------------------------------------


async def test_node_tells_its_name_to_peer_even_before_it_has_joined_cluster(tmp_path: Path) -> None:
    async with (
        PeerNode("n1", tmp_path / "1") as n1,
        PeerNode("n2", tmp_path / "2", cluster_id="", attached=False) as n2,
    ):
        response = await n1.peers.introduce(n2.address, raft_pb2.IntroduceRequest(name="n1"), 5)
        assert (response.name, response.cluster_id, response.leader) == ("n2", "", "n1")


async def test_request_to_join_cluster_is_accepted_only_if_it_has_node_name(tmp_path: Path) -> None:
    async with PeerNode("n1", tmp_path / "1") as n1, PeerNode("n2", tmp_path / "2") as n2:
        response = await n1.peers.join(n2.address, raft_pb2.JoinRequest(name="n1"), 5)
        assert (response.accepted, response.leader) == (True, "n2")
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await n1.peers.join(n2.address, raft_pb2.JoinRequest(), 5)
        assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        assert caught.value.details() == "who joins has a name"


async def test_commands_forwarded_to_peer_are_answered_in_order(tmp_path: Path) -> None:
    async with PeerNode("n1", tmp_path / "1") as n1, PeerNode("n2", tmp_path / "2") as n2:
        n1.knows(n2)
        async with await n1.forwarding("n2") as stream:
            for call_id in range(3):
                call = raft_pb2.ForwardCall(call_id=call_id, commands=b"%d" % call_id)
                stream.write(raft_pb2.ForwardRequest(term=4, calls=[call]))
            responses = [await stream.read() for _ in range(3)]
        assert [response.replies[0].replies for response in responses if response] == [b"0", b"1", b"2"]


async def test_stream_of_forwarded_commands_ends_on_both_sides_when_connection_breaks(tmp_path: Path) -> None:
    ended: list[str] = []

    async def serve(stream: ForwardStream) -> None:
        try:
            await echo(stream)
        finally:
            ended.append(stream.peer.name)

    async with (
        PeerNode("n1", tmp_path / "1") as n1,
        PeerNode("n2", tmp_path / "2", forward=serve) as n2,
        Proxy(n2.address) as proxy,
    ):
        n1.knows(n2, at={"n2": proxy.address})
        async with await n1.forwarding("n2") as stream:
            stream.write(raft_pb2.ForwardRequest(term=1))
            assert await stream.read() is not None
            proxy.cut()
            await until(lambda: ended == ["n1"] and stream.running.done())
            assert stream.running.result() is None
            stream.write(raft_pb2.ForwardRequest(term=1))
            assert await stream.read() is None


async def test_stream_of_forwarded_commands_ends_on_leader_when_follower_closes_it(tmp_path: Path) -> None:
    ended: list[str] = []

    async def serve(stream: ForwardStream) -> None:
        try:
            await stream.pump(lambda _request: None, raft_pb2.ForwardResponse(term=1).SerializeToString).run()
        finally:
            ended.append(stream.peer.name)

    async with PeerNode("n1", tmp_path / "1") as n1, PeerNode("n2", tmp_path / "2", forward=serve) as n2:
        n1.knows(n2)
        async with await n1.forwarding("n2") as stream:
            assert await stream.read() is not None
        await until(lambda: ended == ["n1"])


async def test_forwarding_commands_to_unknown_or_unreachable_peer_fails_with_reason(tmp_path: Path) -> None:
    async with PeerNode("n1", tmp_path / "1") as n1:
        with pytest.raises(LinkBroken, match="the address of n2 is unknown"):
            await n1.peers.open_forward("n2")
        n1.peers.peers_changed(Configuration(("n1", "n2"), addresses={"n2": f"127.0.0.1:{closed_port()}"}))
        with pytest.raises(LinkBroken, match="n2 takes no commands"):
            await n1.peers.open_forward("n2")


async def test_peer_handshake_times_out_when_server_accepts_but_stays_silent(tmp_path: Path) -> None:
    options = QUICK._replace(greeting_seconds=0.1)
    async with (
        PeerNode("n1", tmp_path / "1", options=options) as n1,
        PeerNode("n2", tmp_path / "2") as n2,
        Proxy(n2.address) as proxy,
    ):
        proxy.stall()
        n1.knows(n2, at={"n2": proxy.address})
        await until(lambda: n1.peers.links["n2"].problem)
        assert n1.peers.links["n2"].problem == "no greeting within the time"
        with pytest.raises(LinkBroken, match="n2 takes no commands: no greeting within the time"):
            await n1.peers.open_forward("n2")
        opening = asyncio.ensure_future(n1.peers.open_forward("n2"))
        await until(lambda: proxy.connections >= 3)
        opening.cancel()
        with pytest.raises(asyncio.CancelledError):
            await opening
        proxy.flow()
        await n1.has_opened(n2)


async def test_peer_stream_without_handshake_ends_with_deadline_exceeded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(peer_servicer, "GREETING_SECONDS", 0.05)
    async with PeerNode("n2", tmp_path / "2") as n2, grpc.aio.insecure_channel(n2.address) as channel:
        call: grpc.aio.StreamStreamCall[bytes, bytes] = channel.stream_stream(EXCHANGE)()
        assert await call.code() is grpc.StatusCode.DEADLINE_EXCEEDED


@pytest.mark.parametrize("method", ["Introduce", "Join"])
async def test_peer_port_rejects_malformed_request_to_identify_node_or_join_cluster(
    tmp_path: Path, method: str
) -> None:
    async with PeerNode("n2", tmp_path / "2") as n2, grpc.aio.insecure_channel(n2.address) as channel:
        path = f"/redan.raft.v1.RaftService/{method}"
        ask: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(path)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await ask(b"\xff\xff")
        assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT


async def test_malformed_forwarded_request_ends_its_stream(tmp_path: Path) -> None:
    async with PeerNode("n2", tmp_path / "2") as n2, grpc.aio.insecure_channel(n2.address) as channel:
        call: grpc.aio.StreamStreamCall[bytes, bytes] = channel.stream_stream(FORWARD)()
        greeting = raft_pb2.Greeting(
            cluster_id="c1", sender="n9", receiver="n2", feature_level=NEWEST_LEVEL, incarnation=1
        )
        await call.write(raft_pb2.ForwardRequest(greeting=greeting).SerializeToString())
        await call.read()
        await call.write(b"\xff\xff")
        assert await call.code() is grpc.StatusCode.INVALID_ARGUMENT


async def test_peer_server_remembers_limited_number_of_senders(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_servicer, "SENDERS_MAX", 3)
    async with PeerNode("n2", tmp_path / "2") as n2:
        for number in range(6):
            code, _ = await spoken_to(n2, hello(sender=f"m{number}"), b"\xff")
            assert code is grpc.StatusCode.INVALID_ARGUMENT
        assert list(n2.servicer._incarnations) == ["m3", "m4", "m5"]


async def test_peer_server_fails_to_start_on_address_in_use(tmp_path: Path) -> None:
    async with PeerNode("n1", tmp_path / "1") as n1, PeerNode("n2", tmp_path / "2") as n2:
        with pytest.raises(OSError, match="cannot listen on"):
            await PeerServer(n1.address, n2.servicer, n2.options).start()


async def test_peer_port_enforces_connection_limit(tmp_path: Path) -> None:
    async with PeerNode("n1", tmp_path / "1") as n1:
        server = PeerServer("127.0.0.1:0", n1.servicer, n1.options._replace(connections_max=2))
        await server.start()
        port = int(server.address.rpartition(":")[2])
        callers = []
        for _ in range(3):
            callers.append(await asyncio.open_connection("127.0.0.1", port))
            greeting = await asyncio.wait_for(callers[-1][0].read(1), 10)
            assert bool(greeting) == (len(callers) < 3 or n1.is_compiled)
        if n1.is_compiled:
            assert len(server._server._connections) == 2, "the new connection has taken the place of another"
        for _, writer in callers:
            writer.close()
        await server.stop()
