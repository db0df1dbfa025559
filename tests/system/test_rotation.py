"""Three real nodes change their credentials by rolling restarts, under writes, and any two of them always serve."""

from __future__ import annotations

import grpc
import httpx
import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.certificates import authority, certificate
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses, Writer, missing, store
from tests.harness.grpc_aio import ON_GRPC_AIO
from tests.harness.process import TIMEOUT_S
from tests.released.programs import TODAY, released_program
from tests.released.releases import LATEST
from tests.security.doors import channel_of

OLD, NEW = "hush-old-password", "hush-new-password"
OLD_SECRET, NEW_SECRET = "hush-old-cluster-secret", "hush-new-cluster-secret"


def tls_of(folder, name):
    tls = certificate(folder, name, authority(folder, f"{name}-ca"))
    return {"peer_tls_cert": tls.certificate, "peer_tls_key": tls.key, "peer_tls_ca": tls.authority}


def configure(node, settings):
    node.environment = {name: value for name, value in node.environment.items() if name in TODAY.environment}
    node.environment |= {f"REDAN_{name.upper()}": str(value) for name, value in settings.items()}


def cluster_with(folder, settings):
    cluster = ClusterProcesses(folder, 3)
    for node in cluster.nodes.values():
        configure(node, settings)
    return cluster


def roll(cluster, writer, settings):
    """Restart each node with these settings. While it is down, the other two have to work with each other."""
    for node in cluster.nodes.values():
        assert node.stop() == 0
        writer.wait_for(10)
        log = node.log_path.read_text()
        assert "hush-" not in log
        assert "peer_refused" not in log
        configure(node, settings)
        node.start()
        for each in cluster.nodes.values():
            store(each.client(), "through", each.name)


def get(node, path, password):
    url = "http://{}:{}{}".format(*node.addresses["admin"], path)
    return httpx.get(url, headers={"authorization": f"Bearer {password}"}, timeout=TIMEOUT_S, trust_env=False)


def accepts(node, password):
    """Return whether the Redis, gRPC and HTTP ports take a password, on which they have to agree."""
    answers = {get(node, "/v1/snapshots", password).status_code == 200}
    try:
        with node.client() as client:
            answers.add(client.auth(password, "default"))
    except redis.AuthenticationError:
        answers.add(False)
    with channel_of(node.addresses["grpc"]) as channel:
        ask = kv_pb2_grpc.KVServiceStub(channel).Get
        code = ask.future(kv_pb2.GetRequest(key=b"k"), TIMEOUT_S, [("authorization", f"Bearer {password}")]).code()
        answers.add(code is grpc.StatusCode.OK)
    (answer,) = answers
    return answer


def until_alarms(cluster, title, count):
    def are_raised():
        return get(cluster["n3"], "/v1/cluster", NEW).text.count(title) >= count

    cluster.until(are_raised if count else lambda: title not in get(cluster["n3"], "/v1/cluster", NEW).text, title)


def test_password_cluster_secret_and_ca_rotate_without_losing_writes(tmp_path, monkeypatch):
    password = OLD

    def client(node):
        port = node.addresses["resp"][1]
        return redis.Redis(port=port, password=password, socket_timeout=TIMEOUT_S, retry=Retry(NoBackoff(), 0))

    monkeypatch.setattr(ClusterNode, "client", client)
    old_tls, new_tls = tls_of(tmp_path, "old"), tls_of(tmp_path, "new")
    old = {"requirepass": OLD, "cluster_secret": OLD_SECRET, **old_tls}
    new = {"requirepass": NEW, "cluster_secret": NEW_SECRET, **new_tls}
    alternates = {f"{name}_alternate": new[name] for name in ("requirepass", "cluster_secret", "peer_tls_ca")}
    cluster = cluster_with(tmp_path, old)
    cluster["n2"].environment |= ON_GRPC_AIO
    with cluster, Writer(cluster, pause_s=0.02) as writer:
        roll(cluster, writer, old | alternates)
        assert all(accepts(node, one) for node in cluster.running() for one in (OLD, NEW))
        until_alarms(cluster, "accepts old and new credentials", 3)
        cluster.until(lambda: cluster["n3"].has_said("alarm_raised", alarm="rotation", member="n3"), "the log line")
        with cluster["n1"].client() as asked:
            shown = f"{asked.config_get('*')} {asked.info('everything')} {get(cluster['n1'], '/metrics', NEW).text}"
        assert "hush-new" not in shown

        password = NEW
        roll(cluster, writer, new | {"peer_tls_ca_alternate": old_tls["peer_tls_ca"]})
        assert [accepts(cluster["n1"], one) for one in (OLD, NEW)] == [False, True]
        roll(cluster, writer, new)
        until_alarms(cluster, "old and new credentials", 0)
        written = writer.stop()
        assert [missing(node, written) for node in cluster.running()] == [[], [], []]


def test_cluster_secret_and_peer_tls_are_enabled_and_disabled_without_losing_writes(tmp_path):
    required = {"cluster_secret": NEW_SECRET, **tls_of(tmp_path, "node")}
    optional = required | {"cluster_secret_optional": "yes", "peer_tls_optional": "yes"}
    with cluster_with(tmp_path, {}) as cluster, Writer(cluster, pause_s=0.02) as writer:
        # Clients can begin to send a password before the nodes have one.
        assert accepts(cluster["n1"], NEW)
        roll(cluster, writer, optional)
        until_alarms(cluster, "accepts peers without credentials", 3)
        roll(cluster, writer, required)
        until_alarms(cluster, "peers without credentials", 0)
        roll(cluster, writer, optional)
        roll(cluster, writer, {})
        written = writer.stop()
        assert [missing(node, written) for node in cluster.running()] == [[], [], []]


@pytest.mark.nightly
@pytest.mark.parametrize("has_secret", [False, True])
def test_node_in_first_step_of_credential_rotation_works_with_old_release(tmp_path, has_secret):
    old = {"cluster_secret": OLD_SECRET} if has_secret else {}
    first_step = {"cluster_secret_alternate": NEW_SECRET} if has_secret else {"cluster_secret_optional": "yes"}
    # Of two nodes, both are needed for a write.
    cluster = ClusterProcesses(tmp_path, 2)
    for node in cluster.nodes.values():
        configure(node, old)
        released_program(LATEST).is_run_by(node)
    with cluster:
        node = cluster["n1"]
        assert node.stop() == 0
        configure(
            node, {"cluster_secret": OLD_SECRET, **first_step, **tls_of(tmp_path, "node"), "peer_tls_optional": "yes"}
        )
        TODAY.is_run_by(node)
        node.start()
        for each in cluster.nodes.values():
            store(each.client(), "through", each.name)
