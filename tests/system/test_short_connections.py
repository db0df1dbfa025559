"""The node releases the file descriptors of clients that disconnect in the middle of an operation, on every port."""

import os
import socket
import time
from collections import Counter

import grpc
import pytest

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.process import TIMEOUT_S, NodeProcess

REQUESTS = (
    b"SUBSCRIBE news\r\n",
    b"PSUBSCRIBE n*\r\nPING\r\n",
    b"WATCH key\r\n",
    b"WATCH key\r\nMULTI\r\nGET key\r\n",
    b"BLPOP list 0\r\n",
    b"SET key 1\r\nBLPOP list 0\r\n",
    b"WATCH key\r\nBLPOP list 0\r\n",
    b"XREAD BLOCK 0 STREAMS stream $\r\n",
    b"WAIT 1 0\r\n",
    b"HELLO 3\r\nCLIENT TRACKING ON\r\nGET key\r\n",
    b"CLIENT TRACKING ON BCAST\r\nSET key 1\r\n",
    b"MONITOR\r\n",
    b"*2\r\n$3\r\nGET\r\n",
    b"*x\r\n",
)
HTTP = b"GET /v1/key?key=key HTTP/1.1\r\nhost: localhost\r\n\r\n"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with NodeProcess(tmp_path_factory.mktemp("node")) as node:
        yield node


def open_sockets(node):
    folder, count = f"/proc/{node.pid}/fd", 0
    for name in os.listdir(folder):
        try:
            count += os.readlink(f"{folder}/{name}").startswith("socket:")
        except FileNotFoundError:
            continue
    return count


def come_and_go(node):
    """Send requests and leave: at once, right behind the reply, or a little later."""
    staying = []
    for plane, request in [*(("resp", each) for each in REQUESTS), ("admin", HTTP)]:
        with node.connect(plane) as peer:
            peer.sendall(request)
        staying.append(node.connect(plane))
        staying[-1].sendall(request)
    for request in REQUESTS[:4]:
        with node.connect() as peer:
            peer.sendall(request)
            peer.recv(65536)
    with grpc.insecure_channel("{}:{}".format(*node.addresses["grpc"])) as channel:
        watch = kv_pb2_grpc.KVServiceStub(channel).Watch(kv_pb2.WatchRequest(key=b"key"), timeout=TIMEOUT_S)
        next(watch)
        watch.cancel()
    for peer in staying:
        with peer:
            peer.setblocking(False)
            try:
                peer.recv(65536)
            except BlockingIOError:
                continue


@pytest.mark.parametrize("request_bytes", [b"SUBSCRIBE news\r\n", b"SET key 1\r\nWATCH key\r\nBLPOP list 0\r\n"])
def test_half_closed_subscriber_or_blocked_client_gets_replies_and_is_closed(node, request_bytes):
    with node.connect() as peer, peer.makefile("rb") as stream:
        peer.settimeout(10)
        peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)  # the end arrives together with the commands
        peer.sendall(request_bytes)
        peer.shutdown(socket.SHUT_WR)
        assert stream.read().startswith((b"*3", b"+OK"))


def test_sockets_of_clients_that_disconnect_mid_operation_are_released(node):
    with node.client() as client:
        client.ping()
        before = open_sockets(node)
        for _ in range(10):
            come_and_go(node)
        deadline = time.monotonic() + 10
        while open_sockets(node) > before:
            assert time.monotonic() < deadline, Counter((c["cmd"], c["flags"]) for c in client.client_list())
            time.sleep(0.05)
