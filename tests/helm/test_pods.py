"""The chart's pod-level values apply to every pod, hook and job."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import yaml

from kvservice.cli.exit_codes import EXIT_PARTIAL
from tests.helm.charts import CHART, HELMS, Manifest, ci_options, manifests, pod_of
from tests.helm.test_values import refusal

CUSTOM = ci_options("custom-pods-values.yaml")
VALUES = yaml.safe_load(Path(CUSTOM[1]).read_text())


def pods(*options: str) -> dict[str, Manifest]:
    found = {manifest["metadata"]["name"]: pod_of(manifest) for manifest in manifests(*options) if pod_of(manifest)}
    assert len(found) == 8, "nodes, secrets, two checks, test, snapshots, backups and the first backup"
    return found


def own_containers(pod: Manifest) -> list[Manifest]:
    return [*pod["spec"].get("initContainers", [])[len(VALUES["sidecars"]) :], *pod["spec"]["containers"]]


@pytest.mark.parametrize("more", ["replicaCount=3", "replicaCount=1,restore.existingClaim=old"])
def test_helm_pod_level_values_apply_to_every_pod(more: str) -> None:
    for name, pod in pods(*CUSTOM, "--set", more).items():
        spec = pod["spec"]
        if name.endswith(("-secrets", "-check", "-install")):
            # These hooks start without the objects that the values name.
            spec = json.loads(json.dumps(spec).replace(', "optional": true', ""))
        assert VALUES["podLabels"].items() <= pod["metadata"]["labels"].items(), name
        assert VALUES["podAnnotations"].items() <= pod["metadata"]["annotations"].items(), name
        for value in ("tolerations", "nodeSelector", "priorityClassName", "imagePullSecrets"):
            assert spec[value] == VALUES[value], name
        assert spec["affinity"]["nodeAffinity"] == VALUES["affinity"]["nodeAffinity"], name
        assert spec["volumes"][-1:] == VALUES["extraVolumes"], name
        assert VALUES["podSecurityContext"].items() <= spec["securityContext"].items(), name
        sidecar = spec["initContainers"][0]
        assert (sidecar["name"], sidecar["restartPolicy"]) == ("proxy", "Always"), "or a job would never complete"
        assert sidecar["image"] == VALUES["sidecars"][0]["image"]
        for container in own_containers({"spec": spec}):
            assert container["env"][-1:] == VALUES["extraEnv"], name
            assert container["envFrom"] == VALUES["extraEnvFrom"], name
            assert container["volumeMounts"][-1:] == VALUES["extraVolumeMounts"], name
            assert VALUES["containerSecurityContext"].items() <= container["securityContext"].items(), name


def test_helm_pod_anti_affinity_applies_only_to_node_pods() -> None:
    assert [name for name, pod in pods(*CUSTOM).items() if "podAntiAffinity" in pod["spec"]["affinity"]] == [
        "keys-redan"
    ]


def test_helm_values_for_jobs_override_general_pod_values_only_in_jobs() -> None:
    for name, pod in pods(*CUSTOM, "--set-json", 'jobs={"sidecars":[],"nodeSelector":{"pool":"jobs"}}').items():
        is_node = name == "keys-redan"
        assert ('"proxy"' in json.dumps(pod)) == is_node
        assert pod["spec"]["nodeSelector"] == (VALUES["nodeSelector"] if is_node else {"pool": "jobs"})
        assert pod["spec"]["tolerations"] == VALUES["tolerations"]


def test_helm_pod_user_ids_can_be_overridden_or_omitted() -> None:
    for pod in pods(
        *CUSTOM, "--set", "omitUserIds=true,containerSecurityContext.readOnlyRootFilesystem=false"
    ).values():
        assert not {"runAsUser", "runAsGroup", "fsGroup"} & set(pod["spec"]["securityContext"])
        assert pod["spec"]["securityContext"]["runAsNonRoot"] is True
        assert pod["spec"]["containers"][0]["securityContext"]["readOnlyRootFilesystem"] is False
    for pod in pods(*CUSTOM, "--set", "podSecurityContext.runAsUser=1000680000").values():
        assert repr(pod["spec"]["securityContext"]["runAsUser"]) == "1000680000"
        assert pod["spec"]["securityContext"]["fsGroup"] == 10001


@pytest.mark.parametrize("helm", HELMS)
def test_helm_chart_rejects_duplicate_env_vars_and_mounts_and_invalid_tolerations(helm: str) -> None:
    assert "REDAN_NAME twice" in refusal(helm, "--set", "extraEnv[0].name=REDAN_NAME")
    assert "data twice" in refusal(helm, "--set", "extraVolumeMounts[0].name=x,extraVolumeMounts[0].mountPath=/data")
    assert "tolerations" in refusal(helm, "--set", "jobs.tolerations=none")


def test_helm_initial_backup_job_runs_only_for_new_volume_and_uses_same_pod_as_scheduled_backup() -> None:
    found = pods(*CUSTOM)
    (first,) = [name for name in found if "-first-backup-" in name]
    assert found[first] == found["keys-redan-backup"]
    assert first not in pods(*CUSTOM, "--set", "backup.keep=3"), "Kubernetes refuses another pod in the same job"
    for elsewhere in ("backup.existingClaim=mine", "backup.s3.url=s3://bucket/keys"):
        assert "first-backup" not in json.dumps(manifests(*CUSTOM, "--set", elsewhere))


def test_helm_backup_job_is_not_retried_after_a_gap_and_can_allow_gaps() -> None:
    for allows in (False, True):
        found = manifests("--set", f"backup.enabled=true,backup.allowGaps={str(allows).lower()}")
        [job] = [each["spec"]["jobTemplate"]["spec"] for each in found if each["kind"] == "CronJob"]
        [rule], [container] = job["podFailurePolicy"]["rules"], job["template"]["spec"]["containers"]
        codes = {"containerName": container["name"], "operator": "In", "values": [EXIT_PARTIAL]}
        assert rule == {"action": "FailJob", "onExitCodes": codes}
        assert job["template"]["spec"]["restartPolicy"] == "Never", "Kubernetes refuses the policy otherwise"
        assert ("--allow-gaps" in container["args"]) == allows


def test_helm_chart_references_container_image_in_only_one_template() -> None:
    texts = {path.name: path.read_text() for path in (CHART / "templates").rglob("*.*")}
    assert [name for name, text in texts.items() if 'include "redan.image"' in text] == ["_pods.tpl"]
