"""Without a cluster secret or peer TLS, the peer port is no way around the password."""

import subprocess
import sys
from contextlib import ExitStack

import grpc
import pytest

from kvservice.cli.local_cluster import LocalCluster
from kvservice.process.server import EXIT_USAGE
from kvservice.settings.config import Config
from redan.raft.v1 import raft_pb2
from replication.feature_level import NEWEST_LEVEL
from tests.harness.cluster_processes import NO_SECRET, SECRET, ClusterProcesses
from tests.harness.grpc_aio import ON_GRPC_AIO
from tests.harness.links import NamespaceLinks, NamespaceNode, has_namespaces, inside
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.harness.waiting import until

pytestmark = pytest.mark.slow

SERVICE = raft_pb2.DESCRIPTOR.services_by_name["RaftService"]
OPTIONAL = (*NO_SECRET, "--cluster-secret-optional", "yes")
PASSWORDS = {
    "requirepass": "CONFIG SET requirepass a-long-password",
    "default user": "ACL SETUSER default >a-long-password",
    "other user": "ACL SETUSER shop on >a-long-password",
    "default user is off": "ACL SETUSER default off",
}
CALL_ALL = """
import sys, grpc
with grpc.insecure_channel(sys.argv[1], [("grpc.enable_http_proxy", 0)]) as channel:
    for method in sys.argv[2:]:
        call = channel.unary_unary(method).future(b"", timeout=60)
        print(method.rpartition("/")[2], call.code().name, call.details())
"""


@pytest.fixture
def links():
    if not has_namespaces():
        pytest.skip("other machines are network namespaces, which need root")
    with NamespaceLinks(["n1", "n2"]) as made:
        yield made


def refusal_of(node: NodeProcess) -> str:
    node.launch()
    try:
        until(lambda: not node.is_running or b"node_ready" in node.log_path.read_bytes(), "the node to decide")
        assert b"node_ready" not in node.log_path.read_bytes(), "the node serves"
        assert node.wait() == EXIT_USAGE
    finally:
        node.kill()
    refusal = str(node.wait_for_events("cluster_refused")[0]["error"])
    assert "cluster_secret," in refusal
    assert "cluster_secret_optional" in refusal
    return refusal


def answers_to_every_method(links: NamespaceLinks, caller: str) -> dict[str, str]:
    methods = [f"/{SERVICE.full_name}/{method.name}" for method in SERVICE.methods]
    # In a process, because gRPC's threads would stay outside the namespace.
    with inside(links.namespace(caller)):
        command = [sys.executable, "-c", CALL_ALL, f"{links.address('n1')}:7401", *methods]
        printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return dict(line.split(" ", 1) for line in printed.splitlines())


def node_on(links: NamespaceLinks, name: str, tmp_path, *options: str) -> NamespaceNode:
    return NamespaceNode(name, tmp_path / name, links, *options)


@pytest.mark.parametrize("change", PASSWORDS.values(), ids=PASSWORDS)
def test_no_node_joins_without_a_secret_once_any_password_is_set(tmp_path, change):
    with ClusterProcesses(tmp_path, 1) as cluster:
        cluster["n1"].client().execute_command(*change.split())
        assert "this cluster has a password" in refusal_of(cluster.joining("n2"))
        assert cluster["n1"].wait_for_events("peer_refused")[0]["peer"] == "n2"


@pytest.mark.parametrize("options", [SECRET, OPTIONAL], ids=["secret", "optional"])
def test_node_joins_cluster_with_a_password_if_it_has_the_secret_or_none_is_wanted(tmp_path, options):
    with ClusterProcesses(tmp_path, 1, "--requirepass", "a-long-password", *options) as cluster:
        cluster.joining("n2").start()


def test_cluster_on_loopback_starts_and_restarts_with_a_password_and_no_secret(tmp_path):
    with ClusterProcesses(tmp_path, 2, "--requirepass", "a-long-password", *NO_SECRET) as cluster:
        cluster.kill_all()
        with cluster:
            assert all(node.has_said("cluster_entered", how="came back") for node in cluster.running())


def test_single_node_with_a_password_takes_no_caller_for_a_member(tmp_path):
    with (
        ClusterProcesses(tmp_path, 1, "--requirepass", "a-long-password", *NO_SECRET) as cluster,
        grpc.insecure_channel(cluster["n1"].peer_address) as channel,
    ):
        cluster_id = cluster["n1"].wait_for_events("cluster_entered")[0]["cluster"]
        greeting = raft_pb2.Greeting(
            cluster_id=cluster_id, sender="n2", receiver="n1", incarnation=1, feature_level=NEWEST_LEVEL
        )
        requests = {"TransferSnapshot": raft_pb2.TransferSnapshotRequest(header={"greeting": greeting})}
        for method in SERVICE.methods:
            if "greeting" in method.input_type.fields_by_name:
                requests[method.name] = getattr(raft_pb2, method.input_type.name)(greeting=greeting)
        assert {one.name for one in SERVICE.methods} - set(requests) == {"Introduce", "Join", "Challenge", "Link"}
        for name, request in requests.items():
            call = channel.unary_unary(f"/{SERVICE.full_name}/{name}").future(request.SerializeToString(), TIMEOUT_S)
            assert "this cluster has a password" in call.details(), name


def test_no_shard_registers_without_a_secret_once_a_password_is_set(tmp_path):
    with ShardProcesses(tmp_path) as shards:
        shards.prepare()
        home = shards[0]["n1"]
        home.client().execute_command(*PASSWORDS["other user"].split())
        other = NodeProcess(tmp_path, "--shard", "1", "--home", home.peer_address)
        other.launch()
        try:
            until(lambda: {"shard_unreachable", "shard_connected"} & {one["event"] for one in other.events()}, "a link")
            assert "shard_connected" not in other.log_path.read_text()
            assert "this cluster has a password" in other.wait_for_events("shard_unreachable")[0]["text"]
        finally:
            other.kill()


@pytest.mark.root
@pytest.mark.parametrize("transport", [{}, ON_GRPC_AIO], ids=["as built", "grpc.aio"])
def test_peer_port_without_a_secret_refuses_every_method_to_other_machines(tmp_path, links, transport):
    node = NodeProcess(tmp_path, "--peer-addr", "[::]:7401")
    node.environment.update(transport)
    with inside(links.namespace("n1")), node:
        own, other = answers_to_every_method(links, "n1"), answers_to_every_method(links, "n2")
    assert own["Introduce"].startswith("OK")
    assert not any("its own machine" in answer for answer in own.values())
    assert other.keys() == {method.name for method in SERVICE.methods}
    assert other.pop("Challenge").startswith("UNAUTHENTICATED")
    assert [name for name, answer in other.items() if "serves only its own machine" not in answer] == []


@pytest.mark.root
@pytest.mark.parametrize("host", ["n2", "unknown name"])
@pytest.mark.parametrize(
    "flags", ["--initial-cluster n1={own},n2={other}", "--join {other}", "--shard 1 --home {other}"]
)
def test_new_node_without_a_secret_refuses_settings_that_name_another_machine(tmp_path, links, flags, host):
    other = f"{links.address('n2') if host == 'n2' else 'n2.invalid'}:7401"
    options = flags.format(own=f"{links.address('n1')}:7401", other=other).split()
    assert f"{other} is not on this machine" in refusal_of(node_on(links, "n1", tmp_path, *NO_SECRET, *options))


@pytest.mark.root
@pytest.mark.parametrize("other_is", ["member", "shard"])
def test_node_without_a_secret_refuses_to_restart_if_its_data_names_another_machine(tmp_path, links, other_is):
    with ExitStack() as nodes:
        first = nodes.enter_context(node_on(links, "n1", tmp_path, *OPTIONAL))
        flags = ["--join", first.peer_address]
        if other_is == "shard":
            flags = ["--shard", "1", "--home", first.peer_address]
            with inside(links.namespace("n1")):
                assert first.redan("ctl", "shard", "prepare", "--endpoint", first.grpc_endpoint)[0] == 0
        second = nodes.enter_context(node_on(links, "n2", tmp_path, *OPTIONAL, *flags))
        first.stop()
        assert second.peer_address in refusal_of(node_on(links, "n1", tmp_path, *NO_SECRET))
        first.start()


@pytest.mark.root
def test_node_without_a_secret_adds_members_only_on_its_own_machine(tmp_path, links):
    with node_on(links, "n1", tmp_path, *NO_SECRET) as node, inside(links.namespace("n1")):
        code, said = node.redan("ctl", "add", "n2", f"{links.address('n2')}:7401", "--endpoint", node.grpc_endpoint)
        assert code != 0
        assert "cluster_secret_optional" in said
        own = ("--name", "n3", "--peer-addr", f"{links.address('n1')}:7411")
        with NodeProcess(tmp_path, *own, "--join", node.peer_address):
            pass


def test_local_cluster_keeps_a_private_secret_of_its_own_unless_the_settings_decide(tmp_path):
    cluster = LocalCluster(tmp_path, 1)
    try:
        for decided in ({"cluster_secret": SECRET[1]}, {"cluster_secret": ""}, {"cluster_secret_optional": True}):
            assert cluster.secret_flags(Config(**decided)) == []
        path = tmp_path / "cluster-secret"
        assert cluster.secret_flags(Config()) == ["--cluster-secret-file", str(path)]
        secret = path.read_text()
        cluster.secret_flags(Config())
        assert (path.read_text(), path.stat().st_mode & 0o777) == (secret, 0o600)
    finally:
        cluster.stop()
