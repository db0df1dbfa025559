"""Runs ci/tls-only-values.yaml as real processes: self-signed TLS, users from a secret, jobs, backup and restore.

This is a single test because its steps share three nodes.
"""

from __future__ import annotations

import base64
import http.client
import json
import socket
import ssl
import time
from contextlib import closing
from pathlib import Path

import pytest
import redis

from tests.helm.charts import ci_options, one, program
from tests.helm.pods import READY_SECONDS_MAX, Pod, PodSet
from tests.manifest.namespace import Namespace

OPTIONS = (*ci_options("tls-only-values.yaml"), "--set", "shutdown.waitSeconds=0,settings.election_timeout_ms=2000")
USERS = b"user default off\nuser operator on >operator-password ~* &* +@all\nuser shop on >first ~shop:* +@all\n"


def client_of(pods: PodSet, pod: Pod, user: str, password: str) -> redis.Redis:
    return redis.Redis(
        pod.address,
        6380,
        username=user,
        password=password,
        socket_timeout=30,
        retry=None,
        ssl=True,
        ssl_check_hostname=False,
        ssl_ca_certs=pods.folder / "secrets-ca" / "ca.crt",
        ssl_certfile=pods.folder / "secrets-caller" / "tls.crt",
        ssl_keyfile=pods.folder / "secrets-caller" / "tls.key",
    )


def wait_for_login(client: redis.Redis) -> None:
    deadline = time.monotonic() + READY_SECONDS_MAX
    while True:
        try:
            client.ping()
            return
        except redis.AuthenticationError:
            assert time.monotonic() < deadline
            time.sleep(0.5)


def status_of(pod: Pod, context: ssl.SSLContext, server_name: str, host: str, path: str, **headers: str) -> int:
    with closing(http.client.HTTPConnection(host, 7444)) as connection:
        connection.sock = context.wrap_socket(
            socket.create_connection((pod.address, 7444), 30), server_hostname=server_name
        )
        connection.request("GET", path, headers=headers)
        with connection.getresponse() as response:
            return response.status


def assert_only_tls_is_offered(pods: PodSet) -> None:
    for port in (6379, 6390, 7400, 7402):
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((pods.pods[0].address, port), 30)


def assert_monitor_and_console_get_in(pods: PodSet, namespace: Namespace) -> None:
    (endpoint,) = one("ServiceMonitor", *OPTIONS)["spec"]["endpoints"]
    tls, pod = endpoint["tlsConfig"], pods.pods[1]
    authority, *own = (
        namespace.secrets[source["name"]][source["key"]]
        for source in (tls["ca"]["secret"], tls["cert"]["secret"], tls["keySecret"])
    )
    context = ssl.create_default_context(cadata=authority.decode())
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    assert status_of(pod, context, tls["serverName"], pod.address, endpoint["path"]) in (401, 403)
    (pods.folder / "monitor.pem").write_bytes(b"".join(own))
    context.load_cert_chain(pods.folder / "monitor.pem")
    assert status_of(pod, context, tls["serverName"], pod.address, endpoint["path"]) == 200
    assert status_of(pod, context, pods.domain, pods.domain, "/v1/cluster") == 401
    login = {"Authorization": "Basic " + base64.b64encode(b"operator:operator-password").decode()}
    for name in ("keys-redan-admin", "keys-redan-admin.shop.svc", pods.domain, pods.name_of(pod), "keys.example.com"):
        assert status_of(pod, context, name, name, "/v1/cluster", **login) == 200
    assert status_of(pod, context, tls["serverName"], "other.example.com", "/v1/cluster", **login) == 421


def assert_users_follow_their_secret(pods: PodSet, namespace: Namespace) -> None:
    with client_of(pods, pods.pods[1], "shop", "first") as shop:
        wait_for_login(shop)
        assert shop.set("shop:cart", "full")
        with pytest.raises(redis.exceptions.NoPermissionError):
            shop.get("other")
    with client_of(pods, pods.pods[1], "default", "operator-password") as off, pytest.raises(redis.AuthenticationError):
        off.ping()
    namespace.secrets["redan-users"]["users.acl"] = USERS.replace(b"first", b"second")
    namespace.mount(one("StatefulSet", *OPTIONS), pods.folder)
    with client_of(pods, pods.pods[2], "shop", "second") as shop:
        wait_for_login(shop)


def ctl_in(pods: PodSet, pod: Pod, *arguments: str) -> str:
    """Do what `kubectl exec POD -- redan ctl …` does."""
    variables = [f"{name}={value}" for name, value in pod.environment.items()]
    ended = pods.execute("env", *variables, "redan", "ctl", *arguments, "--password-file=/run/secrets/redan/password")
    assert ended.stdout, ended.stderr
    return ended.stdout


def assert_hooks_and_jobs_work(pods: PodSet, namespace: Namespace) -> None:
    nodes = json.loads(ctl_in(pods, pods.pods[0], "status", "--output=json"))["nodes"]
    assert [node["answers"] for node in nodes] == [True] * 3, json.dumps(nodes)
    # The check also succeeds if it reaches no node, but then it prints a message to stderr.
    assert namespace.run(pods, one("Pod", *OPTIONS, ends="-check")).stderr == ""
    assert "read over RESP" in namespace.run(pods, one("Pod", *OPTIONS, ends="-test")).stdout
    namespace.run(pods, one("CronJob", *OPTIONS, ends="-snap"))
    assert all(any(pod.volume.glob("snapshots/*.snap")) for pod in pods.pods)
    namespace.run(pods, one("CronJob", *OPTIONS, ends="-backup"))


def assert_a_new_release_restores_and_grows(folder: Path, namespace: Namespace) -> None:
    restoring = one("StatefulSet", *OPTIONS, "--set", "replicaCount=1,restore.existingClaim=keys-redan-backup")
    (folder / "keys-redan-0" / "lost+found").mkdir(parents=True)
    with PodSet(folder, *OPTIONS) as pods:
        namespace.mount(restoring, folder)
        namespace.run(pods, restoring, "initContainers")
        pods.scale(1)
        pods.wait_until_ready()
        with client_of(pods, pods.pods[0], "shop", "second") as shop:
            shop.set("shop:later", "kept")
        assert pods.pods[0].delete() == 0
        namespace.run(pods, restoring, "initContainers")
        pods.pods[0].start()
        pods.wait_until_ready()
        pods.scale(3)
        pods.wait_until_ready()
        assert "keys-redan-1" in ctl_in(pods, pods.pods[2], "promote", "keys-redan-1")
        with client_of(pods, pods.pods[2], "shop", "second") as shop:
            assert shop.mget("shop:cart", "shop:later") == [b"full", b"kept"]


@pytest.mark.timeout(900)
def test_tls_only_helm_release_serves_and_its_backup_restores_into_new_release(tmp_path: Path) -> None:
    program("openssl")
    namespace = Namespace(tmp_path)
    namespace.secrets |= {"redan-users": {"users.acl": USERS}, "keys-redan-auth": {"password": b"operator-password"}}
    namespace.make_secrets(one("Job", *OPTIONS, ends="-secrets"))
    assert namespace.secrets["keys-redan-tls"]["ca.crt"] != namespace.secrets["keys-redan-peer-tls"]["ca.crt"]
    with PodSet(tmp_path, *OPTIONS) as pods:
        namespace.mount(one("StatefulSet", *OPTIONS), tmp_path)
        pods.scale(3)
        pods.wait_until_ready()
        assert all(pod.probe("liveness") for pod in pods.pods)
        assert_only_tls_is_offered(pods)
        assert_users_follow_their_secret(pods, namespace)
        assert_monitor_and_console_get_in(pods, namespace)
        assert_hooks_and_jobs_work(pods, namespace)
        assert all(pod.is_running for pod in pods.pods)
    assert_a_new_release_restores_and_grows(tmp_path / "restored", namespace)
