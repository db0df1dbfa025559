"""One TLS client's reset does not affect the others, although they share OpenSSL's error queue."""

import _ssl
import ctypes
import socket
import ssl
import struct

import pytest

from tests.harness.oracle import Connection
from tests.harness.process import NodeProcess
from tests.harness.waiting import until
from tests.security.doors import PORTS, Files, context_of, tls_options

pytestmark = pytest.mark.slow

# Makes every Python leave EPIPE in the queue after a failed call, as 3.13.5 does with OpenSSL 3.5.
LEAVE_ERRORS = """
import _ssl, ctypes, ssl
library = ctypes.CDLL(getattr(_ssl, "__file__", None))
def leaving_errors(method):
    def call(*arguments):
        try:
            return method(*arguments)
        except (ConnectionError, ssl.SSLEOFError):
            library.ERR_new()
            library.ERR_set_error(2, 32, None)
            raise
    return call
for name in ("read", "write", "unwrap", "do_handshake"):
    setattr(ssl.SSLSocket, name, leaving_errors(getattr(ssl.SSLSocket, name)))
"""
VALUE = bytes(8 << 20)


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return Files(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def node(tmp_path_factory, files):
    folder = tmp_path_factory.mktemp("node")
    node = NodeProcess(folder, *tls_options(files.node, "no"))
    if hasattr(ctypes.CDLL(getattr(_ssl, "__file__", None)), "ERR_new"):
        (folder / "sitecustomize.py").write_text(LEAVE_ERRORS)
        node.wrapper = ["env", f"PYTHONPATH={folder}"]
    with node, node.client() as client:
        client.set("k", VALUE)
        yield node


@pytest.mark.parametrize(
    ("port", "moment"), [("resp", "reply"), *((port, moment) for port in PORTS for moment in ("handshake", "idle"))]
)
def test_tls_client_receives_large_reply_after_another_client_resets_connection(node, files, port, moment):
    def connect(name):
        return context_of(files.ours).wrap_socket(node.connect(f"{name}_tls"), server_hostname="127.0.0.1")

    def let_the_node_run():
        for _ in range(10):
            plain.ping()

    with connect("resp") as healthy, node.client() as plain:
        client = Connection(healthy)
        client.send([[b"PING"]])
        with node.connect(f"{port}_tls") if moment == "handshake" else connect(port) as leaving:
            leaving.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            leaving.sendall({"handshake": b"\x16\x03", "idle": b"", "reply": b"GET k\r\n"}[moment])
            let_the_node_run()
        let_the_node_run()
        # The reply must fill the socket buffer, because only a blocked write checks OpenSSL's error queue.
        hits = plain.info("stats")["keyspace_hits"]
        healthy.sendall(b"GET k\r\n")
        until(lambda: plain.info("stats")["keyspace_hits"] > hits)
        let_the_node_run()
        assert client.receive().count(0) == len(VALUE)


# Otherwise the end of a TLS client's input ends its session.
if hasattr(ssl, "OP_IGNORE_UNEXPECTED_EOF"):

    def test_pipeline_is_answered_after_its_client_has_ended_its_input_without_close_notify(node, files):
        with context_of(files.ours).wrap_socket(node.connect("resp_tls"), server_hostname="127.0.0.1") as peer:
            peer.sendall(b"INCR n\r\nKEYS none\r\n" * 3)
            # The method of the TLS socket would stop decrypting.
            socket.socket.shutdown(peer, socket.SHUT_WR)
            with peer.makefile("rb") as replies:
                assert replies.read() == b":1\r\n*0\r\n:2\r\n*0\r\n:3\r\n*0\r\n"
