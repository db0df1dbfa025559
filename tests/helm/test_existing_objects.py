"""Tests of how the chart handles objects that already exist in the cluster. A file replaces Helm's `lookup`."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest
import yaml

from tests.helm.charts import CHART, RELEASE, Manifest, one, ran, tool


def upgrade(folder: Path, installed: dict[str, Manifest], values: str) -> tuple[int, str]:
    """Render the chart as if the cluster had the `installed` objects, which are keyed by kind."""
    chart = shutil.copytree(CHART, folder / "redan")
    (chart / "installed.yaml").write_text(yaml.safe_dump(installed))
    template = chart / "templates" / "_installed.tpl"
    found = 'get ((index . 0).Files.Get "installed.yaml" | fromYaml) (index . 2) | default dict | toJson'
    template.write_text(re.sub(r"lookup .* \| toJson", found, template.read_text()))
    return ran(tool("helm4"), "template", RELEASE, str(chart), "--set", values)


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ("persistence.size=8Gi", ""),
        ("persistence.size=8192Mi", ""),  # Kubernetes stores this as 8Gi
        ("persistence.size=16Gi", "Grow the volumes"),
        ("persistence.size=8G", "Grow the volumes"),
        ("persistence.storageClassName=fast", "persistence.storageClassName"),
        ("persistence.annotations.a=b", "persistence.annotations"),
        ("persistence.accessModes={ReadWriteOncePod}", "persistence.accessModes"),
        ("persistence.enabled=false", "persistence.enabled"),
    ],
)
def test_helm_upgrade_rejects_changed_volume_settings(values: str, words: str, tmp_path: Path) -> None:
    code, text = upgrade(tmp_path, {"StatefulSet": one("StatefulSet")}, values)
    assert (bool(code), words in text) == (bool(words), True), text


@pytest.mark.parametrize(
    ("version", "is_refused"), [("0.1.0", True), ("0.6.0", True), ("0.7.0", False), ("0.10.0", False)]
)
def test_helm_upgrade_from_too_old_a_release_is_refused_with_the_step(
    version: str, is_refused: bool, tmp_path: Path
) -> None:
    stateful_set = one("StatefulSet")
    labels = stateful_set["metadata"]["labels"] | {"app.kubernetes.io/version": version}
    code, text = upgrade(tmp_path, {"StatefulSet": stateful_set | {"metadata": {"labels": labels}}}, "replicaCount=3")
    assert (bool(code), "go through the chart and the image of 0.7.0" in text) == (is_refused, is_refused), text


@pytest.mark.parametrize("phase", ["Pending", "Bound"])
def test_helm_chart_renders_first_backup_job_only_until_volume_claim_is_bound(phase: str, tmp_path: Path) -> None:
    code, text = upgrade(tmp_path, {"PersistentVolumeClaim": {"status": {"phase": phase}}}, "backup.enabled=true")
    assert (code, "first-backup" in text) == (0, phase == "Pending")
