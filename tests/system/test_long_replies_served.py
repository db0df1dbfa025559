"""Long replies reach Redis clients complete and in order, from the leader and through a follower."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import grpc
import pytest

from kvservice.protocol.encoding import encode_commands, encode_resp2, encode_resp3
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses
from tests.harness.inprocess import InProcess
from tests.harness.oracle import Connection
from tests.kvservice.commands.long_calls import IN_ANY_ORDER, IN_ORDER, filling


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path_factory.mktemp("nodes"), 3) as running:
        with running.leader().connect() as peer:
            assert not [reply for reply in Connection(peer).send(filling()) if reply.startswith(b"-")]
        yield running


@pytest.fixture(scope="module")
def model() -> InProcess:
    made = InProcess()
    made.send(filling())
    return made


@pytest.fixture(params=["leader", "follower"])
def node(cluster: ClusterProcesses, request: pytest.FixtureRequest) -> ClusterNode:
    return cluster.leader() if request.param == "leader" else cluster.followers()[0]


def answered(node: ClusterNode, lines: list[str]) -> bytes:
    """Send commands at once, and return their replies."""
    with node.connect() as peer:
        peer.sendall(encode_commands([line.encode().split() for line in [*lines, "QUIT"]]))
        return everything(peer).removesuffix(b"+OK\r\n")


def everything(peer: socket.socket) -> bytes:
    """Return all bytes received until the other side closes."""
    return b"".join(iter(lambda: peer.recv(1 << 16), b""))


def test_long_replies_keep_pipeline_order_with_short_ones(node: ClusterNode, model: InProcess) -> None:
    lines = [line for read in IN_ORDER + IN_ANY_ORDER for line in (read, "LLEN list")]
    assert answered(node, lines) == encode_resp2([model.say(line) for line in lines])
    assert answered(node, ["HELLO 3", *lines]).endswith(encode_resp3([model.say(line) for line in lines]))


@pytest.mark.parametrize(
    "lines",
    [["HGETALL hash"], ["HSET hash new 1", "HGETALL hash", "HDEL hash new", "HGETALL hash", "HLEN hash"]],
)
def test_long_read_in_pipeline_sees_earlier_writes_but_not_later_ones(
    node: ClusterNode, model: InProcess, lines: list[str]
) -> None:
    assert answered(node, lines) == encode_resp2([model.say(line) for line in lines])


def test_half_closed_client_receives_complete_long_reply(node: ClusterNode, model: InProcess) -> None:
    with node.connect() as peer:
        peer.sendall(encode_commands([[b"HGETALL", b"hash"]]))
        peer.shutdown(socket.SHUT_WR)
        assert everything(peer) == encode_resp2([model.say("HGETALL hash")])


def test_command_sent_while_long_read_awaits_quorum_is_answered_after_it(
    cluster: ClusterProcesses, model: InProcess
) -> None:
    leader, others = cluster.leader(), cluster.followers()
    with leader.connect() as peer, leader.connect() as witness:
        peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for node in others:
            node.pause()
        try:
            for command in ([b"HGETALL", b"hash"], [b"QUIT"]):
                peer.sendall(encode_commands([command]))
                # The node has read the command when it answers a later one of another client.
                assert Connection(witness).send([[b"PING"]]) == [b"+PONG\r\n"]
        finally:
            for node in others:
                node.resume()
        assert everything(peer) == encode_resp2([model.say("HGETALL hash")]) + b"+OK\r\n"


def test_grpc_client_receives_complete_long_reply(node: ClusterNode, model: InProcess) -> None:
    with grpc.insecure_channel(node.grpc_endpoint) as channel:
        response = kv_pb2_grpc.KVServiceStub(channel).HashGetAll(kv_pb2.HashGetAllRequest(key=b"hash"), timeout=60)
    assert {entry.field: entry.value for entry in response.entries} == model.say("HGETALL hash")


def test_client_reply_skip_skips_whole_long_reply(node: ClusterNode) -> None:
    assert answered(node, ["CLIENT REPLY SKIP", "HGETALL hash", "PING"]) == b"+PONG\r\n"
