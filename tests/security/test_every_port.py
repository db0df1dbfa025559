"""A caller without credentials, on every port that a node listens on and on every HTTP route."""

import os
import re
import select
import ssl
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path

import grpc
import pytest
import redis

from kvservice.gateway.logins import LARGE_BYTES_MAX
from kvservice.http.admin import AdminPlane
from kvservice.http.api.pages import PAGES
from kvservice.http.api.routes import ROUTES
from kvservice.http.caller import CONNECTIONS_MAX, SPARE_CONNECTIONS
from kvservice.settings.config import Config
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from redan.raft.v1 import raft_pb2
from replication.peer_secret import CHALLENGE, NONCE_BYTES
from tests.harness.peer_transports import NEEDS_COMPILED
from tests.harness.process import ROOT, TIMEOUT_S, NodeProcess
from tests.harness.tls_nodes import address_of
from tests.harness.waiting import until
from tests.security.doors import Files, context_of, tls_options

pytestmark = pytest.mark.slow
PASSWORD = "a-long-password"
BEARER = {"authorization": f"Bearer {PASSWORD}"}
LOGIN = f"AUTH {PASSWORD}\r\n".encode()
PLANES = [name.removesuffix("_addr") for name in Config.model_fields if re.fullmatch(r"(?!advertise).*_addr", name)]
OPEN_PATHS = [
    *(route.path for route in AdminPlane(None, None, None).routes()),
    *PAGES,
    "/openapi.json",
]
REQUESTS = sorted({*(("GET", path) for path in OPEN_PATHS), *((route.method, route.path) for route in ROUTES)})
HTTP2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
UNFINISHED = {
    **dict.fromkeys(("resp", "sentinel", "cluster"), b"*2\r\n$4\r\nAUTH\r\n$"),
    **dict.fromkeys(("grpc", "peer"), HTTP2),
    "admin": b"GET /livez HTTP/1.1\r\nHost: ",
}
UNFINISHED_HANDSHAKE = b"\x16\x03\x01\x02\x00\x01"
CALLERS = 300
"""More than ``maxclients``, and than the peer port and the admin port allow."""


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return Files(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def node(tmp_path_factory, files):
    folder = tmp_path_factory.mktemp("node")
    (folder / "password").write_text(PASSWORD)
    options = [*tls_options(files.node, "no"), *(f"--{plane.replace('_', '-')}-addr=127.0.0.1:0" for plane in PLANES)]
    options += ["--maxclients", "50", "--requirepass", PASSWORD, "--cluster-secret", "a-secret-of-the-cluster"]
    with NodeProcess(folder, *options) as node:
        access = ("--endpoint", address_of(node, "grpc"), "--password-file", str(folder / "password"))
        code, text = node.redan("ctl", "shard", "prepare", *access)
        assert code == 0, text
        node.wait_for_events("listening", len(PLANES))
        node.read_addresses()
        yield node
        assert [line for line in node.events() if line["level"] == "error"] == []


def connect(node, files, plane):
    connected = node.connect(plane)
    if not plane.endswith("_tls"):
        return connected
    context = context_of(files.ours, None)
    context.set_alpn_protocols(["h2", "http/1.1"])
    return context.wrap_socket(connected, server_hostname="127.0.0.1")


def status_of(connected):
    with closing(HTTPResponse(connected)) as response:
        response.begin()
        response.read()
        return response.status


def client_of(node, files, plane, stack):
    """Connect with credentials; return a function that says whether the connection is served."""
    if plane.startswith(("grpc", "peer")):
        address, options = address_of(node, plane), [("grpc.use_local_subchannel_pool", 1)]
        if plane.endswith("_tls"):
            channel = grpc.secure_channel(address, grpc.ssl_channel_credentials(files.ours.read_bytes()), options)
        else:
            channel = grpc.insecure_channel(address, options)
        stack.enter_context(channel)
        if plane == "peer":
            request = raft_pb2.ChallengeRequest(name="n2", nonce=bytes(NONCE_BYTES)).SerializeToString()
            return lambda: channel.unary_unary(CHALLENGE)(request, TIMEOUT_S)
        get = kv_pb2_grpc.KVServiceStub(channel).Get
        return lambda: get(kv_pb2.GetRequest(key=b"k"), TIMEOUT_S, tuple(BEARER.items())) is not None
    connected = stack.enter_context(connect(node, files, plane))
    if plane.startswith("admin"):
        request = f"GET /v1/whoami HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {PASSWORD}\r\n\r\n".encode()
        return lambda: connected.send(request) and status_of(connected) == 200
    return lambda: connected.send(LOGIN) and connected.recv(100) == b"+OK\r\n"


def closed_count(sockets):
    poll = select.poll()
    for one in sockets:
        poll.register(one, select.POLLRDHUP)
    return len(poll.poll(0))


def test_node_listens_only_on_configured_ports(node):
    own = {os.path.realpath(path).rpartition("/")[2] for path in Path(f"/proc/{node.pid}/fd").iterdir()}
    tables = Path(f"/proc/{node.pid}/net").glob("tcp*")
    rows = [line.split() for table in tables for line in table.read_text().splitlines()[1:]]
    ports = {int(row[1].partition(":")[2], 16) for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in own}
    assert ports == {node.addresses[plane][1] for plane in PLANES}


def test_security_md_lists_every_port_and_unauthenticated_route():
    text = (ROOT / "SECURITY.md").read_text()
    assert [name for name in (*(f"{plane}_addr" for plane in PLANES), *OPEN_PATHS) if f"`{name}`" not in text] == []


@pytest.mark.parametrize("plane", [pytest.param(one, marks=[NEEDS_COMPILED] * (one == "peer")) for one in PLANES])
def test_flood_of_unfinished_requests_neither_evicts_nor_blocks_clients(node, files, plane):
    with ExitStack() as stack:
        is_served = client_of(node, files, plane, stack)
        assert is_served()
        for _ in range(CALLERS):
            caller = stack.enter_context(node.connect(plane))
            with suppress(ConnectionError):
                caller.sendall(UNFINISHED_HANDSHAKE if plane.endswith("_tls") else UNFINISHED[plane])
        assert client_of(node, files, plane, stack)()
        # A challenge alone does not authenticate. test_unauthenticated_peers.py tries a real link.
        assert plane == "peer" or is_served()


@pytest.mark.parametrize("plane", PLANES)
def test_endless_unauthenticated_request_is_not_buffered_in_memory(node, files, plane):
    before = node.resident_bytes
    with connect(node, files, plane) as caller:
        with suppress(OSError):
            caller.sendall(UNFINISHED[plane.removesuffix("_tls")] + b"1" * (32 << 20))
        assert node.resident_bytes - before < 8 << 20
        with suppress(ConnectionError, ssl.SSLError):
            while caller.recv(1 << 16):
                pass


def test_number_of_https_connections_that_never_finish_closing_is_limited(node, files):
    with ExitStack() as stack:
        callers = []
        for _ in range(CONNECTIONS_MAX + SPARE_CONNECTIONS + 5):
            callers.append(stack.enter_context(connect(node, files, "admin_tls")))
            callers[-1].sendall(b"GET /livez HTTP/1.0\r\n\r\n")
            assert status_of(callers[-1]) == 200
        assert closed_count(callers) >= 4, "the last eviction may be under way"


@pytest.mark.parametrize(("method", "path"), REQUESTS)
def test_http_route_answers_unauthenticated_request_without_waiting_for_body(node, method, path):
    for length, if_open in ((0, {200}), (20 << 20, {200, 413})):
        with closing(HTTPConnection(*node.addresses["admin"], timeout=TIMEOUT_S)) as http:
            http.request(method, path, headers={"content-type": "application/json", "content-length": str(length)})
            with http.getresponse() as response:
                assert response.status in (if_open if path in OPEN_PATHS else {401})


def test_flood_of_pipelined_http_requests_closes_connection(node):
    with node.connect("admin") as caller, pytest.raises(ConnectionError):
        caller.sendall(b"GET /v1/members HTTP/1.1\r\nHost: localhost\r\n\r\n" * 1_000_000)


def test_request_with_too_many_http_headers_is_rejected_with_431(node):
    with node.connect("admin") as caller:
        caller.sendall(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n" + b"a:\r\n" * 1000 + b"\r\n")
        assert status_of(caller) == 431


def test_memory_of_unauthenticated_redis_connections_with_large_requests_is_limited(tmp_path):
    unfinished = b"*10\r\n" + (b"$16000\r\n" + bytes(16_000) + b"\r\n") * 9
    count_max = LARGE_BYTES_MAX // (9 * 16_000)
    with NodeProcess(tmp_path, "--requirepass", PASSWORD) as node, ExitStack() as stack:
        callers = [stack.enter_context(node.connect()) for _ in range(count_max + 5)]
        for caller in callers:
            with suppress(ConnectionError):
                caller.sendall(unfinished)
        until(lambda: closed_count(callers) >= 5)
        # The parser's buffer counts too.
        assert closed_count(callers) <= 5 + count_max // 3


@pytest.mark.parametrize("plane", ["resp", "resp_tls"])
def test_clients_whose_long_passwords_arrive_together_are_all_served(node, files, plane):
    token = "t" * 8000
    login = f"*3\r\n$4\r\nAUTH\r\n$5\r\ntoken\r\n$8000\r\n{token}\r\n".encode()
    with ExitStack() as stack:
        administrator = stack.enter_context(redis.Redis(*node.addresses["resp"], password=PASSWORD))
        administrator.execute_command("ACL", "SETUSER", "token", "on", f">{token}")
        until(lambda: administrator.info("clients")["connected_clients"] == 1)
        before = administrator.info("stats")["total_net_input_bytes"]
        clients = [stack.enter_context(connect(node, files, plane)) for _ in range(40)]
        for client in clients:
            client.sendall(login[:4000])
        until(lambda: administrator.info("stats")["total_net_input_bytes"] >= before + 40 * 4000)
        for client in clients:
            client.sendall(login[4000:])
        assert [client.recv(100) for client in clients] == [b"+OK\r\n"] * 40


def test_commands_pipelined_after_wrong_password_all_receive_replies(node):
    with node.connect() as caller, caller.makefile("rb") as replies:
        caller.sendall(b"AUTH wrong\r\n" * 5 + b"PING\r\n" * 6000 + LOGIN + b"PING\r\n")
        words = [replies.readline().split()[0] for _ in range(6007)]
    assert words == [b"-WRONGPASS"] * 5 + [b"-NOAUTH"] * 6000 + [b"+OK", b"+PONG"]
