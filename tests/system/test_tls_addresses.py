"""A cluster with TLS: TLS clients are given the TLS ports, and expiring certificates are reported."""

import re
import shutil
import time
from contextlib import suppress

import grpc
import pytest
import redis

from kvservice.cli.program import run_command
from kvservice.settings.config import Config
from redan.cluster.v1 import cluster_pb2, cluster_pb2_grpc
from tests.harness.certificates import REDIS_TLS, authority, certificate
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import NodeProcess
from tests.harness.tls_nodes import tls_options
from tests.harness.waiting import until
from tests.system.test_vitals import alarms_of, metrics_of


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tls")
    pems = certificate(folder, "node", authority(folder, "ca", days=365), days=29)
    options = [
        *("--resp-tls-addr", "127.0.0.1:0", "--grpc-tls-addr", "127.0.0.1:0", "--election-timeout-ms", "1500"),
        *("--cluster-addr", "127.0.0.1:0", "--cluster-tls-addr", "127.0.0.1:0"),
        *("--tls-cert", pems.certificate, "--tls-key", pems.key, "--tls-auth-clients", "no"),
        *("--peer-tls-cert", pems.certificate, "--peer-tls-key", pems.key, "--peer-tls-ca", pems.authority),
    ]
    with ClusterProcesses(folder, 3, *map(str, options)) as running:
        running.until(
            lambda: all(one.grpc_address for node in running.running() for one in node.status().members), "all to meet"
        )
        yield running


def ports_of(cluster, plane):
    return [node.addresses[plane][1] for node in cluster.running()]


@pytest.mark.parametrize("plane", ["cluster", "cluster_tls"])
def test_cluster_slots_and_nodes_list_tls_ports_only_to_tls_clients(cluster, plane):
    host, port = cluster.followers()[0].addresses[plane]
    tls = {**REDIS_TLS, "ssl_ca_certs": str(cluster.folder / "ca.pem")} if plane == "cluster_tls" else {}
    with redis.Redis(host, port, protocol=3, **tls) as client:
        [slots], [shard], nodes = (client.execute_command("CLUSTER", name) for name in ("SLOTS", "SHARDS", "NODES"))
    assert {member[1] for member in slots[2:]} == set(ports_of(cluster, plane))
    assert all(f":{port}@".encode() in nodes for port in ports_of(cluster, plane))
    both = set(zip(ports_of(cluster, "cluster"), ports_of(cluster, "cluster_tls"), strict=True))
    assert {(member[b"port"], member[b"tls-port"]) for member in shard[b"nodes"]} == both
    with redis.RedisCluster(host, port, **tls) as client:
        assert client.set("key", plane)


@pytest.mark.parametrize("kind", ["", "_tls"])
def test_grpc_member_list_has_tls_ports_only_for_tls_clients(cluster, kind):
    node = cluster.followers()[0]
    target = "{}:{}".format(*node.addresses[f"grpc{kind}"])
    trusted = grpc.ssl_channel_credentials((cluster.folder / "ca.pem").read_bytes())
    with grpc.secure_channel(target, trusted) if kind else grpc.insecure_channel(target) as channel:
        stub = cluster_pb2_grpc.ClusterServiceStub(channel)
        answers = stub.Status(cluster_pb2.StatusRequest()), stub.ListMembers(cluster_pb2.ListMembersRequest())
        with pytest.raises(grpc.RpcError) as refused:
            stub.TransferLeadership(cluster_pb2.TransferLeadershipRequest())
    assert refused.value.details().endswith("at {}:{}".format(*cluster.leader().addresses[f"grpc{kind}"]))
    for answer in answers:
        assert (answer.header.node, answer.header.cluster_id) == (node.name, answers[0].cluster_id)
        for plane in ("resp", "grpc"):
            told = [getattr(member, f"{plane}_address") for member in answer.members]
            assert told == [f"127.0.0.1:{port}" for port in ports_of(cluster, plane + kind)]


def test_expiring_certificates_raise_alarms_until_their_files_are_replaced(cluster):
    node = cluster["n1"]
    assert alarms_of(node, "peer_certificate", 3)[2]["title"] == "The certificate of n3 for peers expires in 28 days"
    alarms_of(node, "client_certificate", 3)
    logged = {(line["purpose"], line["days"]) for line in node.wait_for_events("certificate_ends", 2)}
    assert logged == {("clients", 28), ("peers", 28)}
    renewed = certificate(cluster.folder, "renewed", cluster.folder / "ca.pem", days=90)
    shutil.move(renewed.key, cluster.folder / "node.key")
    shutil.move(renewed.certificate, cluster.folder / "node.crt")
    alarms_of(node, "peer_certificate", 0)
    alarms_of(node, "client_certificate", 0)
    for name in ("redan_tls_certificate_end_seconds", "redan_peer_tls_certificate_end_seconds"):
        assert (metrics_of(node)[name] - time.time()) // 86_400 == 89


@pytest.mark.parametrize("setting", [name for name in Config.model_fields if re.search("tls_(cert|ca)", name)])
def test_expiry_alarm_covers_every_certificate_in_every_pem_bundle(tmp_path, setting):
    pems = certificate(tmp_path, "node", authority(tmp_path, "ca", days=365), days=365)
    bundle = tmp_path / "bundle.pem"
    first = pems.certificate if setting.endswith("cert") else pems.authority
    bundle.write_text(first.read_text() + authority(tmp_path, "expiring", days=5).read_text())
    files = {"tls_cert": pems.certificate, "tls_key": pems.key, "tls_ca": pems.authority}
    files |= {f"peer_{name}": path for name, path in files.items()} | {setting: bundle}
    options = [f"--{name.replace('_', '-')}={path}" for name, path in files.items()]
    with NodeProcess(tmp_path, "--resp-tls-addr", "127.0.0.1:0", *options) as node:
        [alarm] = alarms_of(node, "peer_certificate" if setting.startswith("peer") else "client_certificate")
        assert alarm["title"].endswith("expires in 4 days")
        assert f"the {setting} file" in alarm["text"]
        assert node.wait_for_events("certificate_ends")[0]["file"] == str(bundle)
        assert run_command(["ctl", "status", "--endpoint", "{}:{}".format(*node.addresses["grpc"])]) == 0


def test_config_set_switches_tls_certificate_files_and_reloads_them_on_change(tmp_path):
    first, second = (certificate(tmp_path, name, authority(tmp_path, f"{name}-ca")) for name in ("first", "second"))

    def is_served_with(pems):
        host, port = node.addresses["resp_tls"]
        files = {"ssl_ca_certs": pems.authority, "ssl_certfile": pems.certificate, "ssl_keyfile": pems.key}
        with suppress(redis.ConnectionError), redis.Redis(host, port, retry=None, **REDIS_TLS, **files) as secure:
            return secure.ping()
        return False

    with NodeProcess(tmp_path, *tls_options(first)) as node, node.client() as client:
        for unusable in second.certificate, tmp_path / "missing", tmp_path:
            with pytest.raises(redis.ResponseError, match=r"'tls-cert-file'\) - Unable to update TLS configuration"):
                client.config_set("tls-cert-file", str(unusable))
        assert (is_served_with(first), is_served_with(second)) == (True, False)
        others = "tls-key-file", str(second.key), "tls-ca-cert-file", str(second.authority)
        assert client.config_set("tls-cert-file", str(second.certificate), *others)
        assert client.config_get("tls-cert-file") == {"tls-cert-file": str(second.certificate)}
        assert (is_served_with(first), is_served_with(second)) == (False, True)
        for old, new in zip(first[:3], second[:3], strict=True):
            shutil.copy(old, new)
        until(lambda: is_served_with(first), "the replaced files")
