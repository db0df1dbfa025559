"""No documented way to run a node leaves its peer port open, and a node reports an open one."""

import pytest
import yaml

from kvservice.security.protected_mode import is_loopback
from kvservice.settings.config import Config
from tests.harness.links import NamespaceLinks, has_namespaces, inside
from tests.harness.process import ROOT, NodeProcess
from tests.harness.tls_nodes import address_of
from tests.kvservice.http.api.calling import http_of
from tests.security.recipes import found_in_documents, recipes


def is_open_or_refused(settings):
    if not settings.keys() & {"initial_cluster", "join", "home", "cluster_secret_optional", "peer_tls_optional"}:
        return False  # a single node serves only its own machine
    addresses = settings.get("peer_addr", str(Config.model_fields["peer_addr"].default)).split(",")
    has_secret = settings.get("cluster_secret") or settings.get("cluster_secret_file")
    return not (
        all(map(is_loopback, addresses))
        or (has_secret and "cluster_secret_optional" not in settings)
        or (settings.get("peer_tls_ca") and "peer_tls_optional" not in settings)
    )


def test_every_documented_deployment_secures_peer_port_or_binds_it_to_loopback():
    found = dict(recipes())
    assert {
        "docker run in Dockerfile 1",
        "redan serve in docs/guides/cluster.md 1",
        "redan-1 in compose.yaml",
    } <= found.keys()
    assert [name for name, settings in found.items() if is_open_or_refused(settings)] == []


def test_helm_chart_enables_cluster_secret_and_no_documented_install_disables_it():
    values = yaml.safe_load((ROOT / "helm/redan/values.yaml").read_text())["clusterSecret"]
    assert (values["enabled"], values["optional"]) == (True, False)
    installs = [line for _, line in found_in_documents(r"helm (?:install|upgrade --install) [^`\n]+")]
    assert installs
    assert [
        one for one in installs if "clusterSecret.enabled=false" in one or "clusterSecret.optional=true" in one
    ] == []


@pytest.mark.root
@pytest.mark.skipif(not has_namespaces(), reason="an open port needs a network namespace, and root")
@pytest.mark.parametrize("is_optional", ["yes", "no"])
def test_unprotected_peer_port_is_reported_in_log_web_console_and_cli_status(tmp_path, is_optional):
    with (
        NamespaceLinks(["server"]) as links,
        inside(links.namespace("server")),
        NodeProcess(tmp_path, "--peer-addr", "0.0.0.0:7401", "--cluster-secret-optional", is_optional) as node,
        http_of(node) as http,
    ):
        code, status = node.redan("ctl", "status", "--endpoint", address_of(node, "grpc"))
        assert code == 0, status
        reported = (
            any(line["event"] == "peer_port_open" for line in node.events()),
            any(alarm["kind"] == "peer_port_open" for alarm in http.get("/v1/cluster").json()["alarms"]),
            "is open to anyone" in status,
        )
        assert reported == (is_optional == "yes",) * 3
        assert "rotation" not in status
