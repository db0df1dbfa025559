"""Login by certificate (tls_auth_clients_user) on every port of real nodes, compared with Redis 8.8."""

from __future__ import annotations

import json
import socket
from contextlib import closing, contextmanager
from ssl import SSLSocket

import grpc
import pytest
import redis

from kvservice.settings.config import Config
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.certificates import certificate
from tests.harness.cluster_processes import ClusterProcesses, free_ports
from tests.harness.oracle import REDIS_8_8, Connection, Oracle
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.security.doors import PORTS, Files, channel_of, context_of, fetch, redis_client, tls_options

BY_NAME = ("--tls-auth-clients-user", "CN")
PASSWORD = "of-default"
WHOAMI = kv_pb2.ExecuteRequest(args=[b"ACL", b"WHOAMI"])
SERVERS = pytest.mark.parametrize("front", ["yes", "no"], ids=["compiled", "grpc.aio"])


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """The certificate ``right`` names the user of that name."""
    return Files(tmp_path_factory.mktemp("certificates"))


def user_on(node, port, files, shown):
    """Return the user of a new connection, or None if it is asked to log in."""
    address = node.addresses[f"{port}_tls"]
    if port == "admin":
        status, text = fetch(address, "/v1/whoami", files.ours, shown)
        assert status in (200, 401), text
        return json.loads(text).get("user")
    try:
        if port == "grpc":
            with channel_of(address, files.ours, shown) as channel:
                return user_of_call(kv_pb2_grpc.KVServiceStub(channel))
        with redis_client(address, files.ours, shown) as client:
            return client.acl_whoami()
    except redis.AuthenticationError:
        return None


def user_of_call(stub, **options):
    try:
        return stub.Execute(WHOAMI, TIMEOUT_S, **options).value.bulk.decode()
    except grpc.RpcError as error:
        if error.code() is not grpc.StatusCode.UNAUTHENTICATED:
            raise
        return None


def users_on(node, files, shown):
    return {user_on(node, port, files, shown) for port in PORTS}


@contextmanager
def guarded(tmp_path, files, *options):
    """Yield a node whose default user has a password, and a client of that user."""
    with (
        NodeProcess(tmp_path, *tls_options(files.node, "yes"), "--requirepass", PASSWORD, *options) as node,
        redis_client(node.addresses["resp"], password=PASSWORD) as admin,
    ):
        yield node, admin


def connected(address, files, shown) -> SSLSocket:
    plain = socket.create_connection(address, TIMEOUT_S)
    return context_of(files.ours, shown).wrap_socket(plain, server_hostname="127.0.0.1")


@SERVERS
def test_certificate_logs_in_on_every_port_until_its_user_is_turned_off_or_deleted(tmp_path, files, front):
    with guarded(tmp_path, files, *BY_NAME, "--grpc-front", front) as (node, admin):
        assert users_on(node, files, files.right) == {None}
        assert {(entry["reason"], entry["username"]) for entry in admin.acl_log()} == {("tls-cert", "right")}
        for removal in ("ACL SETUSER right off", "ACL DELUSER right"):
            admin.execute_command("ACL SETUSER right on ~* &* +@all")
            assert users_on(node, files, files.right) == {"right"}
            assert users_on(node, files, files.node) == {None}
            with channel_of(node.addresses["grpc_tls"], files.ours, files.right) as channel:
                stub, request = kv_pb2_grpc.KVServiceStub(channel), kv_pb2.GetRequest(key=b"k")
                stub.Get(request, TIMEOUT_S)  # the compiled server now remembers that the connection may do this
                watch = stub.Watch(kv_pb2.WatchRequest(key=b"k"), TIMEOUT_S)
                next(watch)
                admin.execute_command(removal)
                with pytest.raises(grpc.RpcError) as refused:
                    stub.Get(request, TIMEOUT_S)
                with pytest.raises(grpc.RpcError) as ended:
                    list(watch)
            assert {refused.value.code(), ended.value.code()} == {grpc.StatusCode.UNAUTHENTICATED}
            assert users_on(node, files, files.right) == {None}


@SERVERS
def test_read_only_certificate_cannot_write_although_default_user_needs_no_password(tmp_path, files, front):
    options = (*tls_options(files.node, "yes"), *BY_NAME, "--grpc-front", front)
    with NodeProcess(tmp_path, *options, "--acl-users", "user right on ~* +@read +acl|whoami") as node:
        assert users_on(node, files, files.right) == {"right"}
        assert users_on(node, files, files.node) == {"default"}
        with redis_client(node.addresses["resp_tls"], files.ours, files.right) as client:
            assert client.get("k") is None
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.set("k", "v")
        with channel_of(node.addresses["grpc_tls"], files.ours, files.right) as channel:
            with pytest.raises(grpc.RpcError) as refused:
                kv_pb2_grpc.KVServiceStub(channel).Set(kv_pb2.SetRequest(key=b"k", value=b"v"), TIMEOUT_S)
            assert refused.value.code() is grpc.StatusCode.PERMISSION_DENIED
        assert fetch(node.addresses["admin_tls"], "/v1/figures", files.ours, files.right)[0] == 403


def test_certificate_logs_nobody_in_by_default(tmp_path, files):
    with guarded(tmp_path, files, "--acl-users", "user right on ~* +@all") as (node, _):
        assert users_on(node, files, files.right) == {None}


def test_password_of_grpc_call_takes_precedence_over_certificate(tmp_path, files):
    with (
        guarded(tmp_path, files, *BY_NAME, "--acl-users", "user right on +@all") as (node, _),
        channel_of(node.addresses["grpc_tls"], files.ours, files.right) as channel,
    ):
        stub = kv_pb2_grpc.KVServiceStub(channel)
        users = [user_of_call(stub, metadata=[("authorization", f"Bearer {word}")]) for word in (PASSWORD, "wrong")]
        assert [*users, user_of_call(stub)] == ["default", None, "right"]


def test_ctl_is_logged_in_by_its_certificate(tmp_path, files):
    with guarded(tmp_path, files, *BY_NAME, "--acl-users", "user right on ~* +@all") as (node, admin):
        options = ["--endpoint", "{}:{}".format(*node.addresses["grpc_tls"]), "--cacert", str(files.ours)]
        options += ["--cert", str(files.right.certificate), "--key", str(files.right.key)]
        for command in (["set", "k", "v"], ["status"]):
            code, said = node.redan("ctl", *command, *options)
            assert code == 0, said
        assert admin.get("k") == b"v"


def test_new_user_of_certificate_is_known_on_every_node_at_once_and_its_deletion_closes_connections(tmp_path, files):
    options = (*tls_options(files.node, "yes"), "--cluster-tls-addr", "127.0.0.1:0", *BY_NAME)
    with ClusterProcesses(tmp_path, 3, *options) as cluster, cluster.leader().client() as admin:
        late = cluster.followers()[0]
        for number, port in enumerate(PORTS * 3):
            name = f"service-{number}"
            shown = certificate(tmp_path, name, files.ours)
            late.pause()
            # The follower has this much to apply before it comes to the user.
            admin.mset({f"key-{index}": "v" for index in range(5000)})
            admin.execute_command(f"ACL SETUSER {name} on +acl|whoami")
            late.resume()
            assert user_on(late, port, files, shown) == name
        with connected(late.addresses["resp_tls"], files, shown) as peer:
            assert name.encode() in Connection(peer).send([[b"ACL", b"WHOAMI"]])[0]
            admin.acl_deluser(name)
            assert peer.recv(1) == b""


@pytest.mark.parametrize("settings", [{"tls_auth_clients": "no"}, {"tls_auth_clients": "optional", "tls_ca": None}])
def test_login_by_certificate_is_refused_where_no_certificate_would_be_read(settings):
    with pytest.raises(ValueError, match="tls_auth_clients_user needs the certificates of clients"):
        Config(**{"tls_cert": "a", "tls_key": "b", "tls_ca": "c", "tls_auth_clients_user": "cn", **settings})


def test_node_refuses_to_start_if_its_grpc_server_would_not_ask_for_optional_certificates(tmp_path, files):
    node = NodeProcess(tmp_path, *tls_options(files.node, "optional"), *BY_NAME, "--grpc-front", "no")
    node.launch()
    try:
        assert node.wait() != 0
    finally:
        node.kill()
    assert "set tls_auth_clients to yes" in str(node.wait_for_events("listen_failed"))


def logins_at(address, admin, files):
    """Return what connections with a certificate are answered while its user comes and goes."""
    replies = []
    for change in (
        "ACL SETUSER other on", "ACL SETUSER RIGHT on +@all", "ACL SETUSER right off >pw ~* +@read +acl|whoami",
        "ACL SETUSER right on", "ACL SETUSER default >pw", "ACL SETUSER right off", "ACL SETUSER right on nopass",
        "ACL SETUSER default off", "ACL DELUSER right",
    ):  # fmt: skip
        admin.send([change.encode().split()])
        for shown in (files.right, None):
            with closing(connected(address, files, shown)) as peer:
                commands = ("ACL WHOAMI", "GET k", "SET k v", "AUTH right wrong", "ACL WHOAMI", "RESET", "ACL WHOAMI")
                replies.append((change, [Connection(peer).send([command.encode().split()]) for command in commands]))
    [info] = admin.send([[b"INFO", b"stats"]])
    return replies, [line for line in info.split() if line.startswith(b"acl_access_denied_tls_cert")]


@pytest.mark.tools
@pytest.mark.nightly
def test_same_redis_conf_logs_certificates_in_as_redis_does(tmp_path, files):
    [port] = free_ports(1)
    lines = {
        "bind": "127.0.0.1", "tls-port": port, "tls-cert-file": files.node.certificate, "tls-key-file": files.node.key,
        "tls-ca-cert-file": files.ours, "tls-auth-clients": "optional", "tls-auth-clients-user": "CN",
    }  # fmt: skip
    options = [word for name, value in lines.items() for word in (f"--{name}", str(value))]
    with Oracle(*options, server=REDIS_8_8) as oracle:
        expected = logins_at(("127.0.0.1", port), oracle, files)
    (conf := tmp_path / "redis.conf").write_text("".join(f"{name} {value}\n" for name, value in lines.items()))
    with NodeProcess(tmp_path, str(conf)) as node, node.connect() as admin:
        assert logins_at(("127.0.0.1", port), Connection(admin), files) == expected
