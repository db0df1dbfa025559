"""Pods of the Helm chart with a full volume, with peer TLS, and with a wrong cluster secret."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from tests.harness.certificates import authority, certificate
from tests.harness.cluster_processes import REDIS_ERRORS, store
from tests.harness.small_disk import fill, needs_mount, small_disk
from tests.harness.waiting import until
from tests.helm.pods import READY_SECONDS_MAX, Pod, PodSet
from tests.system.test_full_disks import refusal

SMALL = ("--set", "shutdown.waitSeconds=1,settings.wal_segment_bytes=1mb,settings.snapshot_every_bytes=0")
FOLLOWER_LEASE = "shutdown.waitSeconds=1,settings.read_mode=follower-lease,settings.read_lease_ms=500"


def wait_for(pod: Pod, condition: Callable[[str], bool], what: str) -> None:
    """Wait until a condition holds for the log of a pod."""
    log = pod.log_path.read_text
    until(lambda: condition(log()), lambda: f"{pod.name}: {what}\n{log()[-4000:]}", timeout_s=READY_SECONDS_MAX)


def has_read_locally(client) -> bool:
    return client.get("k") == b"v" and client.info("raft")["raft_local_reads"] > 0


@needs_mount
@pytest.mark.timeout(600)
def test_helm_pod_with_full_volume_becomes_unready_and_recovers_when_space_is_freed(tmp_path: Path) -> None:
    with (
        PodSet(tmp_path, *SMALL) as pods,
        small_disk(tmp_path / "keys-redan-1", 16 * 1024 * 1024) as volume,
    ):
        pods.scale(3)
        pods.wait_until_ready()
        full = pods.pods[1]
        acknowledged: dict[str, bytes] = {}

        def write(through: list[Pod], name: str, value: bytes) -> None:
            clients = [pod.client() for pod in through]
            for number in range(40):
                key = f"{name}:{number}"
                acknowledged[key] = bytes([number]) + value
                store(clients[number % len(clients)], key, acknowledged[key])

        write(pods.pods, "before", b"")
        filler = fill(volume)
        wait_for(full, lambda text: "disk_full" in text, "its disk is not full")
        # If that pod is the leader, writes are rejected until it has transferred leadership.
        until(lambda: "leader" in {pod.client().info("all")["raft_role"] for pod in pods.pods[::2]}, "a hand-over")
        until(lambda: not refusal(pods.pods[0].client()), "writes to be accepted")
        write(pods.pods[:1], "large", os.urandom(100_000))
        wait_for(full, lambda text: "log_waits_for_space" in text, "its reserve is not used up")
        write([pods.pods[0], pods.pods[2]], "meanwhile", b"")
        until(lambda: not full.probe("readiness"), "the pod to leave the Service")
        filler.unlink()
        full.wait_until_ready()
        write(pods.pods, "after", b"")
        for pod in pods.pods:
            assert pod.client().mget(list(acknowledged)) == list(acknowledged.values()), pod.name
            assert pod.probe("liveness")
        for pod in pods.pods:
            pod.kill()


@pytest.mark.timeout(600)
def test_helm_pods_form_cluster_with_peer_tls_from_existing_secret(tmp_path: Path) -> None:
    options = ("--set", "peerTls.existingSecret=redan-peers,shutdown.waitSeconds=1")  # The cluster secret stays on.
    with PodSet(tmp_path, *options) as pods:
        made = certificate(tmp_path / "made", "pods", authority(tmp_path / "made", "ours"), host=f"DNS:*.{pods.domain}")
        for source, name in ((made.certificate, "tls.crt"), (made.key, "tls.key"), (made.authority, "ca.crt")):
            shutil.copyfile(source, tmp_path / "secrets-peer-tls" / name)
        pods.scale(3)
        pods.wait_until_ready()
        store(pods.pods[0].client(), "k", "v")
        assert pods.pods[1].client().get("k") == b"v"


@pytest.mark.timeout(600)
def test_helm_pods_read_locally_with_follower_leases(tmp_path: Path) -> None:
    with PodSet(tmp_path, "--set", FOLLOWER_LEASE) as pods:
        pods.scale(3)
        pods.wait_until_ready()
        store(pods.pods[0].client(), "k", "v")
        for pod in pods.pods:
            until(partial(has_read_locally, pod.client()), f"a local read at {pod.name}", ignoring=REDIS_ERRORS)


@pytest.mark.timeout(600)
def test_helm_pod_with_wrong_cluster_secret_is_rejected_and_rejoins_with_correct_one(tmp_path: Path) -> None:
    with PodSet(tmp_path, "--set", "shutdown.waitSeconds=1") as pods:
        pods.scale(3)
        pods.wait_until_ready()
        store(pods.pods[0].client(), "k", "v")
        starts = [pod.starts for pod in pods.pods]
        secret = tmp_path / "secrets-cluster" / "secret"
        right = secret.read_text()
        strayed = pods.pods[2]
        assert strayed.delete() == 0
        secret.write_text("another secret of sixteen characters or more")
        strayed.start()
        wait_for(strayed, lambda text: "cluster secret does not match" in text, "it is let in")
        for pod in pods.pods[:2]:
            wait_for(pod, lambda text: '"peer_refused"' in text, "it does not say so")
            line = next(line for line in pod.log_path.read_text().splitlines() if '"peer_refused"' in line)
            assert f'"peer": "{strayed.name}"' in line
            assert '"text": "cluster secret does not match"' in line
        store(pods.pods[1].client(), "meanwhile", "yes")
        assert not strayed.probe("readiness")
        assert strayed.delete() == 0
        secret.write_text(right)
        strayed.start()
        pods.wait_until_ready()
        assert strayed.client().mget("k", "meanwhile") == [b"v", b"yes"]
        texts = "".join(path.read_text() for path in tmp_path.glob("*.log"))
        assert right not in texts
        assert [pod.starts for pod in pods.pods] == [*starts[:2], starts[2] + 2]
