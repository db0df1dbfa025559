"""TLS on the three client ports of a real node: which clients are accepted, and replacing certificate files."""

from __future__ import annotations

import codecs
import random
import shutil
import socket
import ssl
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from cryptography import x509

from kvservice.http.caller import CONNECTIONS_MAX
from kvservice.security.client_tls import end_of
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from replication.peer_pems import PeerTls
from tests.harness.cluster_processes import ClusterProcesses, Writer
from tests.harness.oracle import Connection
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.waiting import until
from tests.security.doors import PORTS, Files, channel_of, context_of, fetch, is_served, redis_client, tls_options

TLS_PORTS = [f"{port}_tls" for port in PORTS]
SERVED = {
    "yes": {"right"},
    "optional": {"none", "right"},
    "no": {"none", "right", "wrong", "expired", "stranger"},
}


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return Files(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def node(tmp_path_factory, files):
    with NodeProcess(tmp_path_factory.mktemp("node"), *tls_options(files.node, "yes"), "--maxclients", "20") as node:
        yield node


def copied(pems, folder):
    copy = PeerTls(*(folder / part for part in PeerTls._fields[:3]))
    for source, path in zip(pems[:3], copy[:3], strict=True):
        shutil.copy(source, path)
    return copy


def secure(node, plane, context, **options):
    return context.wrap_socket(node.connect(plane), server_hostname="127.0.0.1", **options)


@pytest.mark.parametrize("auth", SERVED)
def test_every_tls_port_checks_client_certificates_according_to_tls_auth_clients(tmp_path, files, auth):
    with NodeProcess(tmp_path, *tls_options(files.node, auth)) as node:
        is_aio = any(event.get("server") == "grpc.aio" for event in node.events())
        for port, tls_port in zip(PORTS, TLS_PORTS, strict=True):
            served = {name for name in SERVED["no"] if is_served(node, tls_port, files.ours, vars(files).get(name))}
            asks_for_none = is_aio and (port, auth) == ("grpc", "optional")
            assert served == SERVED["no" if asks_for_none else auth], port
            assert is_served(node, port)
            assert not is_served(node, tls_port)
        reasons = {event["error"] for event in node.wait_for_events("handshake_failed", 2)}
        assert "the caller does not speak TLS" in reasons
        assert ("the caller's certificate: certificate has expired" in reasons) is (auth != "no")


@pytest.mark.parametrize("name", ["wrong", "expired", "stranger", "elsewhere"])
def test_clients_of_every_tls_port_reject_invalid_server_certificate(tmp_path, files, name):
    with NodeProcess(tmp_path, *tls_options(vars(files)[name], "no")) as node:
        assert [port for port in TLS_PORTS if is_served(node, port, files.ours)] == []


@pytest.mark.parametrize("front", ["yes", "no"])
def test_grpc_listens_with_tls_on_several_addresses(tmp_path, files, front):
    several = ("--grpc-tls-addr", "127.0.0.1:0,127.0.0.2:0", "--grpc-front", front)
    with NodeProcess(tmp_path, *tls_options(files.node, "no"), *several) as node:
        _, port = node.addresses["grpc_tls"]
        for host in ("127.0.0.1", "127.0.0.2"):
            context = context_of(files.ours)
            with socket.create_connection((host, port), TIMEOUT_S) as plain:
                context.wrap_socket(plain, server_hostname="127.0.0.1").close()


def test_admin_tls_port_requires_client_certificate_except_for_health_probes(node, files):
    address = node.addresses["admin_tls"]
    assert {fetch(address, path, files.ours)[0] for path in ("/livez", "/readyz", "/startupz")} == {200}
    for path in ("/", "/metrics", "/v1/cluster"):
        assert fetch(address, path, files.ours) == (403, "a client certificate is required (tls_auth_clients)\n")
        assert fetch(address, path, files.ours, files.right)[0] == 200


@pytest.mark.filterwarnings("ignore:ssl.TLSVersion")
@pytest.mark.parametrize("port", TLS_PORTS)
def test_tls_ports_accept_versions_1_2_and_1_3_and_reject_1_1(node, files, port):
    def spoken(version):
        context = context_of(files.ours, files.right)
        context.set_ciphers("DEFAULT:@SECLEVEL=0")
        context.set_alpn_protocols(["h2", "http/1.1"])
        context.minimum_version = context.maximum_version = version
        with secure(node, port, context) as peer:
            return peer.version()

    assert [spoken(ssl.TLSVersion.TLSv1_2), spoken(ssl.TLSVersion.TLSv1_3)] == ["TLSv1.2", "TLSv1.3"]
    with pytest.raises((ssl.SSLError, ConnectionError), match=r"PROTOCOL_VERSION|EOF|reset"):
        spoken(ssl.TLSVersion.TLSv1_1)


def test_pipelined_values_of_any_size_round_trip_over_tls(node, files):
    sizes = [0, 1, *range(16_340, 16_390), 32_768, 300_000, 8_000_000, 3]
    values = {b"size:%d" % size: random.Random(size).randbytes(size) for size in sizes}
    with redis_client(node.addresses["resp_tls"], files.ours, files.right) as client:
        pipeline = client.pipeline(transaction=False)
        for key, value in values.items():
            pipeline.set(key, value)
        assert all(pipeline.execute())
        for key in [*values] * 3:
            pipeline.get(key)
        assert pipeline.execute() == [*values.values()] * 3
    with channel_of(node.addresses["grpc_tls"], files.ours, files.right) as channel:
        stub = kv_pb2_grpc.KVServiceStub(channel)
        for key, value in values.items():
            stub.Set(kv_pb2.SetRequest(key=key, value=value[::-1]), TIMEOUT_S)
        calls = [stub.Get.future(kv_pb2.GetRequest(key=key), TIMEOUT_S) for key in values]
        assert [call.result().value[::-1] for call in calls] == [*values.values()]


def test_protocol_error_is_sent_before_clean_tls_shutdown(node, files):
    with secure(node, "resp_tls", context_of(files.ours, files.right), suppress_ragged_eofs=False) as peer:
        peer.sendall(b"*1\r\n$x\r\n")
        assert peer.recv(100) == b"-ERR Protocol error: invalid bulk length\r\n"
        assert peer.recv(100) == b""


@pytest.mark.parametrize("port", ["resp_tls", "admin_tls"])
def test_idle_connections_to_tls_port_are_evicted_for_new_client(node, files, port):
    with ExitStack() as stack:
        silent = [stack.enter_context(node.connect(port)) for _ in range(CONNECTIONS_MAX + 10)]
        assert is_served(node, port, files.ours, files.right)
        silent[0].setblocking(False)
        assert silent[0].recv(1) == b""


def test_tls_certificates_are_reloaded_under_load_without_failed_commands(tmp_path, files):
    done = threading.Event()

    def connect_anew(port):
        results = []
        while not done.wait(0.02):
            results.append(is_served(node, port, files.ours, files.right))
        return set(results)

    def count():
        with redis_client(node.addresses["resp_tls"], files.ours, files.right) as client:
            counted = 0
            while not done.is_set():
                counted += 1
                assert client.incr("counter") == counted
        return {counted > 0}

    def name_shown(port):
        context = context_of(files.ours, files.right)
        context.set_alpn_protocols(["h2", "http/1.1"])
        with secure(node, port, context) as peer:
            return peer.getpeercert()["subject"][0][0][1]

    pems = copied(files.node, tmp_path)
    with NodeProcess(tmp_path, *tls_options(pems, "yes")) as node, ThreadPoolExecutor(4) as pool:
        loads = [pool.submit(count), *(pool.submit(connect_anew, port) for port in TLS_PORTS)]
        try:
            # Between the two writes, the certificate does not match the key. Both are saved with a BOM and CRLF.
            for part, event in (("certificate", "certificate_refused"), ("key", "certificate_taken")):
                assert {name_shown(port) for port in TLS_PORTS} == {"node"}
                text = getattr(files.right, part).read_bytes()
                getattr(pems, part).write_bytes(codecs.BOM_UTF8 + text.replace(b"\n", b"\r\n"))
                node.wait_for_events(event)
            assert {name_shown(port) for port in TLS_PORTS} == {"right"}
        finally:
            done.set()
        assert [load.result() for load in loads] == [{True}] * 4


def test_rolling_restart_enables_client_tls_without_losing_writes(tmp_path, files):
    options = tls_options(files.node, "yes")
    variables = {
        f"REDAN_{flag[2:].upper().replace('-', '_')}": value
        for flag, value in zip(options[::2], options[1::2], strict=True)
    }
    with ClusterProcesses(tmp_path, 3) as cluster, Writer(cluster) as writer:
        for node in cluster.running():
            assert node.stop() == 0
            writer.wait_for(20)
            node.environment = variables
            node.start()
        written = writer.stop()
        for node in cluster.running():
            with redis_client(node.addresses["resp_tls"], files.ours, files.right) as client:
                assert client.exists(*written) == len(written)


def test_clients_of_removed_ca_are_rejected_even_with_resumed_tls_session(tmp_path, files):
    pems, context = copied(files.node, tmp_path), context_of(files.ours, files.right)

    def ping(session=None):
        with secure(node, "resp_tls", context, session=session) as peer:
            assert Connection(peer).send([[b"PING"]]) == [b"+PONG\r\n"]
            return peer.session

    with NodeProcess(tmp_path, *tls_options(pems, "yes")) as node:
        session = ping(ping())
        shutil.copy(files.others, pems.authority)
        until(lambda: all(is_served(node, port, files.ours, files.stranger) for port in TLS_PORTS))
        assert not any(is_served(node, port, files.ours, files.right) for port in TLS_PORTS)
        with pytest.raises((ssl.SSLError, ConnectionError)):
            ping(session)


@pytest.mark.skipif(shutil.which("redis-cli") is None, reason="redis-cli is not installed")
def test_redis_cli_works_over_tls(node, files):
    pems = ["--cert", str(files.right.certificate), "--key", str(files.right.key), "--cacert", str(files.ours)]
    command = ["redis-cli", "-p", str(node.addresses["resp_tls"][1]), "--tls", *pems, "set", "k", "v"]
    assert subprocess.run(command, capture_output=True, timeout=60, check=True).stdout == b"OK\n"


def test_the_expiry_time_of_a_certificate_is_read_correctly(files):
    expected = x509.load_pem_x509_certificate(files.node.certificate.read_bytes()).not_valid_after_utc
    assert end_of(files.node.certificate.read_text()) == expected.timestamp()
