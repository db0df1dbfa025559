"""The chart as a subchart, under the rules of Argo CD, and with the names that Helm and Kubernetes allow."""

from __future__ import annotations

import json
import re
import shutil

import pytest
import yaml

from helm.redan.files import make_secret
from tests.helm.charts import CHART, CI_FILES, CUSTOM_APIS, HELMS, ci_options, manifests, pod_spec_of, ran, tool

SCHEMA = json.loads((CHART / "values.schema.json").read_text(encoding="utf-8"))
APIS = [f"--api-versions={api}" for api in CUSTOM_APIS]
SERVICE_NAME = re.compile(r"[a-z]([-a-z0-9]{0,61}[a-z0-9])?")
REFERENCES = ("secret", "secretRef", "secretKeyRef", "configMap", "configMapRef", "configMapKeyRef")
OWN_OBJECTS = {
    "auth": {"existingSecret": "own"},
    "clusterSecret": {"existingSecret": "own", "alternateSecret": "other"},
    "clientTls": {"issuedBy": "certManager", "only": True, "authClients": "yes"},
    "peerTls": {"issuedBy": "certManager"},
    "extraEnv": [
        {"name": "A", "valueFrom": {"secretKeyRef": {"name": "own", "key": "a"}}},
        {"name": "B", "valueFrom": {"configMapKeyRef": {"name": "own", "key": "b"}}},
    ],
    "extraEnvFrom": [{"secretRef": {"name": "own"}}, {"configMapRef": {"name": "own"}}],
    "extraVolumes": [
        {"name": "a", "configMap": {"name": "own"}},
        {"name": "b", "projected": {"sources": [{"secret": {"name": "own"}}]}},
    ],
    "sidecars": [{"name": "proxy", "image": "proxy", "envFrom": [{"secretRef": {"name": "own"}}]}],
}


def objects_of(helm, release, chart, *options):
    code, text = ran(tool(helm), "template", release, str(chart), *options)
    assert code == 0, text
    return [found for found in yaml.load_all(text, yaml.CSafeLoader) if found]


def parent_chart(folder, **dependency):
    shutil.copytree(CHART, folder / "charts" / "redan")
    version = yaml.safe_load((CHART / "Chart.yaml").read_text(encoding="utf-8"))["version"]
    dependencies = [{"name": "redan", "version": version, **dependency}]
    chart = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": dependencies}
    (folder / "Chart.yaml").write_text(json.dumps(chart))
    return folder


def references_in(tree):
    """Yield each reference to a Secret or a ConfigMap, at any depth."""
    for name, inner in tree.items() if isinstance(tree, dict) else enumerate(tree):
        if name in REFERENCES:
            yield inner
        elif isinstance(inner, (dict, list)):
            yield from references_in(inner)


def values_with_names(schema=SCHEMA, path=()):
    """Yield each value that names an object of Kubernetes, or a key of one."""
    for name, inner in schema.get("properties", {}).items():
        if inner.get("type") == "string" and name.endswith(("Secret", "secretKey", "Claim", "Name", "Override")):
            yield ".".join((*path, name))
        elif name != "settings":
            yield from values_with_names(inner, (*path, name))


def is_set(values, path):
    first, _, rest = path.partition(".")
    return first in values and (not rest or is_set(values[first], rest))


@pytest.mark.parametrize("helm", HELMS)
def test_parent_chart_switches_the_chart_with_a_condition(helm, tmp_path):
    parent = parent_chart(tmp_path, condition="redan.enabled")
    assert objects_of(helm, "shop", parent, "--set=redan.enabled=false") == []
    kinds = [found["kind"] for found in objects_of(helm, "shop", parent, "--set=redan.enabled=true,global.a=1")]
    assert "StatefulSet" in kinds


@pytest.mark.parametrize(
    ("release", "alias", "name"),
    [
        ("shop.eu", "redan", "shop-eu-redan"),
        ("shop", "jobQueue", "shop-jobqueue"),
        ("shop", "job_queue", "shop-job-queue"),
        ("a" * 42 + "--b", "redan", "a" * 42),
        ("a" * 44 + "b", "redan", "a" * 44),
    ],
)
def test_services_have_valid_names_with_any_release_and_alias(release, alias, name, tmp_path):
    found = objects_of("helm4", release, parent_chart(tmp_path, alias=alias))
    services = [each["metadata"]["name"] for each in found if each["kind"] == "Service"]
    assert name in services
    assert all(map(SERVICE_NAME.fullmatch, services))


@pytest.mark.parametrize("values", CI_FILES)
def test_names_that_look_like_booleans_stay_text(values):
    chosen = yaml.safe_load((CHART / "ci" / values).read_text(encoding="utf-8"))
    # The values of these sections exclude each other, so only those that the file has are replaced.
    exclusive = ("clientTls.", "peerTls.", "backup.", "restore.")
    names = [name for name in values_with_names() if not name.startswith(exclusive) or is_set(chosen, name)]

    def rendered_with(word):
        named = ",".join(f"{name}={word}" for name in names)
        found = objects_of(
            "helm4", word, CHART, f"--namespace={word}", *ci_options(values), *APIS, "--set-string", named
        )
        # Hashes of the rendered text differ.
        texts = [re.sub(r"-[0-9a-f]{5}\b|[0-9a-f]{64}", "", json.dumps(each)) for each in found]
        return sorted(text.replace("qqq", "off") for text in texts)

    assert rendered_with("off") == rendered_with("qqq")


def test_hooks_start_before_any_object_of_the_release_exists(tmp_path):
    """Argo CD runs the hooks of an upgrade at the first sync too."""
    (tmp_path / "values.json").write_text(json.dumps(OWN_OBJECTS))
    needed = {}
    for found in manifests("--values", str(tmp_path / "values.json"), *APIS):
        if spec := pod_spec_of(found):
            is_early = "pre-" in found["metadata"].get("annotations", {}).get("helm.sh/hook", "")
            required = [each for each in references_in(spec) if not each.get("optional")]
            needed[found["metadata"]["name"].removeprefix("keys-redan"), is_early] = bool(required)
            assert not is_early or spec["serviceAccountName"] in ("default", "keys-redan-secrets")
    assert needed == {
        ("-secrets", True): False, ("-check", True): False, ("-install", True): False,
        ("", False): True, ("-test", False): True,
    }  # fmt: skip


def test_argo_cd_keeps_the_generated_secrets():
    annotations = make_secret.manifest("keys-redan-auth", {"password": b"secret"}, "keys")["metadata"]["annotations"]
    assert {"Prune=false", "Delete=false"} <= set(annotations["argocd.argoproj.io/sync-options"].split(","))
