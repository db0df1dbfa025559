"""Tests of how a pod joins its cluster: the flags that its entry point chooses, and the life cycle of real pods."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from helm.redan.files import start
from tests.helm.charts import one, pod_spec_of
from tests.helm.pods import PodSet, ctl

DOMAIN = "peers.example"


def joining(*ordinals: int) -> list[str]:
    return ["--join", ",".join(f"r-{ordinal}.{DOMAIN}:7401" for ordinal in ordinals)]


def founding(*ordinals: int) -> list[str]:
    members = ",".join(f"r-{ordinal}=r-{ordinal}.{DOMAIN}:7401" for ordinal in ordinals)
    return ["--initial-cluster", members]


@pytest.mark.parametrize(
    ("ordinal", "replicas", "members", "wanted"),
    [
        (0, 3, None, founding(0, 1, 2)),  # D: no pod knows of an existing cluster
        (2, 3, None, founding(0, 1, 2)),
        (1, 3, {"r-0", "r-1", "r-2"}, founding(0, 1, 2)),  # D: its disk is gone
        (3, 5, {"r-0", "r-1", "r-2"}, joining(0, 1, 2, 4)),  # B: scaled from 3 to 5
        (4, 5, {"r-0", "r-1", "r-2", "r-4"}, founding(0, 1, 2, 3, 4)),  # D: it joined before, and lost its disk
        (4, 3, None, joining(0, 1, 2)),  # C: the file with the replica count is older than the pod
        (1, 3, {"r-0"}, joining(0, 2)),  # B: scaled from 1 to 3
        (0, 1, None, []),
    ],
)
def test_helm_pod_decides_to_join_or_bootstrap_based_on_existing_members_and_its_ordinal(
    ordinal: int, replicas: int, members: set[str] | None, wanted: list[str]
) -> None:
    assert start.flags(f"r-{ordinal}", replicas, DOMAIN, members) == wanted


def test_helm_pod_lists_initial_members_in_numeric_order() -> None:
    assert start.flags("a-b-10", 12, DOMAIN, None)[1].split(",")[9:] == [
        f"a-b-{ordinal}=a-b-{ordinal}.{DOMAIN}:7401" for ordinal in (9, 10, 11)
    ]


def test_helm_pod_considers_data_directory_initialized_only_if_it_has_a_wal_segment(tmp_path: Path) -> None:
    assert not start.has_log(tmp_path)
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "wal" / ".snapshot").mkdir(parents=True)
    assert not start.has_log(tmp_path)
    (tmp_path / "wal" / "0000000000000001-0000000000000001.wal").touch()
    assert start.has_log(tmp_path)


@pytest.mark.parametrize("variable", ["REDAN_CLUSTER_SECRET", "REDAN_CLUSTER_SECRET_FILE"])
def test_helm_pod_does_without_cluster_secret_only_if_values_disable_it_and_supply_none(variable: str) -> None:
    def is_optional(values: str) -> bool:
        (container,) = pod_spec_of(one("StatefulSet", "--set", values))["containers"]
        return "--cluster-secret-optional" in container["args"]

    assert (is_optional("clusterSecret.enabled=false"), is_optional("auth.enabled=false")) == (True, False)
    assert start.secret_variables({}) == {"REDAN_CLUSTER_SECRET_OPTIONAL": "yes"}
    assert start.secret_variables({variable: "from extraEnvFrom"}) == {}


def test_helm_pod_gets_the_leader_priority_of_its_ordinal() -> None:
    (container,) = pod_spec_of(one("StatefulSet", "--set", "leaderPriorities={100,0,1}"))["containers"]
    assert "--leader-priorities=100,0,1" in container["args"]
    flags = [start.priority_flags(f"r-s1-{ordinal}", "100,0,1") for ordinal in range(4)]
    assert flags == [["--leader-priority", "100"], [], ["--leader-priority", "1"], []]
    assert start.priority_flags("r-0", "") == []


@pytest.mark.timeout(600)
def test_helm_pods_bootstrap_cluster_scale_up_and_survive_volume_loss(tmp_path: Path) -> None:
    options = ("--set", "snapshots.enabled=true", "--set", "leaderPriorities={0,7}")
    with PodSet(tmp_path, *options) as pods:
        pods.scale(3)
        pods.wait_until_ready()
        assert [node["leader_priority"] for node in json.loads(ctl(pods, "status", "-o", "json"))["nodes"]] == [0, 7, 0]
        assert pods.pods[0].client().set("kept", "yes")
        assert pods.pods[2].client().get("kept") == b"yes"
        assert pods.pods[2].client().info("cluster") == {"cluster_enabled": 0}
        with pods.cluster_client(pods.pods[2]) as client:
            assert (client.get("kept"), client.incr("count")) == (b"yes", 1)

        # Run the command of the nightly snapshot CronJob.
        (container,) = one("CronJob", *options)["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
        ended = pods.execute(*container["command"], *container["args"])
        assert ended.returncode == 0, ended.stderr
        assert all(any((pod.volume / "snapshots").glob("*.snap")) for pod in pods.pods)

        # B: two new pods join a cluster that has three members and does not know them yet.
        pods.scale(5)
        pods.wait_until_ready()
        assert "learner" not in ctl(pods, "members")
        assert pods.pods[4].client().get("kept") == b"yes"

        # A: a pod shuts down cleanly, and restarts with its volume.
        assert pods.pods[1].delete() == 0
        pods.pods[1].start()
        pods.pods[1].wait_until_ready()

        # D: a pod loses its volume, and rejoins as the same member.
        for ordinal in (2, 4):
            pods.pods[ordinal].kill()
            pods.pods[ordinal].lose_volume()
            pods.pods[ordinal].start()
            pods.pods[ordinal].wait_until_ready()
            assert pods.pods[ordinal].client().get("kept") == b"yes"
        assert ctl(pods, "members").count("voter") == 4
        assert "no leader" not in ctl(pods, "status")
