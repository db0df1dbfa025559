"""An upgrade or a rollback leaves all voters and volumes and a majority, or does not begin."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import yaml

from helm.redan.files import check_majority
from helm.redan.files.check_majority import refusal, scaling_refusal
from tests.helm.charts import CHART, HELMS, RELEASE, manifests, one, ran, tool
from tests.helm.pods import PodSet, ctl
from tests.released.releases import RELEASES, label


def nodes(*states: str) -> list[dict[str, object]]:
    """Return what is said of n1, n2 …: each is up, down, loading, or a learner that is down."""
    said = {
        "up": {"voter": True, "answers": True, "not_ready": [], "quarantined": False},
        "loading": {"voter": True, "answers": True, "not_ready": ["loading"], "quarantined": False},
        "down": {"voter": True, "answers": False},
        "learner": {"voter": False, "answers": False},
    }
    return [{"name": f"n{number}", **said[state]} for number, state in enumerate(states, 1)]


@pytest.mark.parametrize(
    ("states", "named"),
    [
        (("up",), ""),
        (("up", "up", "up"), ""),
        (("up", "up", "up", "learner"), ""),
        (("up", "down", "up"), "n2"),
        (("up", "up", "loading"), "n3"),
        (("up", "down", "down"), ""),  # there is none to take
        (("up", "up", "up", "up", "down"), ""),
        (("up", "up", "up", "down", "down"), "n4, n5"),
    ],
)
def test_what_would_take_the_majority_is_refused_by_name(states: tuple[str, ...], named: str) -> None:
    assert refusal(nodes(*states)).partition(" of ")[0] == named


@pytest.mark.parametrize(
    ("node", "is_refused"),
    [
        ({"name": "keys-redan-2", "voter": True}, False),
        ({"name": "keys-redan-3", "voter": True}, True),
        ({"name": "keys-redan-10", "voter": True}, True),
        ({"name": "keys-redan-3", "voter": False, "match_index": 7}, False),  # a learner
        ({"name": "keys-redan-3", "role": "follower"}, False),  # was removed, and still runs
        ({"name": "keys-redan-3", "match_index": 7}, True),  # only the leader knows of it yet
        ({"name": "keys-redan-3", "voter": False, "role": "leader"}, True),
        ({"name": "outside", "voter": True}, False),
    ],
)
def test_only_pods_without_a_vote_may_be_scaled_away(node: dict[str, object], is_refused: bool) -> None:
    said = scaling_refusal({"leader": "keys-redan-0", "nodes": [node]}, 3, [])
    assert (f"would stop the voters {node['name']}," in said) == is_refused
    assert bool(said) == is_refused


@pytest.mark.parametrize(("pods", "named"), [(0, ""), (3, ""), (5, "keys-redan-3, keys-redan-4")])
def test_without_a_leader_no_pod_that_exists_may_go(monkeypatch: pytest.MonkeyPatch, pods: int, named: str) -> None:
    hosts = [f"keys-redan-{ordinal}.keys-redan-peers" for ordinal in range(7)]
    monkeypatch.setattr(check_majority, "resolves", hosts[:pods].__contains__)
    said = scaling_refusal({"leader": "", "nodes": []}, 3, hosts)
    assert said.partition(", and no leader")[0].removeprefix("replicaCount=3 would stop ") == named


def run_hook(pods: PodSet, event: str, replicas: int, *more: str) -> tuple[int, str]:
    """Run the pod that Helm runs at this event on its way to a revision; return its exit code and complaint."""
    (hook,) = [
        manifest
        for manifest in manifests("--set", f"replicaCount={replicas}")
        if manifest["kind"] == "Pod" and event in manifest["metadata"]["annotations"]["helm.sh/hook"].split(",")
    ]
    (container,) = hook["spec"]["containers"]
    ended = pods.execute(*container["command"], *container["args"], *more)
    return ended.returncode, ended.stderr


def test_the_hooks_let_pods_go_only_after_their_nodes_were_removed(tmp_path: Path) -> None:
    with PodSet(tmp_path) as pods:
        pods.scale(3)
        pods.wait_until_ready()
        assert run_hook(pods, "pre-upgrade", 3) == (0, "")
        for event in ("pre-upgrade", "pre-rollback"):
            code, text = run_hook(pods, event, 1)
            assert (code, "would stop the voters keys-redan-1, keys-redan-2," in text) == (1, True), text

        # An upgrade that forgets the values forgets the name of the secret too.
        (tmp_path / "another").write_text("another password")
        code, text = run_hook(pods, "pre-upgrade", 1, f"--password-file={tmp_path / 'another'}")
        assert (code, "no leader can be asked" in text) == (1, True), text

        pods.pods[0].kill()
        code, text = run_hook(pods, "pre-upgrade", 1)
        assert (code, "would stop the voters" in text) == (1, True), text
        code, text = run_hook(pods, "pre-upgrade", 3)
        assert (code, text.startswith("keys-redan-0 of 3 voters down")) == (1, True), text
        assert run_hook(pods, "pre-rollback", 3) == (0, ""), "a rollback repairs an upgrade that left a pod down"

        pods.pods[0].start()
        pods.wait_until_ready()
        ctl(pods, "remove", "keys-redan-2")
        ctl(pods, "remove", "keys-redan-1")
        assert run_hook(pods, "pre-upgrade", 1) == (0, "")


def test_the_hooks_ask_as_many_pods_as_a_release_can_have() -> None:
    schema = yaml.safe_load((CHART / "values.schema.json").read_text(encoding="utf-8"))
    (container,) = one("Pod", "--set", "replicaCount=1", ends="-check")["spec"]["containers"]
    endpoints = [argument for argument in container["args"] if argument.startswith("--endpoint=")]
    assert len(endpoints) == max(schema["properties"]["replicaCount"]["enum"])


@pytest.mark.parametrize("helm", HELMS)
@pytest.mark.parametrize("release", RELEASES, ids=label)
def test_the_defaults_of_a_release_delete_no_volume(helm: str, release: Path, tmp_path: Path) -> None:
    def when_scaled(chart: Path, *options: str) -> str:
        code, text = ran(tool(helm), "template", RELEASE, str(chart), "-s", "templates/statefulset.yaml", *options)
        assert code == 0, text
        return str(yaml.safe_load(text)["spec"]["persistentVolumeClaimRetentionPolicy"]["whenScaled"])

    # --reuse-values puts the old defaults in place of the chart's own.
    reused = shutil.copytree(CHART, tmp_path / "redan")
    shutil.copyfile(release / "chart-values.yaml", reused / "values.yaml")
    assert when_scaled(reused) == "Retain"
    assert when_scaled(CHART, "--values", str(release / "chart-values.yaml")) == "Retain"
    meant = "persistence.retention.whenScaled=Delete,persistence.retention.confirmDeleteWhenScaled=true"
    assert when_scaled(reused, "--set", meant) == "Delete"
