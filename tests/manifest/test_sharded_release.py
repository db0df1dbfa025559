"""A Helm release with two shards and TLS only, run as real processes: install, jobs, restore and scaling."""

from __future__ import annotations

import json
import re
from contextlib import contextmanager

import pytest
import redis

from tests.helm.charts import ci_options, manifests, one, program
from tests.helm.pods import PodSet
from tests.manifest.namespace import Namespace
from tests.manifest.test_tls_only import USERS, client_of, ctl_in, wait_for_login

ONE_SHARD = (*ci_options("tls-only-values.yaml"), "--set", "replicaCount=1,settings.election_timeout_ms=2000")
OPTIONS = (*ONE_SHARD, "--set", "shards=2")
KEYS = [f"shop:{number}" for number in range(20)]


@pytest.fixture
def namespace(tmp_path):
    program("openssl")
    made = Namespace(tmp_path)
    made.secrets |= {"redan-users": {"users.acl": USERS}, "keys-redan-auth": {"password": b"operator-password"}}
    made.make_secrets(one("Job", *OPTIONS, ends="-secrets"))
    return made


@contextmanager
def installed(folder, namespace, *options):
    """Do what `helm install --wait` does."""
    objects = manifests(*OPTIONS, *options)
    folder.mkdir()
    with PodSet(folder, *ONE_SHARD) as pods:
        for stateful_set in [each for each in objects if each["kind"] == "StatefulSet"]:
            namespace.mount(stateful_set, folder)
            if "initContainers" in stateful_set["spec"]["template"]["spec"]:
                namespace.run(pods, stateful_set, "initContainers")
        pods.scale_shards(2)
        namespace.run(pods, next(each for each in objects if "-prepare-" in each["metadata"]["name"]))
        pods.wait_until_ready()
        namespace.run(pods, one("Pod", *OPTIONS, *options, ends="-rebalance"))
        yield pods


def shop_at(pods, pod):
    client = client_of(pods, pod, "shop", "first")
    wait_for_login(client)
    return client


def assert_every_pod_serves_every_key(pods, only=()):
    for pod in only or pods.pods:
        with shop_at(pods, pod) as shop:
            assert [shop.get(key).decode() for key in KEYS] == KEYS


def assert_cluster_clients_are_sent_to_the_tls_port(pods):
    first, second = pods.pods
    with shop_at(pods, first) as shop:
        options = shop.connection_pool.connection_kwargs
    addresses = {pods.name_of(pod): pod.address for pod in pods.pods}
    kept = (
        "username",
        "password",
        "socket_timeout",
        "ssl_check_hostname",
        "ssl_ca_certs",
        "ssl_certfile",
        "ssl_keyfile",
    )
    with redis.RedisCluster(
        second.address,
        6391,
        ssl=True,
        address_remap=lambda to: (addresses.get(to[0], to[0]), to[1]),
        **{name: options[name] for name in kept},
    ) as client:
        masters = {tuple(each["primary"]) for each in client.cluster_slots().values()}
        assert masters == {(pods.name_of(pod), 6391) for pod in pods.pods}
        assert [client.get(key).decode() for key in KEYS] == KEYS
        assert len({client.get_node_from_key(key).host for key in KEYS}) == 2


def fill(pods):
    with shop_at(pods, pods.pods[0]) as shop:
        assert all(shop.set(key, key) for key in KEYS)


def check_upgrade(pods, namespace, *options):
    """Run both containers of the pre-upgrade hook."""
    hook = one("Pod", *OPTIONS, *options, ends="-check")
    assert namespace.run(pods, hook, "initContainers").stderr == ""
    namespace.run(pods, hook, "containers", f"--replicas-file={pods.folder}/etc/replicas", "--linger=0")


@pytest.mark.timeout(900)
def test_two_shard_helm_release_installs_and_its_backup_restores_into_new_release(tmp_path, namespace):
    with installed(tmp_path / "new", namespace) as pods:
        fill(pods)
        assert_every_pod_serves_every_key(pods)
        assert_cluster_clients_are_sent_to_the_tls_port(pods)
        namespace.run(pods, one("CronJob", *OPTIONS, ends="-snap"))
        assert all(any(pod.volume.glob("snapshots/*.snap")) for pod in pods.pods)
        said = namespace.run(pods, one("CronJob", *OPTIONS, ends="-backup")).stdout
    [moment] = re.findall(r"restorable on all shards: .*up to (\S+)", said)
    restoring = ("--set", f"restore.existingClaim=keys-redan-backup,restore.toTime={moment}")
    with pytest.raises(AssertionError, match="the backup has 2 shards"):
        namespace.run(
            pods, one("StatefulSet", *ONE_SHARD, *restoring) | {"metadata": {"name": "empty"}}, "initContainers"
        )
    with installed(tmp_path / "restored", namespace, *restoring) as pods:
        assert_every_pod_serves_every_key(pods)


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_sharded_helm_release_survives_scaling_shard_removal_and_stale_dns(tmp_path, namespace):
    with installed(tmp_path / "new", namespace) as pods:
        fill(pods)
        for replicas in (3, 1):
            check_upgrade(pods, namespace, "--set", f"replicaCount={replicas}")
            pods.scale_shards(2, replicas)
            pods.wait_until_ready()
            namespace.run(pods, one("Pod", *OPTIONS, "--set", f"replicaCount={replicas}", ends="-rebalance"))
            for first in pods.pods[::replicas]:
                members = json.loads(ctl_in(pods, first, "members", "--output=json"))
                assert [member["voter"] for member in members] == [True] * replicas
            assert_every_pod_serves_every_key(pods)
        assert "read over RESP" in namespace.run(pods, one("Pod", *OPTIONS, ends="-test")).stdout

        # Remove shard 1, then add it again on its old volume.
        for shards, values in ((1, "shards=1,removeShards={1}"), (2, "shards=2")):
            check_upgrade(pods, namespace, "--set", values)
            pods.scale_shards(shards)
            assert_every_pod_serves_every_key(pods, pods.pods[:1])
        pods.wait_until_ready()
        namespace.run(pods, one("Pod", *OPTIONS, ends="-rebalance"))
        assert_cluster_clients_are_sent_to_the_tls_port(pods)

        # Simulate DNS caches that still hold the addresses of earlier pods.
        hosts = pods.folder / "hosts"
        hosts.write_text(re.sub(rf"\.\d+( \S+\.{pods.domain})$", r".99\1", hosts.read_text(), flags=re.MULTILINE))
        pods.pods[1].kill()
        pods.pods[1].start()
        pods.wait_until_ready()
        assert_every_pod_serves_every_key(pods)
