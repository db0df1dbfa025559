"""Tests of a release with several shards: its objects, what its hooks reject, and scaling to two shards and back."""

from __future__ import annotations

import json
import re
import subprocess
import urllib.request

import pytest
import redis

from helm.redan.files import add_shards, start
from helm.redan.files.prepare import shards_refusal
from tests.helm.charts import CHART, RELEASE, manifests, one, pod_of, program, ran, tool
from tests.helm.pods import PASSWORD, READY_SECONDS_MAX, PodSet, ctl, program_path, with_names
from tests.helm.test_upgrade import hook_command, run_hook

THREE = ("--set", "shards=3")
SETS = ["keys-redan", "keys-redan-s1", "keys-redan-s2"]


def of_kind(kind, *options):
    return {each["metadata"]["name"]: each for each in manifests(*options) if each["kind"] == kind}


def selected_by(selector):
    """Return the objects of a release with three shards whose pods a selector matches."""
    with_pods = [each for each in manifests(*THREE, "--set", "backup.enabled=true") if pod_of(each)]
    return [
        each["metadata"]["name"] for each in with_pods if selector.items() <= pod_of(each)["metadata"]["labels"].items()
    ]


def test_adding_helm_shards_leaves_manifests_of_shard_0_unchanged():
    assert of_kind("StatefulSet", *THREE)["keys-redan"] == one("StatefulSet")
    assert of_kind("PodDisruptionBudget", *THREE)["keys-redan"] == one("PodDisruptionBudget")


@pytest.mark.parametrize("kind", ["StatefulSet", "PodDisruptionBudget"])
def test_helm_selectors_of_each_shard_match_only_its_own_pods(kind):
    selected = {
        name: selected_by(each["spec"]["selector"]["matchLabels"]) for name, each in of_kind(kind, *THREE).items()
    }
    assert selected == {name: [name] for name in SETS}


def test_helm_services_and_network_policy_select_nodes_of_all_shards_but_no_jobs():
    services = of_kind("Service", *THREE)
    for name in ("keys-redan", "keys-redan-peers", "keys-redan-admin"):
        assert selected_by(services[name]["spec"]["selector"]) == SETS
    policy = one("NetworkPolicy", *THREE)["spec"]
    assert selected_by(policy["podSelector"]["matchLabels"]) == SETS
    assert selected_by(policy["ingress"][0]["from"][0]["podSelector"]["matchLabels"]) == SETS


def test_helm_shard_names_fit_kubernetes_length_limit():
    names = of_kind("StatefulSet", "--set", f"shards=32,fullnameOverride={'n' * 60}")
    # A pod label consists of the name, a dash and a hash of ten characters.
    assert (len(names), max(map(len, names)) + 11 <= 63) == (32, True)


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ("shards=0", "shards"),
        ("shards=33", "shards"),
        ("shards=3,removeShards={2}", "which shards=3 keeps"),
        ("shards=2,replicaCount=1,restore.existingClaim=old", "needs restore.toTime"),
    ],
)
def test_helm_chart_rejects_invalid_shard_values(values, words):
    code, text = ran(tool("helm4"), "template", RELEASE, str(CHART), "--set", values)
    assert (code, words in text) == (1, True), text


def test_unsharded_helm_release_has_no_sharding_settings_except_role_label():
    def texts(value):
        """Yield all keys and values, but not the scripts."""
        if isinstance(value, dict | list):
            for each in value.items() if isinstance(value, dict) else value:
                yield from texts([*each] if isinstance(each, tuple) else each)
        elif not str(value).startswith('"""'):
            yield str(value)

    objects = manifests("--set", "backup.enabled=true,snapshots.enabled=true,monitoring.podMonitor.enabled=true")
    found = {(each["kind"], text) for each in objects for text in texts(each) if re.search("shard|/role", text)}
    assert found == {(kind, "redan/role") for kind in ("StatefulSet", "Service", "NetworkPolicy", "PodMonitor")}


def test_grafana_dashboard_filters_by_shard_and_sums_keys_with_or_without_shards(tmp_path):
    dashboard = json.loads((CHART / "files" / "dashboard.json").read_text())
    targets = {panel["title"]: panel.get("targets", ()) for panel in dashboard["panels"]}
    assert all(it["expr"].count("{") == it["expr"].count('shard=~"$shard"') for each in targets.values() for it in each)
    [selector] = [each for each in dashboard["templating"]["list"] if each["name"] == "shard"]
    assert selector["current"]["value"] == "$__all"
    series = {'job="one",pod="a"': 5, 'job="one",pod="b"': 5}
    series |= {'job="two",pod="a",shard="0"': 3, 'job="two",pod="b",shard="0"': 3, 'job="two",pod="c",shard="1"': 4}

    def keys(job, shard, count):
        expression = targets["Keys"][0]["expr"].replace("$namespace", ".*").replace("$job", job)
        return {"expr": expression.replace("$shard", shard), "exp_samples": [{"labels": '{db="0"}', "value": count}]}

    story = {
        "input_series": [{"series": f'redan_keys{{db="0",{it}}}', "values": str(n)} for it, n in series.items()],
        "promql_expr_test": [
            keys("one", selector["allValue"], 5),
            keys("two", selector["allValue"], 7),
            keys("two", "1", 4),
        ],
    }
    (tmp_path / "story.json").write_text(json.dumps({"tests": [{"interval": "1m", **story}]}))
    code, text = ran(program("promtool"), "test", "rules", "story.json", folder=tmp_path)
    assert code == 0, text


@pytest.mark.parametrize(
    ("states", "before", "after", "confirmed", "words"),
    [
        ("", 1, 2, [], "shard prepare"),
        ("active", 1, 2, [], ""),
        (None, 1, 2, [], "needs a leader"),
        (None, 2, 1, [1], "needs a leader"),
        ("active active active", 3, 1, [], "removeShards={1,2}"),
        ("active active active", 3, 1, [2], "would stop shard 1,"),
        ("active active active", 3, 1, [1, 2], ""),
        ("active active leaving", 3, 2, [], "would stop shard 2,"),
        ("active retired registered", 3, 1, [], ""),
        ("active active", 3, 2, [], ""),  # the third has never registered
    ],
)
def test_helm_hook_allows_shard_count_change_only_when_safe_and_confirmed(states, before, after, confirmed, words):
    said = shards_refusal(None if states is None else dict(enumerate(states.split())), before, after, confirmed)
    assert (bool(said), words in said) == (bool(words), True), said


def test_helm_hook_adds_missing_or_retired_shards_and_refuses_to_remove_active_ones():
    listed = {
        "shards": [
            {"number": 0, "state": "active"},
            {"number": 1, "state": "retired"},
            {"number": 2, "state": "active"},
        ]
    }
    assert add_shards.to_add(listed, 4) == [1, 3]
    with pytest.raises(SystemExit, match="Set shards=3"):
        add_shards.to_add(listed, 2)


def test_helm_pod_finds_shard_0_when_release_name_looks_like_a_shard_name():
    assert start.shard_flags("a-s1-s1-2", 1, 1, "peers") == ["--shard", "1", "--home", "a-s1-0.peers:7401"]


@pytest.mark.nightly
@pytest.mark.timeout(300)
def test_helm_hooks_scale_release_to_two_shards_and_back_without_losing_keys(tmp_path):
    keys = [f"key{number}" for number in range(200)]
    password_option = f"--password-file={tmp_path}/secrets/password"

    def hook(event, values):
        return run_hook(
            pods, event, f"replicaCount=1,{values}", f"--replicas-file={tmp_path}/etc/replicas", "--linger=0"
        )

    def listed():
        return [each["state"] for each in json.loads(ctl(pods, "shard", "list", "-o", "json"))["shards"]]

    def values_through(pod):
        with pod.client() as client:
            return [client.get(key).decode() for key in keys]

    with PodSet(tmp_path, "--set", "replicaCount=1") as pods:
        pods.scale(1)
        pods.wait_until_ready()
        [first] = pods.pods
        first.client().mset({key: key for key in keys})
        assert_no_trace_of_shards(pods)
        code, text = hook("pre-upgrade", "shards=2")
        assert (code, "shard prepare" in text) == (1, True), text

        assert pods.execute(*prepare_job()).returncode == 0
        assert hook("pre-upgrade", "shards=2") == (0, "")
        with pods.cluster_client(first) as client:
            assert client.get(keys[0]) == keys[0].encode(), "cluster clients can be tried with one shard"
        [second] = pods.scale_shards(2)
        # Helm waits for this before it runs the hook.
        second.wait_until_ready()
        code, text = run_hook(pods, "post-upgrade", "replicaCount=1,shards=2")
        assert code == 0, text
        assert pods.execute(*prepare_job()).returncode == 0, "the job runs again after a change of the image"
        assert values_through(first) == values_through(second) == keys
        with redis.Redis(second.address, 6390, password=PASSWORD) as client:
            places = {tuple(master[:2]) for _, _, master in client.execute_command("CLUSTER", "SLOTS")}
        assert places == {(pods.name_of(pod).encode(), 6390) for pod in pods.pods}
        samples = [line for line in fetched(second, "/metrics").splitlines() if not line.startswith("#")]
        assert all('shard="1"' in line for line in samples)
        shown = json.loads(fetched(second, "/v1/cluster"))["shards"]
        assert (shown["own"], shown["shards"][1]["slots"]) == (1, 8192)
        assert "This is shard 0, with 8,192 slots; 2 shards are active." in ctl(pods, "status")

        code, text = hook("pre-rollback", "shards=1")
        assert (code, "removeShards={1}" in text) == (1, True), text
        assert listed() == ["active", "active"]
        code, text = hook("pre-upgrade", "shards=1,removeShards={1}")
        assert code == 0, text
        pods.scale_shards(1)
        assert listed() == ["active", "retired"]
        assert values_through(first) == keys

        # Without --wait, the hook may run before the pod starts. It must not assign slots to the shard that lost its
        # volume.
        second.lose_volume()
        with subprocess.Popen(
            [*with_names(tmp_path), *hook_command("post-upgrade", "replicaCount=1,shards=2"), password_option],
            env={"PATH": program_path()},
            stderr=subprocess.PIPE,
            text=True,
        ) as rebalancing:
            try:
                assert "waiting" in rebalancing.stderr.readline()
                assert listed() == ["active", "retired"]
                [second] = pods.scale_shards(2)
                assert rebalancing.wait(READY_SECONDS_MAX) == 0
            finally:
                rebalancing.kill()
        assert values_through(second) == keys
        assert first.starts == 1


def fetched(pod, path):
    request = urllib.request.Request(
        f"http://{pod.address}:7402{path}", headers={"Authorization": f"Bearer {PASSWORD}"}
    )
    with urllib.request.urlopen(request, timeout=30) as answer:
        return answer.read().decode()


def assert_no_trace_of_shards(pods):
    [pod] = pods.pods
    shown = [
        ctl(pods, "status"),
        ctl(pods, "status", "-o", "json"),
        pod.log_path.read_text(),
        *pod.client().info("all"),
        *(fetched(pod, path) for path in ("/metrics", "/v1/cluster", "/v1/members")),
    ]
    # The name of the test is in the paths, and Redis has a field for shard channels.
    text = "\n".join(shown).replace(str(pods.folder), "").replace("pubsubshard_channels", "")
    assert re.findall(r".{0,40}(?:shard|outbox|plan_stuck).{0,40}", text, re.IGNORECASE) == []


def prepare_job():
    [job] = [each for name, each in of_kind("Job", "--set", "replicaCount=1,shards=2").items() if "-prepare-" in name]
    [container] = pod_of(job)["spec"]["containers"]
    return [*container["command"], *container["args"]]
