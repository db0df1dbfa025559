"""A client may send a long pipeline before it reads any reply, as most blocking libraries do."""

import socket
import ssl
import threading
import time
from contextlib import contextmanager, suppress

import grpc
import pytest
import redis

from kvservice.protocol.encoding import encode_commands, encode_resp2
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.grpc_aio import ON_GRPC_AIO
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.harness.sizes import first_in_ci
from tests.harness.tls_nodes import Certificates, address_of, tls_options
from tests.harness.waiting import until

pytestmark = pytest.mark.slow

MB = 1024 * 1024
CHART = (
    *("--process-memory-max", "1gb", "--maxmemory", "512mb", "--script-memory-max", "64mb"),
    *("--query-buffer-bytes-max", "64mb", "--output-buffer-bytes-max", "64mb"),
)
SMALL = ("--query-buffer-bytes-max", "16mb", "--output-buffer-bytes-max", "16mb")
"""All clients together may hold 32 MiB."""
SOCKET_BUFFER_BYTES = 256 * 1024
KEYS = 1000


def sets_and_gets(size_bytes, value_bytes=1000):
    """Return a pipeline with at least this size in each direction, and its replies. No two values are equal."""
    commands, replies = [], []
    for number in range(-(-size_bytes // value_bytes)):
        key, value = b"key:%d" % (number % KEYS), (b"%d" % number).ljust(value_bytes, b".")
        commands += [[b"SET", key, value], [b"GET", key]]
        replies.append(b"+OK\r\n" + encode_resp2([value]))
    return encode_commands(commands), b"".join(replies)


def connected(node, plane="resp"):
    """Return a connection whose own buffers take little of a pipeline."""
    peer = node.connect(plane)
    peer.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BUFFER_BYTES)
    peer.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SOCKET_BUFFER_BYTES)
    return peer


def send(peer, request):
    """Send everything. Unlike ``sendall``, this times out only if nothing moves."""
    for at in range(0, len(request), MB):
        peer.sendall(request[at : at + MB])


def assert_receives(peer, expected):
    with peer.makefile("rb") as stream:
        for at in range(0, len(expected), MB):
            piece = expected[at : at + MB]
            is_equal = stream.read(len(piece)) == piece
            assert is_equal, f"the replies differ in the MiB from byte {at}"


def count_of(node, *events):
    return sum(line["event"] in events for line in node.events())


@contextmanager
def to_one_node(folder, options):
    with NodeProcess(folder, *options) as node, connected(node) as peer:
        yield peer


@contextmanager
def to_leader(folder, options):
    with ClusterProcesses(folder, 3, *options) as cluster, connected(cluster.leader()) as peer:
        yield peer


@contextmanager
def to_follower(folder, options):
    with ClusterProcesses(folder, 3, *options) as cluster, connected(cluster.followers()[0]) as peer:
        yield peer


@contextmanager
def to_shards(folder, options):
    with ShardProcesses(folder, 2, options=options) as shards, connected(shards.nodes()[0]) as peer:
        yield peer


@contextmanager
def over_tls(folder, options, environment=()):
    certificate = Certificates(folder).good
    node = NodeProcess(folder, *options, *tls_options(certificate, "no"))
    node.environment.update(environment)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(certificate.authority)
    with node, context.wrap_socket(connected(node, "resp_tls"), server_hostname="127.0.0.1") as peer:
        yield peer


def over_tls_without_openssl(folder, options):
    return over_tls(folder, options, ON_GRPC_AIO)


ROUTES = [to_leader, to_follower, to_shards, over_tls, over_tls_without_openssl]


@pytest.mark.parametrize("options", first_in_ci([CHART, ()]), ids=["chart", "defaults"])
@pytest.mark.parametrize("route", ROUTES)
def test_pipeline_of_100_mb_in_both_directions_is_answered(tmp_path, route, options):
    request, replies = sets_and_gets(100 * MB)
    with route(tmp_path, options) as peer:
        send(peer, request)
        assert_receives(peer, replies)


@pytest.mark.nightly
@pytest.mark.parametrize("value_bytes", [200, 100_000, 10 * MB])
def test_pipeline_of_100_mb_is_answered_whatever_the_size_of_its_values(tmp_path, value_bytes):
    request, replies = sets_and_gets(100_000_000, value_bytes)
    with to_one_node(tmp_path, CHART) as peer:
        send(peer, request)
        assert_receives(peer, replies)


def test_ordinary_pipeline_of_redis_py_runs_once(tmp_path):
    with NodeProcess(tmp_path) as node, redis.Redis(*node.addresses["resp"]) as client:
        pipeline = client.pipeline(transaction=False).incr("runs")
        for number in range(20_000):
            pipeline.set(f"page:{number}", b"x" * 1000).get(f"page:{number}")
        assert pipeline.execute() == [1, *[True, b"x" * 1000] * 20_000]
        assert client.get("runs") == b"1"


@pytest.mark.parametrize("front", first_in_ci(["yes", "no"]))
@pytest.mark.parametrize(("batches", "pairs"), [(100, 1000), pytest.param(20_000, 1, marks=pytest.mark.nightly)])
async def test_grpc_pipeline_that_is_written_whole_before_it_is_read_is_answered(tmp_path, front, batches, pairs):
    def value_of(number):
        return (b"%d" % number).ljust(1000, b".")

    with NodeProcess(tmp_path, "--grpc-front", front) as node:
        async with grpc.aio.insecure_channel(address_of(node, "grpc")) as channel:
            call = kv_pb2_grpc.KVServiceStub(channel).Pipeline(timeout=3 * TIMEOUT_S)
            for number in range(batches):
                pair = [kv_pb2.Command(args=[b"SET", b"key", value_of(number)]), kv_pb2.Command(args=[b"GET", b"key"])]
                await call.write(kv_pb2.PipelineRequest(commands=pair * pairs))
            await call.done_writing()
            values = [{value.bulk for value in response.values[1::2]} async for response in call]
    is_equal = values == [{value_of(number)} for number in range(batches)]
    assert is_equal


@pytest.fixture
def node(tmp_path):
    with NodeProcess(tmp_path, *SMALL) as node:
        yield node
        assert [line for line in node.events() if line["level"] == "error"] == []


def test_pipeline_whose_replies_exceed_all_limits_is_answered_if_its_commands_fit(node):
    key, value = b"k" * 200, b"v" * 2000
    with connected(node) as peer:
        send(peer, encode_commands([[b"SET", key, value], *[[b"GET", key]] * 50_000]))
        assert_receives(peer, b"+OK\r\n" + encode_resp2([value]) * 50_000)


def test_pipeline_whose_commands_exceed_all_limits_is_answered_if_its_replies_fit(node):
    value = b"v" * 1000
    with connected(node) as peer:
        send(peer, encode_commands([*[[b"SET", b"key", value]] * 10, [b"GET", b"key"]]) * 10_000)
        assert_receives(peer, (b"+OK\r\n" * 10 + encode_resp2([value])) * 10_000)


@pytest.mark.parametrize("ending", [b"", b"BLPOP nothing 0\r\n"], ids=["plain", "blocking"])
def test_client_that_half_closes_after_long_pipeline_gets_all_replies(node, ending):
    request, replies = sets_and_gets(20 * MB)
    with connected(node) as peer:
        send(peer, request + ending)
        peer.shutdown(socket.SHUT_WR)
        assert_receives(peer, replies)
        assert peer.recv(1) == b""


@pytest.mark.parametrize(
    ("ending", "last_reply"),
    [(b"QUIT\r\n", b"+OK\r\n"), (b"*x\r\n", b"-ERR Protocol error: invalid multibulk length\r\n")],
    ids=["QUIT", "protocol error"],
)
@pytest.mark.parametrize("size_bytes", [6 * MB, 12 * MB])
def test_pipeline_that_ends_its_connection_midway_is_answered_up_to_there(node, size_bytes, ending, last_reply):
    request, replies = sets_and_gets(size_bytes)
    with connected(node) as peer, node.client() as client:
        send(peer, request + ending + b"SET later 1\r\n" * 2_000_000)
        assert_receives(peer, replies + last_reply)
        assert client.get("later") is None


def test_received_commands_of_client_that_leaves_without_reading_run_up_to_a_blocking_one(node):
    request = sets_and_gets(20 * MB)[0] + b"INCR before\r\nBLPOP jobs 0\r\n" + b"INCR behind\r\n" * 10_000
    with node.client() as client:
        client.rpush("jobs", "job")
        before = client.info("stats")["total_net_input_bytes"]
        with connected(node) as peer:
            send(peer, request)
            # The node stops receiving whenever it can run commands, so this pushes the pipeline out of the sockets.
            send(peer, b"\r\n" * (4 * MB))
            assert client.info("stats")["total_net_input_bytes"] - before > len(request)
            assert client.get("before") is None
        until(lambda: len(client.client_list()) == 1)
        assert (client.mget("before", "behind"), client.llen("jobs")) == ([b"1", None], 1)


@pytest.mark.parametrize("value_bytes", [10, 1000, 100_000])
def test_client_that_never_reads_is_closed_and_takes_bounded_memory(node, value_bytes):
    request = encode_commands([[b"GET", b"k" * 100]]) * 10_000 if value_bytes > 10 else b"ECHO " + b"e" * 999 + b"\r\n"
    with node.client() as client, connected(node) as peer:
        client.set(b"k" * 100, b"v" * value_bytes)
        peak_bytes = before = node.resident_bytes
        with pytest.raises(ConnectionError):  # noqa: PT012 - any of the writes may fail
            for _ in range(200):
                send(peer, request * (MB // len(request) + 1))
                peak_bytes = max(peak_bytes, node.resident_bytes)
        assert peak_bytes - before < 64 * MB
        until(lambda: count_of(node, "client_too_slow", "buffers_full") == 1)
        assert client.ping()


@pytest.mark.parametrize(
    ("options", "held_bytes_max"), [(CHART, 128 * MB), pytest.param((), 1280 * MB, marks=pytest.mark.nightly)]
)
def test_client_that_never_reads_is_bounded_by_the_limits_of_the_chart_and_the_defaults(
    tmp_path, options, held_bytes_max
):
    request = encode_commands([[b"ECHO", b"e" * 1000]]) * 1000
    with NodeProcess(tmp_path, *options) as node, node.client() as client, connected(node) as peer:
        peak_bytes = before = node.resident_bytes
        with pytest.raises(ConnectionError):  # noqa: PT012 - any of the writes may fail
            for _ in range(held_bytes_max // len(request) + 32):
                send(peer, request)
                peak_bytes = max(peak_bytes, node.resident_bytes)
        assert peak_bytes - before < held_bytes_max * 5 // 4
        assert client.ping()


def test_client_that_never_reads_is_evicted_to_make_room_for_a_pipeline(node):
    request, replies = sets_and_gets(24 * MB)
    with connected(node) as idle, connected(node) as peer:
        send(idle, request)
        send(peer, request)
        # A client that reads at once would free its share before the other one counts as stalled.
        node.wait_for_events("buffers_full")
        assert_receives(peer, replies)
        assert [line["address"] for line in node.wait_for_events("buffers_full")] == [
            "{}:{}".format(*idle.getsockname())
        ]


def test_client_that_reads_slowly_while_it_sends_is_slowed_down_and_not_closed(node):
    request, replies = sets_and_gets(100 * MB)

    def write():
        with suppress(OSError):
            send(peer, request)

    with connected(node) as peer, node.client() as client:
        writer = threading.Thread(target=write)
        writer.start()
        # It reads nothing until the node has received nearly as much as it can hold.
        until(lambda: max(int(each["qbuf"]) for each in client.client_list()) > 13 * MB)
        # For longer than a silent client may stay, it then takes less than the kernel would ask the node to replace.
        for at in range(0, MB, 16 * 1024):
            assert peer.recv(16 * 1024, socket.MSG_WAITALL) == replies[at : at + 16 * 1024]
            time.sleep(0.1)
        assert_receives(peer, replies[MB:])
        writer.join()
