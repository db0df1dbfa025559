"""Containers request all the memory that they may use, because Kubernetes first evicts pods that exceed a request."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import yaml

from tests.helm.charts import CHART, RELEASE, all_ci_manifests, manifests, pod_spec_of, ran, tool
from tests.released.releases import HERE, LATEST


def memory_of_node(chart: Path, values: str) -> tuple[object, object]:
    code, text = ran(tool("helm4"), "template", RELEASE, str(chart), "--set", values)
    assert code == 0, text
    [nodes] = [found for found in yaml.load_all(text, yaml.CSafeLoader) if found and found["kind"] == "StatefulSet"]
    resources = nodes["spec"]["template"]["spec"]["containers"][0]["resources"]
    return resources["requests"].get("memory"), resources.get("limits", {}).get("memory")


def test_every_container_of_helm_chart_requests_its_memory_limit() -> None:
    pods = filter(None, map(pod_spec_of, [*manifests(), *all_ci_manifests()]))
    for container in (each for pod in pods for each in pod["containers"] + pod.get("initContainers", [])):
        resources = container["resources"]
        assert resources["requests"]["memory"] == resources["limits"]["memory"], container["name"]


@pytest.mark.parametrize("is_reused", [False, True], ids=["new values", "reused values"])
@pytest.mark.parametrize(
    ("values", "memory"),
    [
        ("replicaCount=3", ("1Gi", "1Gi")),
        ("resources.limits.memory=4Gi", ("4Gi", "4Gi")),
        ("resources.limits.memory=256Mi,settings.maxmemory=100mb", ("256Mi", "256Mi")),
        ("resources.requests.memory=768Mi", ("768Mi", "1Gi")),
        ("resources.limits=null,settings.maxmemory=1gb", (str(2 << 30), None)),
    ],
)
def test_helm_node_requests_its_memory_limit_unless_a_request_is_given(
    values: str, memory: tuple[object, object], is_reused: bool, tmp_path: Path
) -> None:
    chart = shutil.copytree(CHART, tmp_path / "redan")
    if is_reused:
        shutil.copyfile(HERE / LATEST / "chart-values.yaml", chart / "values.yaml")
    assert memory_of_node(chart, values) == memory


def test_helm_chart_keeps_a_given_memory_request_that_equals_the_former_default() -> None:
    assert memory_of_node(CHART, "resources.requests.memory=512Mi") == ("512Mi", "1Gi")
