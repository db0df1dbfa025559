"""A node that was built without nghttp2 or OpenSSL serves with grpc.aio. Any other missing module ends it."""

import socket
import struct
from importlib.machinery import EXTENSION_SUFFIXES

import grpc
import pytest

from kvservice.grpc.server import STREAMS_MAX
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from replication import peer_channel
from replication.http2.libraries import HAS_HTTP2
from tests.harness.cluster_processes import ClusterProcesses, store
from tests.harness.grpc_aio import ON_GRPC_AIO
from tests.harness.process import ROOT, TIMEOUT_S, NodeProcess
from tests.security.doors import Files, is_served, tls_options

pytestmark = pytest.mark.slow

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
EMPTY_SETTINGS = b"\0\0\0\4\0\0\0\0\0"
MAX_CONCURRENT_STREAMS = 3


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return Files(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def node(tmp_path_factory, files):
    node = NodeProcess(tmp_path_factory.mktemp("node"), *tls_options(files.node, "yes"))
    node.environment |= ON_GRPC_AIO
    with node:
        yield node


def warnings_of(node):
    return [line for line in node.events() if line["event"] == "using_grpc_aio"]


def test_node_on_grpc_aio_warns_once_and_names_the_packages_to_install(node):
    [warning] = warnings_of(node)
    assert warning["level"] == "warning"
    assert "libnghttp2-dev and libssl-dev" in warning["advice"]
    with node.client() as client:
        assert client.info("server")["redan_grpc_server"] == "grpc.aio"


def test_node_on_grpc_aio_serves_tls_clients_only_with_a_valid_certificate(node, files):
    assert is_served(node, "grpc_tls", files.ours, files.right)
    assert not is_served(node, "grpc_tls", files.ours, files.stranger)
    assert not is_served(node, "grpc_tls", files.ours)


@pytest.mark.parametrize(("plane", "streams"), [("grpc", STREAMS_MAX), ("peer", peer_channel.STREAMS_MAX)])
def test_grpc_aio_limits_the_calls_of_a_connection(node, plane, streams):
    with socket.create_connection(node.addresses[plane], TIMEOUT_S) as peer, peer.makefile("rb") as frames:
        peer.sendall(PREFACE + EMPTY_SETTINGS)
        length = int.from_bytes(frames.read(len(EMPTY_SETTINGS))[:3])
        assert dict(struct.iter_unpack(">HI", frames.read(length)))[MAX_CONCURRENT_STREAMS] == streams


@pytest.mark.parametrize("has_tls", [False, True], ids=["secret", "TLS"])
def test_cluster_of_both_engines_keeps_writes_when_a_leader_on_grpc_aio_is_killed(tmp_path, files, has_tls):
    pems = files.node
    tls = ("--peer-tls-cert", pems.certificate, "--peer-tls-key", pems.key, "--peer-tls-ca", pems.authority)
    cluster = ClusterProcesses(tmp_path, 3, *(tls if has_tls else ("--cluster-secret", "correct horse battery staple")))
    for name in ("n1", "n2"):
        cluster[name].environment |= ON_GRPC_AIO
    with cluster:
        assert [len(warnings_of(each)) for each in cluster.nodes.values()] == [1, 1, 0 if HAS_HTTP2 else 1]
        for name, each in cluster.nodes.items():
            store(each.client(), name, "before")
        if (leader := cluster.leader()).name == "n3":
            cluster.ctl("transfer", "n1", at=leader)
        cluster["n1" if leader.name == "n3" else leader.name].kill()
        for each in cluster.running():
            store(each.client(), "last", each.name)
            with grpc.insecure_channel("{}:{}".format(*each.addresses["grpc"])) as channel:
                get = kv_pb2_grpc.KVServiceStub(channel).Get
                values = [get(kv_pb2.GetRequest(key=key), TIMEOUT_S).value for key in (b"n1", b"n2", b"n3", b"last")]
            assert values == [b"before", b"before", b"before", each.name.encode()]


@pytest.mark.parametrize("problem", ["missing", "damaged"])
def test_node_without_a_required_module_ends_with_one_line(tmp_path, problem):
    """The node runs from a tree of links, in which one module is left out or is no library."""
    code = tmp_path / "code"
    (code / "persistence").mkdir(parents=True)
    for path in (ROOT / "kvservice", ROOT / "replication", *(ROOT / "persistence").iterdir()):
        if not path.name.startswith("durable."):
            (code / path.relative_to(ROOT)).symlink_to(path)
    if problem == "damaged":
        (code / "persistence" / f"durable{EXTENSION_SUFFIXES[0]}").write_bytes(b"no library")
    else:
        (code / "sitecustomize.py").write_text("import sys\nsys.modules['persistence.durable'] = None\n")
    node = NodeProcess(tmp_path)
    node.code = code
    node.environment["PYTHONPATH"] = str(code)
    node.launch()
    assert node.wait() == 1
    [line] = node.log_path.read_text().splitlines()
    assert "a required module cannot be loaded" in line
    assert "durable" in line
    assert not node.data_dir.exists()
