"""Tests of `recover.from`: the decision of each pod, and real pods that recover from a lost majority."""

from __future__ import annotations

import json
import re
import time
from types import SimpleNamespace

import pytest

from helm.redan.files import start
from persistence.volume import VOLUME_NAMES
from tests.helm.charts import node_files
from tests.helm.pods import READY_SECONDS_MAX, PodSet, ctl

OLD, NEW = "a" * 16, "b" * 16
POINT = f"r-2:{OLD}:7"


def status(cluster, leader="", last_index=7):
    return {"cluster_id": cluster, "leader": leader, "nodes": [{"name": "r-2", "last_index": last_index}]}


@pytest.mark.parametrize(
    ("name", "own", "answers", "steps"),
    [
        ("r-2", OLD, [None], ["recover"]),
        ("r-2", OLD, [status(OLD)], ["recover"]),
        ("r-2", OLD, [status(OLD, "r-0")], []),
        ("r-2", OLD, [status(OLD, last_index=8)], []),
        ("r-2", NEW, [], []),
        ("r-2", "", [], []),
        ("r-0", OLD, [None, status(OLD), status(NEW), status(NEW, "r-2")], ["move aside", "join"]),
        ("r-0", "", [None, status(NEW, "r-2")], ["join"]),
        ("r-0", OLD, [None, status(OLD, "r-1")], []),
        ("r-0", OLD, [status(OLD, last_index=8)], []),
        ("r-0", OLD, [None] * 2 * start.EMPTY_SECONDS_MAX + [status(NEW, "r-2")], ["move aside", "join"]),
        ("r-0", OLD, [None, "cleared"], []),
        ("r-0", "", [None] * start.EMPTY_SECONDS_MAX, []),
        ("r-0", NEW, [], []),
    ],
)
def test_helm_pod_changes_its_volume_in_disaster_recovery_only_if_request_is_not_outdated(
    name, own, answers, steps, tmp_path, monkeypatch
):
    done, slept, left, file = [], [], list(answers), tmp_path / "recover"
    file.write_text(POINT)

    def status_of(_pod):
        answer = left.pop(0)
        return file.unlink() if answer == "cleared" else answer

    monkeypatch.setattr(start, "warn_if_ahead", lambda *_: None)
    monkeypatch.setattr(start, "cluster_of", lambda _directory: (own, ()))
    monkeypatch.setattr(start, "move_aside", lambda *_: done.append("move aside"))
    monkeypatch.setattr(start, "subprocess", SimpleNamespace(run=lambda command, check: done.append(command[1])))
    monkeypatch.setattr(start, "time", SimpleNamespace(monotonic=lambda: sum(slept), sleep=slept.append))
    if start.recover(file, name, tmp_path, status_of) is not None:
        done.append("join")
    assert (done, left) == (steps, [])


def test_helm_pod_keeps_earlier_copy_when_recovery_moves_its_data_aside_a_second_time(tmp_path):
    (tmp_path / "lost+found").mkdir()
    for text in ("first", "second"):
        (tmp_path / "wal").mkdir()
        (tmp_path / "wal" / "segment").write_text(text)
        (tmp_path / "META").write_text(text)
        start.move_aside(tmp_path, OLD)
    assert {path.name for path in tmp_path.iterdir()} == {"lost+found", f"before-recovery-{OLD}"}
    assert sorted(path.read_text() for path in tmp_path.rglob("segment")) == ["first", "second"]


@pytest.mark.parametrize("name", [".snapshot", ".zfs", *sorted(VOLUME_NAMES)])
def test_helm_pod_leaves_folder_of_its_volume_in_place_when_it_moves_its_data_aside(name, tmp_path):
    (tmp_path / name).mkdir()
    (tmp_path / "META").touch()
    start.move_aside(tmp_path, OLD)
    assert {path.name for path in tmp_path.iterdir()} == {name, f"before-recovery-{OLD}"}


def status_at(pods, pod):
    where = ("--endpoint", f"{pod.address}:7400", "--password-file", "/run/secrets/redan/password")
    return pods.execute("redan", "ctl", "status", "--output", "json", *where).stdout


def restart_all(pods):
    for pod in pods.pods:
        pod.kill()
    for pod in pods.pods:
        pod.start()
    pods.wait_until_ready()


@pytest.mark.nightly
@pytest.mark.timeout(600)
def test_helm_pods_rebuild_cluster_only_once_from_surviving_node_with_most_data(tmp_path):
    with PodSet(tmp_path) as pods:
        pods.scale(3)
        pods.wait_until_ready()
        behind, lost, ahead = pods.pods
        behind.kill()
        pods.wait_until_writable(ahead)
        assert ahead.client().set("kept", "yes")
        # The two survivors could still elect a leader, so the lagging one also loses its log and with it its vote.
        lost.kill()
        lost.lose_volume()
        for segment in (behind.volume / "wal").iterdir():
            segment.unlink()
        behind.start()
        deadline = time.monotonic() + READY_SECONDS_MAX
        while not (found := re.search(r"recovery point ([\w-]+:\w+:\d+)", said := status_at(pods, behind))):
            assert time.monotonic() < deadline, said
        point, old = found[1], json.loads(said)["cluster_id"]
        assert point.startswith(f"{ahead.name}:{old}:")

        (tmp_path / "etc" / "recover").write_text(node_files("--set", f"recover.from={point}")["recover"])
        restart_all(pods)
        new = json.loads(status_at(pods, lost))["cluster_id"]
        assert new != old
        assert [member["voter"] for member in json.loads(ctl(pods, "members", "--output", "json"))] == [True] * 3
        assert (behind.volume / f"before-recovery-{old}" / "META").exists()
        assert lost.client().set("later", "yes")

        restart_all(pods)
        assert json.loads(status_at(pods, ahead))["cluster_id"] == new
        assert behind.client().mget("kept", "later") == [b"yes", b"yes"]
