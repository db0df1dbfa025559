"""The chart rejects invalid values by name, and its generated documentation and schema match its values."""

from __future__ import annotations

import json
import tomllib
from pathlib import Path
from typing import Any

import pytest
import yaml

from helm.redan import generate
from kvservice.settings.config import SETTINGS
from kvservice.settings.sources import load_config
from tests.helm.charts import (
    CHART,
    CI_FILES,
    HELMS,
    NAMESPACE,
    RELEASE,
    ci_options,
    node_files,
    ran,
    released_chart,
    rendered,
    reusing_chart,
    tool,
)

BOUNDS = ("script_memory_max", "query_buffer_bytes_max", "output_buffer_bytes_max")


def refusal(helm: str, *options: str) -> str:
    """Return Helm's error message. Fail if the chart renders."""
    code, text = ran(tool(helm), "template", RELEASE, str(CHART), "--namespace", NAMESPACE, *options)
    assert code != 0, f"{options} are taken"
    return text


@pytest.mark.parametrize("helm", HELMS)
@pytest.mark.parametrize(
    ("option", "words"),
    [
        ("replicaCount=2", ("replicaCount", "must be one of", "1, 3, 5, 7")),
        ("leaderPriorities={1,101}", ("leaderPriorities", "100")),
        ("replicaCount=0", ("replicaCount", "1, 3, 5, 7")),
        ("replicaCount=null", ("replicaCount",)),
        ("replicas=3", ("replicas", "not allowed")),
        ("auth.pasword=x", ("auth", "pasword", "not allowed")),
        ("settings.maxmemorie=1gb", ("settings", "maxmemorie", "not allowed")),
        ("settings.name=n1", ("settings", "name", "not allowed")),
        ("settings.requirepass=secret", ("settings", "requirepass", "not allowed")),
        ("settings.cluster_secret=0123456789abcdef", ("settings", "cluster_secret", "not allowed")),
        ("settings.protected_mode=false", ("settings", "protected_mode", "not allowed")),
        ("clusterSecret.existingsecret=x", ("clusterSecret", "existingsecret", "not allowed")),
        ("clusterSecret.secretKey=a/b", ("secretKey",)),
        ("peerTls.secret=x", ("peerTls", "secret", "not allowed")),
        ("clientTls.only=true", ("clientTls.only needs a certificate",)),
        ("peerTls.existingSecret=x,peerTls.issuedBy=selfSigned", ("peerTls", "not both")),
        ("clientTls.issuerRef.name=x", ("needs clientTls.issuedBy=certManager",)),
        ("console.hosts={https://x}", ("hosts",)),
        ("backup.enabled=true,backup.s3.existingSecret=x", ("need s3.url",)),
        ("restore.existingClaim=x", ("restore needs replicaCount=1",)),
        ("restore.toIndex=5", ("need restore.existingClaim",)),
        ("settings.fsync=sometimes", ("fsync", "always")),
        ("service.respPort=6390", ("service.respPort and service.clusterPort", "another port")),
        ("settings.databases=0", ("databases", "1")),
        ("persistence.retention.whenScaled=Keep", ("whenScaled", "Retain")),
        ("persistence.size=lots", ("size",)),
        ("spread.zones=off", ("zones",)),
        ("shutdown.snapshotSeconds=1", ("snapshotSeconds", "10")),
        ("image.tag=a b", ("tag",)),
        ("podLabels.app\\.kubernetes\\.io/name=other", ("app.kubernetes.io/name",)),
        ("service.type=ExternalName", ("type", "ClusterIP")),
    ],
)
def test_helm_chart_rejects_invalid_value_and_names_it(helm: str, option: str, words: tuple[str, ...]) -> None:
    text = refusal(helm, "--set", option)
    assert all(word in text for word in words), text


@pytest.mark.parametrize("helm", HELMS)
def test_helm_chart_rejects_kubernetes_older_than_1_29(helm: str) -> None:
    assert "1.29" in refusal(helm, "--kube-version", "1.28.15")
    where = ("--namespace", NAMESPACE, "--kube-version", "1.29.0-eks-1")
    assert ran(tool(helm), "template", RELEASE, str(CHART), *where)[0] == 0


@pytest.mark.parametrize("helm", HELMS)
def test_helm_chart_rejects_enabling_both_service_monitor_and_pod_monitor(helm: str) -> None:
    switches = "monitoring.serviceMonitor.enabled=true,monitoring.podMonitor.enabled=true"
    assert "would count every node twice" in refusal(helm, "--set", switches)


@pytest.mark.parametrize("helm", HELMS)
def test_helm_chart_renders_identically_with_reused_values_of_latest_release(helm: str, tmp_path: Path) -> None:
    chart = reusing_chart(tmp_path)
    for options in ((), ci_options("tls-only-values.yaml"), ci_options("one-node-values.yaml")):
        assert rendered(helm, *options, chart=chart) == rendered(helm, *options)


@pytest.mark.parametrize("helm", HELMS)
def test_helm_chart_renders_with_every_values_file_of_latest_release(helm: str, tmp_path: Path) -> None:
    released = released_chart(tmp_path)
    for file in (released / "values.yaml", *released.glob("ci/*.yaml")):
        rendered(helm, "--values", str(file))


def test_helm_schema_accepts_every_setting_and_choice_of_latest_release(tmp_path: Path) -> None:
    released, today = (
        json.loads((chart / "values.schema.json").read_text())["properties"]["settings"]["properties"]
        for chart in (released_chart(tmp_path), CHART)
    )
    assert released.keys() <= today.keys()
    lost = {
        (name, choice) for name in released.keys() & today.keys() for choice in released[name].get("enum", ())
        # The chart of 0.7.0 refused this one in a template.
        if choice not in today[name]["enum"] and (name, str(choice).lower()) != ("cluster_enabled", "auto")
    }  # fmt: skip
    assert lost == set()


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("{}", ("no", "auto")),
        ("{cluster_enabled: never, client_scope: cluster}", ("never", "cluster")),
        ("{cluster_enabled: no}", ("no", "auto")),
        ("{cluster_enabled: 'No'}", ("no", "auto")),
        ("{cluster_enabled: yes, client_scope: node}", ("yes", "node")),
    ],
)
def test_helm_upgrade_accepts_client_settings_of_latest_release(
    written: str, expected: tuple[str, str], tmp_path: Path
) -> None:
    (tmp_path / "values.yaml").write_text(f"settings: {written}")
    for chart in (CHART, reusing_chart(tmp_path)):
        files = node_files("--values", str(tmp_path / "values.yaml"), chart=chart)
        (tmp_path / "redan.toml").write_text(files["redan.toml"])
        config = load_config({}, {"REDAN_CONFIG": str(tmp_path / "redan.toml")}).config
        assert (config.cluster_enabled, config.client_scope) == expected


def test_helm_passes_every_choice_to_the_node_when_it_is_written_without_quotes(tmp_path: Path) -> None:
    offered = json.loads((CHART / "values.schema.json").read_text())["properties"]["settings"]["properties"]
    choices = {name: SETTINGS[name].choices for name in offered if "enum" in offered[name]}
    assert "tls_auth_clients_user" in choices
    for number in range(max(map(len, choices.values()))):
        chosen = {name: words[number % len(words)] for name, words in choices.items()}
        values = tmp_path / f"values-{number}.yaml"
        values.write_text("settings:\n" + "".join(f"  {name}: {word}\n" for name, word in chosen.items()))
        (tmp_path / "redan.toml").write_text(node_files("--values", str(values))["redan.toml"])
        config = load_config({}, {}, tmp_path / "redan.toml").config
        assert {name: getattr(config, name) for name in chosen} == chosen


def test_generated_helm_values_table_and_schema_are_up_to_date() -> None:
    assert {
        path.name for path, text in generate.generated().items() if path.read_text(encoding="utf-8") != text
    } == set()


def test_helm_docs_generator_rejects_value_without_comment() -> None:
    with pytest.raises(ValueError, match="silent"):
        list(generate.rows_of("# -- said\nspoken: 1\nsilent: 2\n"))
    rows = list(generate.rows_of("# -- one\na:\n  b: 1\nc:\n  # -- two\n  d: [3]\n"))
    assert rows == [("a", "one"), ("c.d", "two")]


def test_helm_values_schema_forbids_unknown_keys_in_chart_defined_objects() -> None:
    open_by_nature = {"global", "affinity", "podSecurityContext", "containerSecurityContext"}

    def open_parts(schema: dict[str, Any], path: str) -> list[str]:
        found = [] if "properties" not in schema or schema.get("additionalProperties") is False else [path]
        for name, inner in schema.get("properties", {}).items():
            found += open_parts(inner, f"{path}.{name}")
        return found

    schema = json.loads((CHART / "values.schema.json").read_text(encoding="utf-8"))
    assert open_parts(schema, "values") == []
    values = yaml.safe_load((CHART / "values.yaml").read_text(encoding="utf-8"))
    assert set(schema["properties"]) == {*values, "global", "enabled"}
    bare = {name for name, inner in schema["properties"].items() if inner == {"type": "object"}}
    assert bare <= open_by_nature


@pytest.mark.parametrize("name", CI_FILES)
def test_node_accepts_settings_file_rendered_by_helm_chart(name: str, tmp_path: Path) -> None:
    settings = node_files(*ci_options(name))["redan.toml"]
    (tmp_path / "redan.toml").write_text(settings)
    loaded = load_config({}, {"REDAN_CONFIG": str(tmp_path / "redan.toml")})
    wanted = yaml.safe_load((CHART / "ci" / name).read_text()).get("settings") or {"maxmemory": "512mb"}
    written = {field for field, origin in loaded.origins.items() if origin.startswith("file")}
    assert written == {*wanted, *BOUNDS}


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ({}, "64mb 64mb 64mb"),
        ({"resources": {"limits": {"memory": "1.5Gi"}}}, "96mb 96mb 96mb"),
        ({"resources": {"limits": {"memory": "128Mi"}}}, "16mb 32mb 32mb"),
        ({"resources": {"limits": {"memory": "32G"}}}, "256mb 1024mb 256mb"),
        ({"resources": {"limits": {"memory": 2**31}}}, "128mb 128mb 128mb"),
        ({"resources": {"limits": None}}, ""),
        ({"settings": {"script_memory_max": "1gb"}}, "1gb 64mb 64mb"),
        ({"settings": {"value_bytes_max": "512mb"}}, "64mb 1024mb 1024mb"),
        ({"settings": {"value_bytes_max": 50 * 2**20}}, "64mb 100mb 100mb"),
    ],
)
def test_helm_chart_derives_script_and_buffer_limits_from_container_memory_limit(
    values: dict[str, object], expected: str, tmp_path: Path
) -> None:
    (tmp_path / "values.yaml").write_text(yaml.safe_dump(values))
    settings = node_files("--values", str(tmp_path / "values.yaml"))["redan.toml"]
    written = tomllib.loads(settings)
    assert " ".join(written[name] for name in BOUNDS if name in written) == expected
    (tmp_path / "redan.toml").write_text(settings)
    load_config({}, {"REDAN_CONFIG": str(tmp_path / "redan.toml")})


def test_helm_chart_writes_large_integers_to_settings_file_unchanged(tmp_path: Path) -> None:
    # The values come from a file, because Helm reads every number in a file as a float, unlike those of --set.
    values = {"maxclients": 1_000_000, "maxmemory": 4_294_967_296, "grpc_reflection": False}
    (tmp_path / "values.yaml").write_text(yaml.safe_dump({"settings": values}))
    lines = node_files("--values", str(tmp_path / "values.yaml"))["redan.toml"].splitlines()
    assert {"maxclients = 1000000", "maxmemory = 4294967296", "grpc_reflection = false"} <= set(lines)


def test_helm_install_notes_explain_how_to_connect_and_warn_of_unsafe_values() -> None:
    def notes(*options: str) -> str:
        where = ("--namespace", NAMESPACE, "--dry-run=client")  # Helm 3 needs a cluster even for a dry run.
        code, text = ran(tool("helm4"), "install", RELEASE, str(CHART), *where, *options)
        assert code == 0, text
        return text.partition("NOTES:\n")[2]

    text = notes()
    assert [line[0] for line in text.splitlines() if line[1:3] == ". "] == ["1", "2", "3"]
    assert "redan ctl status --password-file /run/secrets/redan/password" in text
    assert "get secret keys-redan-auth -o go-template='{{index .data \"password\" | base64decode}}'" in text
    alone = notes(*ci_options("one-node-values.yaml"))
    assert "There is no password" in alone
    assert "anyone who can reach the peer port can join" in alone
    assert "can join" not in text
    assert "Redis Cluster clients use the port 6390" in text
    assert "can join" not in notes("--set", "clusterSecret.enabled=false,peerTls.existingSecret=pems")
    assert "the data is lost when the pod is deleted" in alone
    assert "get secret" not in alone
