"""An upgrade or rollback updates the Raft members to match the pods and keeps a majority, or it does not begin."""

from __future__ import annotations

import json
import subprocess
from contextlib import nullcontext
from pathlib import Path

import pytest
import yaml

from helm.redan.files import prepare
from helm.redan.files.prepare import Release, rollout_refusal, shrink_refusal
from replication.feature_level import OLDEST_SERVING_LEVEL
from tests.helm.charts import CHART, HELMS, RELEASE, manifests, one, ran, reusing_chart, tool
from tests.helm.pods import PodSet, ctl, program_path
from tests.released.releases import HERE, LATEST


def nodes(states: str) -> list[prepare.Node]:
    """Return the status of the nodes n-0, n-1 and so on, with one node for each word of `states`."""
    known = {
        "up": {"voter": True, "answers": True, "not_ready": [], "quarantined": False},
        "loading": {"voter": True, "answers": True, "not_ready": ["loading"], "quarantined": False},
        "down": {"voter": True, "answers": False, "active": False, "state": "replicate"},
        "moved": {"voter": True, "answers": False, "active": True, "state": "replicate"},
        "learner": {"voter": False, "answers": False},
    }
    return [{"name": f"n-{ordinal}", **known[state]} for ordinal, state in enumerate(states.split())]


def release(replicas: int) -> Release:
    return Release("n", "peers", replicas)


@pytest.mark.parametrize(
    ("states", "replicas", "named"),
    [
        ("up", 1, ""),
        ("up up up", 3, ""),
        ("up up up learner", 5, ""),
        ("up down up", 3, "n-1"),
        ("loading up up", 3, "n-0"),
        ("moved up up", 3, ""),
        ("up up down", 3, ""),  # The failed pod is replaced first, so this upgrade repairs it.
        ("up up loading", 3, ""),
        ("up down down", 3, ""),  # there is no majority to lose
        ("down up up up up", 5, ""),
        ("down up up up down", 5, ""),
        ("up up up down down", 5, ""),
        ("up down down up up", 5, "n-1, n-2"),
        ("down up up up up", 3, "n-0"),  # Five members could do without n-0, but the rollout runs with only three.
    ],
)
def test_helm_hook_rejects_rollout_that_would_lose_majority_and_names_down_nodes(
    states: str, replicas: int, named: str
) -> None:
    assert rollout_refusal(release(replicas), nodes(states)).partition(" of ")[0] == named


@pytest.mark.parametrize(
    ("states", "replicas", "is_refused"),
    [
        ("up up up", 1, False),
        ("up down up", 1, False),
        ("down up up", 1, True),
        ("loading up up", 1, True),
        ("learner up up", 1, True),
        ("up up down up up", 3, False),
        ("up down down up up", 3, True),
        ("up learner learner up up", 3, True),
        ("up down down learner learner", 3, False),  # No voter is removed.
    ],
)
def test_helm_hook_removes_voters_only_if_majority_of_remaining_nodes_is_ready(
    states: str, replicas: int, is_refused: bool
) -> None:
    assert bool(shrink_refusal(release(replicas), nodes(states))) == is_refused


@pytest.mark.parametrize(("pods", "named"), [(0, ""), (3, ""), (5, "n-3, n-4")])
def test_helm_hook_rejects_scale_down_while_cluster_has_no_leader(
    monkeypatch: pytest.MonkeyPatch, pods: int, named: str
) -> None:
    hosts = [f"n-{ordinal}.peers" for ordinal in range(pods)]
    monkeypatch.setattr(prepare, "addresses_of", lambda host: ["127.0.0.1"] * (host in hosts))
    said = prepare.leaderless_refusal(release(3), 0)
    assert said.partition(", and no leader")[0].removeprefix("replicaCount=3 would stop ") == named
    assert "n-3, n-4, n-5, n-6," in prepare.leaderless_refusal(release(3), 7), "a pending pod has no address"


def test_helm_hook_takes_list_of_members_from_leader() -> None:
    seen = [
        {"name": "leads", "answers": True, "role": "leader", "voter": False},
        {"name": "removed", "answers": True, "role": "follower", "voter": True},
        {"name": "promoted", "answers": True, "role": "follower", "match_index": 7},
        {"name": "learns", "answers": True, "role": "learner", "voter": False, "match_index": 7},
        {"name": "down", "answers": False, "voter": True, "match_index": 7},
    ]
    members = prepare.members_of({"leader": "leads", "nodes": seen})
    votes = {node["name"]: node["voter"] for node in members}
    assert votes == {"leads": True, "promoted": True, "learns": False, "down": True}


class RecordedCluster:
    def __init__(self, leader: str, members: list[prepare.Node]) -> None:
        self.leader, self.members, self.steps = leader, members, []

    def change(self, *words: str) -> str:
        self.steps.append(" ".join(words[:2]))
        return ""


@pytest.mark.parametrize(
    ("states", "leader", "replicas", "steps"),
    [
        ("up up up", "n-2", 3, ""),
        ("up up up up up", "n-1", 3, "remove n-4, remove n-3"),
        ("up up up up up", "n-3", 3, "transfer n-0, remove n-4, remove n-3"),
        ("up down up", "n-0", 1, "remove n-1, remove n-2"),
        ("up up up learner", "n-0", 3, "remove n-3"),
        ("up up up learner", "n-0", 5, "add n-4"),
    ],
)
def test_helm_hook_adds_and_removes_members_to_match_replica_count(
    states: str, leader: str, replicas: int, steps: str
) -> None:
    cluster = RecordedCluster(leader, [*nodes(states), {**nodes("up")[0], "name": "elsewhere-6"}][::-1])
    prepare.change_members(release(replicas), cluster)
    assert ", ".join(cluster.steps) == steps


def hook_command(event: str, values: str) -> list[str]:
    """Return the command of the hook pod that Helm runs for this event when it moves to a revision."""
    (hook,) = [
        manifest
        for manifest in manifests("--set", values)
        if manifest["kind"] == "Pod" and event in manifest["metadata"]["annotations"]["helm.sh/hook"].split(",")
    ]
    (container,) = hook["spec"]["containers"]
    return [*container["command"], *container["args"]]


def run_hook(pods: PodSet, event: str, values: str, *more: str) -> tuple[int, str]:
    ended = pods.execute(*hook_command(event, values), *more)
    return ended.returncode, ended.stderr


def members(pods: PodSet) -> list[str]:
    return sorted(member["name"][-1] for member in json.loads(ctl(pods, "members", "--output=json")))


@pytest.mark.nightly
@pytest.mark.timeout(300)
def test_helm_hook_removes_members_before_scale_down_and_re_adds_them_if_pods_remain(tmp_path: Path) -> None:
    with PodSet(tmp_path) as pods:
        pods.scale(3)
        pods.wait_until_ready()
        assert pods.pods[0].client().set("kept", "yes")

        # An upgrade that omits the values also loses the name of the secret.
        (tmp_path / "another").write_text("another password")
        code, text = run_hook(pods, "pre-upgrade", "replicaCount=1", f"--password-file={tmp_path / 'another'}")
        assert (code, "no leader can be asked" in text) == (1, True), text
        code, text = run_hook(pods, "pre-upgrade", "replicaCount=1,settings.heartbeat_interval_ms=1000")
        assert (code, "would not start" in text) == (1, True), text

        pods.pods[0].kill()
        pods.wait_until_writable(pods.pods[1])
        code, text = run_hook(pods, "pre-upgrade", "replicaCount=1")
        assert (code, "leave 0 ready voters" in text) == (1, True), text
        code, text = run_hook(pods, "pre-rollback", "replicaCount=3")
        assert (code, text.startswith("keys-redan-0 of 3 voters down")) == (1, True), text

        pods.pods[0].start()
        pods.wait_until_ready()
        assert members(pods) == ["0", "1", "2"], "a refusal changes nothing"
        ctl(pods, "transfer", "keys-redan-2")
        pods.pods[1].kill()
        assert run_hook(pods, "pre-rollback", "replicaCount=1") == (0, "")
        assert members(pods) == ["0"]
        assert pods.pods[0].client().set("alone", "yes")

        # Assume that the rollback has failed, so one pod still runs and the other restarts with its volume.
        pods.pods[1].start()
        assert run_hook(pods, "pre-upgrade", "replicaCount=3") == (0, "")
        pods.wait_until_ready()
        assert members(pods) == ["0", "1", "2"]
        for pod in pods.pods:
            pods.wait_until_writable(pod)
            assert pod.client().mget("kept", "alone") == [b"yes", b"yes"]


def test_helm_install_hook_validates_settings_and_environment_variables() -> None:
    def tried(values: str, *variables: str) -> tuple[int, str]:
        return ran("env", f"PATH={program_path()}", *variables, *hook_command("pre-install", values))

    assert tried("settings.heartbeat_interval_ms=100") == (0, "")
    code, text = tried("settings.heartbeat_interval_ms=100", "REDAN_ELECTION_TIMEOUT_MS=150")
    assert (code, "less than twice heartbeat_interval_ms" in text) == (1, True), text


def test_helm_hook_refuses_an_image_that_is_too_old_for_the_chart(monkeypatch: pytest.MonkeyPatch) -> None:
    assert prepare.LEVEL_MIN == OLDEST_SERVING_LEVEL
    monkeypatch.setattr(prepare, "NEWEST_LEVEL", OLDEST_SERVING_LEVEL - 1)
    monkeypatch.setattr("sys.argv", ["prepare", "--settings="])
    with pytest.raises(SystemExit, match=r"Set image\.tag"):
        prepare.main()


@pytest.mark.parametrize(
    ("info", "is_refused"), [("redan_feature_level:7\r\n", True), ("redan_feature_level:8\r\n", False), ("", False)]
)
def test_helm_hook_refuses_a_cluster_below_the_oldest_level_before_it_changes_members(
    info: str, is_refused: bool, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    status = {"leader": "n-0", "nodes": [{**nodes("up")[0], "role": "leader"}]}
    asked = []

    def redan(*words: str, given: str = "") -> subprocess.CompletedProcess[str]:
        asked.append(words[1])
        return subprocess.CompletedProcess(words, 0, {"status": json.dumps(status), "exec": info}.get(words[1], ""), "")

    monkeypatch.setattr(prepare, "redan", redan)
    monkeypatch.setattr(prepare, "addresses_of", lambda _: ["127.0.0.1"])
    where = ["--name=n", "--domain=peers", "--replicas=3", f"--replicas-file={tmp_path / 'replicas'}"]
    monkeypatch.setattr("sys.argv", ["prepare", "--settings=", *where])
    with pytest.raises(SystemExit, match=r"level 7.* 0\.7\.0") if is_refused else nullcontext():
        prepare.main()
    assert ("add" in asked) != is_refused


def test_helm_hook_and_values_schema_agree_on_maximum_number_of_pods() -> None:
    schema = yaml.safe_load((CHART / "values.schema.json").read_text(encoding="utf-8"))
    assert max(schema["properties"]["replicaCount"]["enum"]) == prepare.PODS_MAX


def test_helm_upgrade_of_node_settings_changes_nothing_outside_pod_template() -> None:
    """A restarting pod of the old revision would see anything that an upgrade changes outside the pod template."""

    def outside(size: str) -> list[dict[str, object]]:
        found = manifests("--set", f"settings.maxmemory={size}")
        return [manifest for manifest in found if manifest["kind"] not in ("StatefulSet", "Pod")]

    assert outside("1gb") == outside("2gb")
    assert "import " not in json.dumps(one("ConfigMap"))


@pytest.mark.parametrize("helm", HELMS)
def test_helm_upgrade_with_default_values_of_latest_release_retains_volumes(helm: str, tmp_path: Path) -> None:
    def when_scaled(chart: Path, *options: str) -> str:
        code, text = ran(tool(helm), "template", RELEASE, str(chart), "-s", "templates/statefulset.yaml", *options)
        assert code == 0, text
        return str(yaml.safe_load(text)["spec"]["persistentVolumeClaimRetentionPolicy"]["whenScaled"])

    reused = reusing_chart(tmp_path)
    assert when_scaled(reused) == "Retain"
    assert when_scaled(CHART, "--values", str(HERE / LATEST / "chart-values.yaml")) == "Retain"
    meant = "persistence.retention.whenScaled=Delete,persistence.retention.confirmDeleteWhenScaled=true"
    assert when_scaled(reused, "--set", meant) == "Delete"
