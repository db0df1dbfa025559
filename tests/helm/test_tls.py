"""The objects of a release with TLS are consistent with each other, wherever its certificates come from."""

import json

import pytest

from tests.helm.charts import CI_FILES, ci_options, manifests, one, pod_spec_of

ONLY = "clientTls.only=true,clientTls.authClients=yes,backup.enabled=true,monitoring.podMonitor.enabled=true"


def secrets_of(*options: str) -> dict[str, str]:
    """Return the secret of each volume of any pod."""
    specs = filter(None, map(pod_spec_of, manifests(*options)))
    volumes = [volume for spec in specs for volume in spec.get("volumes", ()) if "secret" in volume]
    return {volume["name"]: volume["secret"]["secretName"] for volume in volumes}


@pytest.mark.parametrize("name", CI_FILES)
def test_helm_services_policies_and_monitors_refer_only_to_ports_that_pods_open(name: str) -> None:
    options = ci_options(name)
    nodes = next(found for found in manifests(*options) if found["kind"] == "StatefulSet")
    opened = {port["name"]: port["containerPort"] for port in pod_spec_of(nodes)["containers"][0]["ports"]}
    for manifest in manifests(*options):
        spec = manifest.get("spec", {})
        assert {port["targetPort"] for port in spec.get("ports", ())} <= opened.keys()
        assert {found["port"] for found in spec.get("endpoints", spec.get("podMetricsEndpoints", ()))} <= opened.keys()
        if manifest["kind"] == "NetworkPolicy":
            allowed = {port["port"] for rule in spec["ingress"] for port in rule["ports"]}
            assert {opened.get(port, port) for port in allowed} == set(opened.values())


@pytest.mark.parametrize(
    ("values", "ports"),
    [
        ("replicaCount=3", {"cluster": 6390}),
        ("clientTls.existingSecret=mine", {"cluster": 6390, "cluster-tls": 6391}),
        ("clientTls.existingSecret=mine,clientTls.only=true", {"cluster-tls": 6391}),
    ],
)
def test_helm_services_offer_cluster_ports_where_they_offer_plain_redis_ports(values, ports) -> None:
    for ends in ("redan", "-peers"):
        offered = one("Service", "--set", values, ends=ends)["spec"]["ports"]
        assert {port["targetPort"]: port["port"] for port in offered if "cluster" in port["name"]} == ports


def test_helm_chart_issues_all_mounted_certificates_with_separate_client_and_peer_cas() -> None:
    options = ("--set", f"{ONLY},clientTls.issuedBy=certManager,peerTls.issuedBy=certManager")
    objects = manifests(*options)
    issued = {found["spec"]["secretName"]: found["spec"] for found in objects if found["kind"] == "Certificate"}
    issuers = {found["metadata"]["name"]: found["spec"] for found in objects if found["kind"] == "Issuer"}
    server, caller, peer = (issued[secrets_of(*options)[name]] for name in ("client-tls", "caller", "peer-tls"))
    assert server["issuerRef"] == caller["issuerRef"] != peer["issuerRef"]
    for leaf in (server, peer):
        authority = issued[issuers[leaf["issuerRef"]["name"]]["ca"]["secretName"]]
        assert authority["isCA"]
        assert issuers[authority["issuerRef"]["name"]] == {"selfSigned": {}}
    assert peer["dnsNames"] == ["*.keys-redan-peers.shop.svc.cluster.local"]
    (scraped,) = one("PodMonitor", *options)["spec"]["podMetricsEndpoints"]
    assert {scraped["tlsConfig"]["serverName"], "keys-redan", *peer["dnsNames"]} <= set(server["dnsNames"])


def test_helm_jobs_use_configured_client_certificate_or_default_to_node_certificate() -> None:
    existing = f"{ONLY},clientTls.existingSecret=mine"
    assert secrets_of("--set", existing)["caller"] == "mine"
    assert secrets_of("--set", f"{existing},clientTls.clientSecret=jobs")["caller"] == "jobs"


def test_helm_chart_needs_no_ca_file_for_certificate_from_public_authority() -> None:
    public = "clientTls.existingSecret=mine,clientTls.authClients=no,clientTls.publicAuthority=true"
    objects = [found for found in manifests("--set", ONLY, "--set", public) if found["kind"] != "Job"]
    assert "ca.crt" not in json.dumps(objects)
