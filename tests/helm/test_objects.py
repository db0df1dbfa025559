"""Tests of the Kubernetes objects that the Helm chart renders. Each rule avoids a mistake known from other charts."""

from __future__ import annotations

import json
import math
import re
from typing import Any

import pytest
import yaml

from tests.helm.charts import (
    CHART,
    CI_FILES,
    Manifest,
    all_ci_manifests,
    ci_options,
    manifests,
    one,
    pod_spec_of,
    rendered,
)

DOMAIN = "keys-redan-peers.shop.svc.cluster.local"


def node(*options: str) -> dict[str, Any]:
    """Return the container of a node."""
    (container,) = one("StatefulSet", *options)["spec"]["template"]["spec"]["containers"]
    assert isinstance(container, dict)
    return container


def test_helm_replica_count_change_leaves_pod_template_unchanged() -> None:
    three, five = (one("StatefulSet", "--set", f"replicaCount={count}") for count in (3, 5))
    assert (three["spec"]["replicas"], five["spec"]["replicas"]) == (3, 5)
    assert three["spec"]["template"] == five["spec"]["template"]
    assert three["spec"]["volumeClaimTemplates"] == five["spec"]["volumeClaimTemplates"]
    assert one("ConfigMap", "--set", "replicaCount=5", ends="-replicas")["data"] == {"replicas": "5"}


def test_helm_settings_change_alters_pod_annotations_so_pods_are_replaced() -> None:
    annotations = [
        one("StatefulSet", "--set", f"settings.maxmemory={size}")["spec"]["template"]["metadata"]["annotations"]
        for size in ("1gb", "2gb")
    ]
    assert annotations[0] != annotations[1]


@pytest.mark.parametrize(("replicas", "away"), [(3, 1), (5, 2), (7, 3)])
def test_helm_pod_disruption_budget_keeps_a_majority_available(replicas: int, away: int) -> None:
    budget = one("PodDisruptionBudget", "--set", f"replicaCount={replicas}")
    # Kubernetes rounds up, and takes the number of pods from the StatefulSet.
    assert replicas - math.ceil(replicas * int(budget["spec"]["minAvailable"].removesuffix("%")) / 100) == away
    assert replicas - away > replicas / 2
    labels = one("StatefulSet")["spec"]["template"]["metadata"]["labels"]
    assert budget["spec"]["selector"]["matchLabels"].items() <= labels.items()


def test_helm_chart_renders_no_disruption_budget_for_single_node() -> None:
    assert [found["kind"] for found in manifests("--set", "replicaCount=1") if "Budget" in found["kind"]] == []


def test_helm_pods_start_in_parallel_and_peer_service_publishes_unready_pods() -> None:
    spec = one("StatefulSet")["spec"]
    assert spec["podManagementPolicy"] == "Parallel"
    assert spec["minReadySeconds"] == 10
    peers = one("Service", ends="-peers")
    assert peers["metadata"]["name"] == spec["serviceName"]
    assert peers["spec"]["clusterIP"] == "None"
    assert peers["spec"]["publishNotReadyAddresses"] is True
    assert "publishNotReadyAddresses" not in one("Service", ends="keys-redan")["spec"]


POD_NAME = "statefulset.kubernetes.io/pod-name"
"""The label that Kubernetes adds to each pod of a StatefulSet."""


@pytest.mark.parametrize(
    ("value", "count"),
    [("replicaCount=1", 7), ("replicaCount=7", 7), ("podServices=null", 7), ("podServices.enabled=false", 0)],
)
def test_helm_chart_gives_each_possible_pod_a_service_with_stable_address(value: str, count: int) -> None:
    services = [found for found in manifests("--set", value) if found["kind"] == "Service"]
    of_pods = {found["metadata"]["name"]: found["spec"] for found in services if POD_NAME in found["spec"]["selector"]}
    assert sorted(of_pods) == [f"keys-redan-{ordinal}" for ordinal in range(count)]
    for spec in of_pods.values():
        assert "clusterIP" not in spec
        assert spec["publishNotReadyAddresses"] is True
        assert [(port["port"], port["targetPort"]) for port in spec["ports"]] == [(7401, "grpc-peer")]
    (container,) = one("StatefulSet", "--set", value)["spec"]["template"]["spec"]["containers"]
    domains = [variable["value"] for variable in container["env"] if variable["name"] == "REDAN_PEER_ALIAS_DOMAIN"]
    assert domains == ([f"{DOMAIN.partition('.')[2]}."] if count else [])


def test_helm_services_select_only_node_pods() -> None:
    for name in CI_FILES:
        objects = manifests(*ci_options(name))
        pods = [
            nodes["spec"]["template"]["metadata"]["labels"] | {POD_NAME: f"{nodes['metadata']['name']}-{ordinal}"}
            for nodes in objects
            if nodes["kind"] == "StatefulSet"
            for ordinal in range(7)
        ]
        for manifest in objects:
            if manifest["kind"] == "Service":
                led_to = [labels for labels in pods if manifest["spec"]["selector"].items() <= labels.items()]
                assert led_to == ([pod for pod in pods if pod[POD_NAME] == manifest["metadata"]["name"]] or pods)
                others = [found for found in objects if found["kind"] in ("Pod", "Job")]
                for other in others:
                    theirs = other.get("metadata", {})["labels"]
                    assert not manifest["spec"]["selector"].items() <= theirs.items()


def test_helm_port_names_identify_their_protocol() -> None:
    ports = {port["name"]: port["containerPort"] for port in node()["ports"]}
    assert ports == {"resp": 6379, "cluster": 6390, "grpc-client": 7400, "grpc-peer": 7401, "http-admin": 7402}
    clients = {port["name"]: port for port in one("Service", ends="keys-redan")["spec"]["ports"]}
    assert set(clients) == {"resp", "cluster", "grpc-client"}
    assert clients["grpc-client"]["appProtocol"] == "kubernetes.io/h2c"


def test_helm_nodes_advertise_dns_names_instead_of_ip_addresses() -> None:
    environment = {variable["name"]: variable for variable in node()["env"]}
    assert environment["REDAN_NAME"]["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name"
    for plane, port in (("RESP", 6379), ("GRPC", 7400), ("PEER", 7401)):
        assert environment[f"REDAN_ADVERTISE_{plane}_ADDR"]["value"] == f"$(REDAN_NAME).{DOMAIN}:{port}"
    # Kubernetes expands $(REDAN_NAME) only if that variable is defined earlier in the list.
    names = [variable["name"] for variable in node()["env"]]
    assert names.index("REDAN_NAME") == 0


def test_helm_probes_use_matching_health_endpoints_on_admin_port() -> None:
    container = node()
    probes = {name: container[f"{name}Probe"] for name in ("startup", "liveness", "readiness")}
    paths = {name: (probe["httpGet"]["path"], probe["httpGet"]["port"]) for name, probe in probes.items()}
    assert paths == {
        "startup": ("/startupz", "http-admin"),
        "liveness": ("/livez", "http-admin"),
        "readiness": ("/readyz", "http-admin"),
    }
    assert probes["startup"]["periodSeconds"] * probes["startup"]["failureThreshold"] >= 3600


def test_helm_termination_grace_period_is_sum_of_shutdown_phases() -> None:
    options = ("--set", "shutdown.waitSeconds=7,shutdown.drainSeconds=20,shutdown.snapshotSeconds=100")
    spec = one("StatefulSet", *options)["spec"]["template"]["spec"]
    assert spec["terminationGracePeriodSeconds"] == 127
    container = node(*options)
    assert container["lifecycle"]["preStop"]["exec"]["command"] == ["python", "-c", "import time; time.sleep(7)"]
    assert {"name": "REDAN_SHUTDOWN_TIMEOUT_SECONDS", "value": "20"} in container["env"]


def test_every_helm_pod_has_restricted_security_context() -> None:
    seen = set()
    for manifest in all_ci_manifests():
        if (spec := pod_spec_of(manifest)) is None:
            continue
        seen.add(manifest["kind"])
        pod = spec["securityContext"]
        assert (pod["runAsNonRoot"], pod["runAsUser"], pod["runAsGroup"], pod["fsGroup"]) == (True, 10001, 10001, 10001)
        assert pod["seccompProfile"] == {"type": "RuntimeDefault"}
        assert not {"hostNetwork", "hostPID", "hostIPC"} & set(spec)
        container, *others = *spec["containers"], *spec.get("initContainers", ())
        assert all(other["securityContext"] == container["securityContext"] for other in others)
        assert container["securityContext"]["allowPrivilegeEscalation"] is False
        assert container["securityContext"]["readOnlyRootFilesystem"] is True
        assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}
        assert container["resources"]["limits"]["memory"]
        may_call = manifest["metadata"]["name"].endswith("-secrets")
        assert spec["automountServiceAccountToken"] is may_call
        assert set(container.get("command", ["python"])[:1]) <= {"env", "python", "redan"}, "no shell is needed"
    assert seen == {"Pod", "Job", "CronJob", "StatefulSet"}


def test_helm_node_container_mounts_only_data_and_tmp_as_writable() -> None:
    writable = {mount["mountPath"] for mount in node()["volumeMounts"] if not mount.get("readOnly")}
    assert writable == {"/data", "/tmp"}


def test_helm_volume_claims_are_retained_after_uninstall_and_scale_down() -> None:
    spec = one("StatefulSet")["spec"]
    assert spec["persistentVolumeClaimRetentionPolicy"] == {"whenDeleted": "Retain", "whenScaled": "Retain"}
    assert spec["volumeClaimTemplates"][0]["metadata"]["name"] == "data"
    alone = one("StatefulSet", *ci_options("one-node-values.yaml"))["spec"]
    assert "volumeClaimTemplates" not in alone
    assert {volume["name"]: volume for volume in alone["template"]["spec"]["volumes"]}["data"]["emptyDir"]


@pytest.mark.parametrize(
    ("how", "wanted"), [("soft", ["ScheduleAnyway"] * 2), ("hard", ["DoNotSchedule"] * 2), ("none", [])]
)
def test_helm_chart_spreads_nodes_over_machines_and_zones_as_configured(how: str, wanted: list[str]) -> None:
    spec = one("StatefulSet", "--set", f"spread.machines={how},spread.zones={how}")["spec"]["template"]["spec"]
    spread = spec.get("topologySpreadConstraints", [])
    assert [constraint["whenUnsatisfiable"] for constraint in spread] == wanted
    keys = {"kubernetes.io/hostname", "topology.kubernetes.io/zone"} if wanted else set()
    assert {constraint["topologyKey"] for constraint in spread} == keys


def test_helm_network_policy_opens_peer_port_only_to_nodes_and_pre_upgrade_hook() -> None:
    policy = one("NetworkPolicy")["spec"]
    labels = one("StatefulSet")["spec"]["template"]["metadata"]["labels"]
    assert policy["podSelector"]["matchLabels"].items() <= labels.items()
    rules = [rule for rule in policy["ingress"] if {"port": "grpc-peer"} in rule["ports"]]
    nodes, (check,) = (rule["from"] for rule in rules)
    assert nodes == [{"podSelector": policy["podSelector"]}]
    selected = check["podSelector"]["matchLabels"].items()
    assert selected <= one("Pod", ends="-check")["metadata"]["labels"].items()
    assert not selected <= one("Job", ends="-secrets")["spec"]["template"]["metadata"]["labels"].items()
    # Nodes ask each other for the member list before they start, regardless of which other clients are allowed.
    assert {"port": "grpc-client"} in rules[0]["ports"]
    assert all(rule["ports"] for rule in policy["ingress"]), "a rule without ports would open all of them"


def test_helm_network_policy_allows_configured_client_and_monitoring_namespaces() -> None:
    policy = one("NetworkPolicy", *ci_options("five-nodes-over-zones-values.yaml"))["spec"]
    by_port = {rule["ports"][0]["port"]: rule["from"] for rule in policy["ingress"]}
    assert by_port["resp"][1:] == [{"namespaceSelector": {"matchLabels": {"team": "web"}}}]
    monitoring = {"kubernetes.io/metadata.name": "monitoring"}
    assert by_port["http-admin"] == [{"namespaceSelector": {"matchLabels": monitoring}}]


def test_helm_chart_uses_existing_secrets_and_creates_none() -> None:
    options = ci_options("five-nodes-over-zones-values.yaml")
    kinds = {manifest["kind"] for manifest in manifests(*options)}
    assert not kinds & {"Job", "Role", "RoleBinding", "Secret"}
    volumes = {volume["name"]: volume for volume in one("StatefulSet", *options)["spec"]["template"]["spec"]["volumes"]}
    assert volumes["password"]["secret"]["secretName"] == "redan-login"
    assert volumes["password"]["secret"]["items"] == [{"key": "redan-password", "path": "password"}]
    assert volumes["cluster-secret"]["secret"]["secretName"] == "redan-login"
    assert volumes["cluster-secret"]["secret"]["items"] == [{"key": "redan-nodes", "path": "secret"}]
    assert volumes["peer-tls"]["secret"]["secretName"] == "redan-peers"


def test_helm_render_contains_no_secrets_and_no_random_values() -> None:
    for name in CI_FILES:
        assert "Secret" not in {manifest["kind"] for manifest in manifests(*ci_options(name))}
    templates = "".join(path.read_text() for path in (CHART / "templates").rglob("*") if path.is_file())
    for function in ("rand", "genPrivateKey", "genSelfSignedCert", "uuidv4", "now", "IsInstall", "IsUpgrade"):
        assert f"{function} " not in templates.replace(f"is {function} ", ""), function
    assert "Release.Revision" not in templates
    # `helm template` cannot see the cluster, so the chart may look up only these objects, which no pod depends on.
    assert templates.count("lookup ") == 1
    read = set(re.findall(r'"redan.installedObject" \(list \S+ "\S+" "(\w+)"', templates))
    assert read == {"StatefulSet", "PersistentVolumeClaim"}


def test_helm_secret_job_has_permission_only_to_create_secrets() -> None:
    role = one("Role")
    assert role["rules"] == [{"apiGroups": [""], "resources": ["secrets"], "verbs": ["create"]}]
    weights = {
        kind: int(one(kind, ends="-secrets")["metadata"]["annotations"]["helm.sh/hook-weight"])
        for kind in ("ServiceAccount", "Role", "RoleBinding", "Job")
    }
    assert weights["ServiceAccount"] <= weights["RoleBinding"] < weights["Job"]
    assert weights["Role"] < weights["RoleBinding"]


def test_helm_replica_count_changes_only_objects_that_depend_on_it() -> None:
    def by_name(count: int) -> dict[str, Manifest]:
        options = (*ci_options("monitoring-values.yaml"), "--set", f"replicaCount={count}")
        return {f"{found['kind']}/{found['metadata']['name']}": found for found in manifests(*options)}

    three, five = by_name(3), by_name(5)
    changed = {name for name in three if three[name] != five[name]}
    assert changed == {
        "StatefulSet/keys-redan",
        "ConfigMap/keys-redan-replicas",
        "CronJob/keys-redan-snap",
        "Pod/keys-redan-check",
    }


def test_helm_pods_have_no_duplicate_env_vars_ports_mounts_or_volumes() -> None:
    for manifest in all_ci_manifests():
        if (spec := pod_spec_of(manifest)) is None:
            continue
        for container in spec["containers"]:
            for entries, key in (("env", "name"), ("ports", "containerPort"), ("volumeMounts", "mountPath")):
                values = [entry[key] for entry in container.get(entries, [])]
                assert len(values) == len(set(values))
            names = [port["name"] for port in container.get("ports", [])]
            assert len(names) == len(set(names))
        names = [volume["name"] for volume in spec.get("volumes", [])]
        assert len(names) == len(set(names))


def test_helm_chart_truncates_long_names_to_fit_kubernetes_limits() -> None:
    options = ("--set", f"fullnameOverride={'n' * 60}", *ci_options("monitoring-values.yaml"))
    options += ("--set", "backup.enabled=true,peerTls.issuedBy=certManager,clientTls.issuedBy=certManager")
    text = rendered("helm4", *options)
    assert json.dumps(text).count("n" * 45) == 0
    for manifest in manifests(*options):
        bound = 52 if manifest["kind"] in ("StatefulSet", "CronJob") else 63
        assert len(manifest["metadata"]["name"]) <= bound, manifest["metadata"]["name"]


def test_helm_chart_renders_dashboard_unchanged_and_alerts_with_runbook_urls() -> None:
    options = ci_options("monitoring-values.yaml")
    dashboard = json.loads(one("ConfigMap", *options, ends="-dashboard")["data"]["redan.json"])
    assert dashboard == json.loads((CHART / "files" / "dashboard.json").read_text(encoding="utf-8"))
    panels = [panel for panel in dashboard["panels"] if panel["type"] != "row"]
    places = [tuple(panel["gridPos"][side] for side in "xy") for panel in panels]
    assert len(places) == len(set(places)), "two panels lie in one place"
    (group,) = one("PrometheusRule", *options)["spec"]["groups"]
    for rule in group["rules"]:
        assert rule["annotations"]["runbook_url"].startswith("https://docs.example.com/redan/trouble#")


def test_every_prometheus_alert_links_to_an_existing_runbook_section() -> None:
    trouble = (CHART.parents[1] / "docs/reference/alarms.md").read_text(encoding="utf-8")
    headings = re.findall(r"^##+ (.+)$", trouble, re.MULTILINE)
    anchors = {"#" + re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}
    (group,) = yaml.safe_load((CHART / "files" / "alerts.yaml").read_text(encoding="utf-8"))["groups"]
    assert {rule["annotations"]["runbook"] for rule in group["rules"]} <= anchors


def test_helm_chart_disables_protected_mode_when_auth_is_disabled() -> None:
    def variables(*options: str) -> dict[str, Any]:
        (container,) = one("StatefulSet", *options)["spec"]["template"]["spec"]["containers"]
        return {variable["name"]: variable.get("value") for variable in container["env"]}

    assert variables(*ci_options("one-node-values.yaml"))["REDAN_PROTECTED_MODE"] == "no"
    assert "REDAN_PROTECTED_MODE" not in variables()
    assert "REDAN_REQUIREPASS_FILE" in variables()


def test_helm_mounts_cluster_secret_only_in_nodes_and_in_hook_that_checks_credentials() -> None:
    spec = one("StatefulSet")["spec"]["template"]["spec"]
    (container,) = spec["containers"]
    variables = {variable["name"]: variable.get("value") for variable in container["env"]}
    mounts = {mount["mountPath"]: mount for mount in container["volumeMounts"]}
    assert variables["REDAN_CLUSTER_SECRET_FILE"] == "/run/secrets/redan-cluster/secret"
    assert mounts["/run/secrets/redan-cluster"]["readOnly"] is True
    (volume,) = [volume for volume in spec["volumes"] if volume["name"] == "cluster-secret"]
    assert volume["secret"]["secretName"] == "keys-redan-cluster"
    assert "REDAN_PEER_TLS_CERT" not in variables
    others = [
        manifest for manifest in manifests("--set", "snapshots.enabled=true") if manifest["kind"] in ("Pod", "CronJob")
    ]
    assert len(others) == 4
    # One container of the check hook has the secret, so that it can test it against the nodes.
    check = one("Pod", ends="-check")
    others.remove(check)
    assert "redan-cluster" not in json.dumps([others, check["spec"]["containers"]])


def test_helm_chart_mounts_peer_tls_certificate_files_in_node_pods() -> None:
    options = ci_options("five-nodes-over-zones-values.yaml")
    (container,) = one("StatefulSet", *options)["spec"]["template"]["spec"]["containers"]
    files = {variable["value"] for variable in container["env"] if "PEER_TLS" in variable["name"]}
    assert files == {f"/run/secrets/redan-peer-tls/{name}" for name in ("tls.crt", "tls.key", "ca.crt")}
    assert "/run/secrets/redan-peer-tls" in {mount["mountPath"] for mount in container["volumeMounts"]}


def test_helm_client_tls_secret_enables_tls_ports() -> None:
    options = ("--set", "clientTls.existingSecret=mine,clientTls.authClients=optional,service.respTlsPort=7000")
    (container,) = one("StatefulSet", *options)["spec"]["template"]["spec"]["containers"]
    variables = {variable["name"]: variable.get("value") for variable in container["env"]}
    assert variables["REDAN_TLS_CA"] == "/run/secrets/redan-tls/ca.crt"
    assert variables["REDAN_TLS_AUTH_CLIENTS"] == "optional"
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    assert f"[::]:{ports['resp-tls']}" == variables["REDAN_RESP_TLS_ADDR"]
    assert f"[::]:{ports['grpc-tls']}" == variables["REDAN_GRPC_TLS_ADDR"]
    offered = {port["name"]: port["port"] for port in one("Service", *options, ends="keys-redan")["spec"]["ports"]}
    assert (offered["resp-tls"], offered["grpc-tls"]) == (7000, 7443)
    assert "resp-tls" in json.dumps(one("NetworkPolicy", *options))
    asked_for_none = json.dumps(one("StatefulSet", "--set", "clientTls.existingSecret=mine"))
    assert "REDAN_TLS_CERT" in asked_for_none
    assert "ca.crt" not in asked_for_none


def test_helm_chart_creates_no_cluster_secret_when_it_is_disabled() -> None:
    options = ci_options("one-node-values.yaml")
    assert "cluster-secret" not in json.dumps(manifests(*options)).replace("--cluster-secret-optional", "")
    assert "Job" not in {manifest["kind"] for manifest in manifests(*options)}
    only = manifests("--set", "clusterSecret.enabled=false")
    (job,) = [manifest for manifest in only if manifest["kind"] == "Job"]
    arguments = job["spec"]["template"]["spec"]["containers"][0]["args"]
    assert [argument for argument in arguments if argument.startswith("--secret=")] == [
        "--secret=keys-redan-auth/password"
    ]
