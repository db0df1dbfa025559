"""Clients of a real node request replies above its limits. Those that read are served, and the others are closed."""

import http.client
import json
import socket
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import grpc
import pytest

from kvservice.protocol.encoding import encode_commands, encode_resp2
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.waiting import until
from tests.kvservice.grpc.http2_frames import (
    DATA,
    END_HEADERS,
    HEADERS,
    PREFACE,
    SETTINGS,
    call,
    frame,
    message,
    request_headers,
)

pytestmark = pytest.mark.usefixtures("unforked_nodes")

MB = 1024 * 1024
LIMITS = ("--fsync", "os", "--query-buffer-bytes-max", "16mb", "--output-buffer-bytes-max", "16mb")
"""All clients together may hold 32 MiB."""
LITTLE_MEMORY = ("--process-memory-max", "256mb")
"""Replies that are copied may exceed that share for 3 s, as far as the process has room."""
GROWTH_BYTES_MAX = 120 * MB
"""The budget, and the copies that encoding one answer takes. Without the bounds each test takes over 200 MiB."""
BIG = bytes(range(256)) * 8192
COUNT = 100
LARGE = {
    "MGET": ([[b"MGET", *[b"big"] * COUNT]], [[BIG] * COUNT]),
    "pipeline": ([[b"GET", b"big"]] * COUNT, [BIG] * COUNT),
    "EXEC": ([[b"MULTI"], [b"DEL", b"none"], *[[b"GET", b"big"]] * COUNT, [b"EXEC"]], [[0, *[BIG] * COUNT]]),
}
"""Commands with 200 MiB of replies, and their last replies."""


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory):
    with NodeProcess(tmp_path_factory.mktemp("node"), *LIMITS) as node:
        yield node


@pytest.fixture
def node(shared_node):
    """Return a node that must not grow much or log an error during the test."""
    yield from watched(shared_node)


def watched(node):
    with node.client() as client:
        client.set("big", BIG)
    Path(f"/proc/{node.pid}/clear_refs").write_text("5")
    before = peak_bytes(node)
    yield node
    assert peak_bytes(node) - before < GROWTH_BYTES_MAX
    assert [line for line in node.events() if line["level"] == "error"] == []


def peak_bytes(node):
    return int(Path(f"/proc/{node.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024


def count_of(node, event):
    return sum(line["event"] == event for line in node.events())


def clients_of(client):
    return client.info("clients")["connected_clients"]


def not_reading(stack, node, request, plane="resp"):
    """Return a connection that has sent a request, and whose kernel takes little of the answer."""
    peer = stack.enter_context(socket.socket())
    peer.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    peer.settimeout(TIMEOUT_S)
    peer.connect(node.addresses[plane])
    peer.sendall(request)
    return peer


def assert_reads(node, commands, replies):
    with node.connect() as peer, peer.makefile("rb") as stream:
        peer.sendall(encode_commands(commands))
        for _ in range(len(commands) - len(replies)):
            assert stream.readline().startswith(b"+")
        for reply in replies:
            if isinstance(reply, list):
                assert stream.readline() == b"*%d\r\n" % len(reply)
            for element in reply if isinstance(reply, list) else [reply]:
                expected = encode_resp2([element])
                is_equal = stream.read(len(expected)) == expected
                assert is_equal


@pytest.mark.parametrize("kind", LARGE)
def test_client_that_keeps_reading_receives_replies_larger_than_buffer_limits(node, kind):
    assert_reads(node, *LARGE[kind])


def test_client_that_stops_reading_is_closed_above_output_buffer_limit(node):
    before = count_of(node, "client_too_slow")
    with ExitStack() as stack, node.client() as client:
        for commands, _replies in LARGE.values():
            not_reading(stack, node, encode_commands(commands))
        within = not_reading(stack, node, b"MGET big big big big big\r\n")
        node.wait_for_events("client_too_slow", before + len(LARGE))
        until(lambda: len(client.client_list()) == 2)
        assert within.getsockname()[1] in [int(each["addr"].rpartition(":")[2]) for each in client.client_list()]


def test_large_replies_are_not_built_for_client_above_output_buffer_limit(node):
    with ExitStack() as stack, node.client() as client:
        client.rpush("list", *[b"x" * 500] * 4000)
        calls = client.info("commandstats").get("cmdstat_lrange", {"calls": 0})["calls"]
        evicted = count_of(node, "buffers_full")
        not_reading(stack, node, b"LRANGE list 0 -1\r\n" * 150)
        until(lambda: client.info("commandstats").get("cmdstat_lrange", {"calls": 0})["calls"] > calls)
        until(lambda: len(client.client_list()) == 1)
        assert count_of(node, "buffers_full") == evicted


@pytest.mark.parametrize("command", [b"GET wide\r\n" * 12, b"HMGET hash" + b" field" * 12 + b"\r\n"])
def test_slow_clients_are_closed_when_their_buffers_together_exceed_node_wide_limit(node, command):
    with ExitStack() as stack, node.client() as client:
        client.set("wide", BIG[:900_000])
        client.hset("hash", "field", BIG[:900_000])
        for _ in range(60):
            assert not_reading(stack, node, command).recv(1) in b"$*"
        until(lambda: clients_of(client) < 50)
        assert client.get("big") == BIG


@pytest.mark.parametrize(
    "request_bytes",
    [b"SUBSCRIBE news\r\n", b"MONITOR\r\n", b"HELLO 3\r\nCLIENT TRACKING ON BCAST\r\n"],
    ids=["messages", "monitor", "invalidations"],
)
def test_unread_push_messages_count_toward_node_wide_buffer_limit(node, request_bytes):
    text = b"x" * 50_000
    with ExitStack() as stack, node.client() as client:
        for _ in range(30):
            peer = not_reading(stack, node, request_bytes + b"PING here\r\n")
            heard = b""
            while b"here" not in heard:
                heard += peer.recv(4096)
        for number in range(240):  # 12 MB for each, well within the limit of one
            client.publish("news", text) if b"news" in request_bytes else client.set(b"%d%b" % (number, text), 1)
        assert clients_of(client) < 10


NO_WINDOW = PREFACE + frame(SETTINGS, payload=(4).to_bytes(2, "big") + bytes(4))
MGET = [b"MGET", b"big", b"big", b"big"]
BATCH = kv_pb2.PipelineRequest(commands=[kv_pb2.Command(args=MGET)])
UNREAD_CALLS = {
    "stream": frame(HEADERS, END_HEADERS, 1, request_headers("Pipeline"))
    + frame(DATA, 0, 1, message(BATCH.SerializeToString())),
    "unary": call(1, "Execute", kv_pb2.ExecuteRequest(args=MGET).SerializeToString()),
}


@pytest.fixture(scope="module", params=["yes", "no"], ids=["front", "grpc.aio"])
def shared_grpc_node(request, tmp_path_factory):
    with NodeProcess(tmp_path_factory.mktemp("node"), *LIMITS, *LITTLE_MEMORY, "--grpc-front", request.param) as node:
        yield node


@pytest.fixture
def grpc_node(shared_grpc_node):
    yield from watched(shared_grpc_node)


@pytest.mark.parametrize("kind", UNREAD_CALLS)
def test_unread_grpc_responses_count_toward_node_wide_buffer_limit_until_client_disconnects(grpc_node, kind):
    address = "{}:{}".format(*grpc_node.addresses["grpc"])
    with grpc_node.client() as client, grpc.insecure_channel(address, [("grpc.max_receive_message_length", -1)]) as to:
        stub = kv_pb2_grpc.KVServiceStub(to)

        def mgets():
            return client.info("commandstats").get("cmdstat_mget", {"calls": 0})["calls"]

        def is_served():
            try:
                return len(stub.Execute(kv_pb2.ExecuteRequest(args=MGET)).value.array.values) == 3
            except grpc.RpcError as error:
                assert error.code() == grpc.StatusCode.RESOURCE_EXHAUSTED  # noqa: PT017 - either may happen
                return False

        def is_big_served():
            with suppress(grpc.RpcError):
                return stub.Get(kv_pb2.GetRequest(key=b"big"), timeout=TIMEOUT_S).value == BIG

        before = mgets()
        with ExitStack() as stack:
            for number in range(40):
                not_reading(stack, grpc_node, NO_WINDOW + UNREAD_CALLS[kind], "grpc")
                until(lambda number=number: mgets() > before + number)
            until(is_big_served)
        until(is_served)
        answers = stub.Pipeline(iter([BATCH] * 10), timeout=TIMEOUT_S)
        assert [len(answer.values[0].array.values) for answer in answers] == [3] * 10


def http_request(*command):
    body = json.dumps({"command": command}).encode()
    head = b"POST /v1/command HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n"
    return head + b"content-length: %d\r\n\r\n%b" % (len(body), body)


def test_unread_http_responses_count_toward_node_wide_buffer_limit(node):
    with ExitStack() as stack, node.client() as client:
        client.mset({f"zeros{number}": bytes(MB) for number in range(4)})  # six times as long in JSON
        evicted = client.info("stats")["evicted_clients"]
        request, stuck = http_request("MGET", *[f"zeros{number}" for number in range(4)]), []
        for _ in range(16):
            stuck.append(stack.enter_context(http.client.HTTPResponse(not_reading(stack, node, request, "admin"))))
            stuck[-1].begin()
        until(lambda: client.info("stats")["evicted_clients"] > evicted)
        with pytest.raises((http.client.IncompleteRead, ConnectionError)):
            stuck[0].read()
        with node.connect("admin") as peer, closing(http.client.HTTPResponse(peer)) as response:
            peer.sendall(http_request("MGET", "zeros0", "none", "zeros0"))
            response.begin()
            is_equal = json.load(response) == {"reply": ["\0" * MB, None, "\0" * MB]}
            assert is_equal


@pytest.mark.slow
def test_replies_to_forwarded_commands_stay_within_node_wide_buffer_limit(tmp_path):
    with ClusterProcesses(tmp_path, 3, *LIMITS, *LITTLE_MEMORY) as cluster:
        leader, follower = cluster.leader(), cluster.followers()[0]
        with follower.client() as client:
            # With keymiss notifications, a follower forwards its reads.
            client.config_set("notify-keyspace-events", "Em")
        for _ in zip(watched(leader), watched(follower), strict=True):
            assert_reads(follower, [[b"GET", b"big"]] * 7, [BIG] * 7)
            with follower.connect() as peer, peer.makefile("rb") as stream:
                peer.sendall(encode_commands([*LARGE["MGET"][0], [b"STRLEN", b"big"]]))
                assert stream.readline().startswith(b"-OOM the node has too little free memory for the reply")
                assert stream.readline() == b":%d\r\n" % len(BIG)
            with ExitStack() as stack:
                for _ in range(20):
                    not_reading(stack, follower, b"GET big\r\n" * 7)
                follower.wait_for_events("buffers_full", 10)
