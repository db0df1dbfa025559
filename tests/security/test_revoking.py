"""A password or user that was removed logs in nowhere: on no node or port, and after no restart, join or restore."""

from __future__ import annotations

import base64
import shutil
from contextlib import ExitStack

import grpc
import httpx
import pytest
import redis

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import SECRET, ClusterProcesses
from tests.harness.oracle import Connection
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.harness.waiting import until
from tests.security.doors import channel_of, redis_client

OPEN = ""
"""The login of a client that sends no password."""
PASSWORDS = (OPEN, "old", "new", "newer")
CONTRACTOR = "user contractor on >word ~* &* +@all\n"
STAFF = "user staff on >word ~* &* +@all\n"


def accepts(node, login):
    """Return whether the Redis, gRPC and HTTP ports take `PASSWORD` or `NAME:PASSWORD`, on which they have to agree."""
    name, _, password = login.rpartition(":")
    name = name or "default"
    headers = {"authorization": "Basic " + base64.b64encode(f"{name}:{password}".encode()).decode()} if login else {}
    url = "http://{}:{}/v1/snapshots".format(*node.addresses["admin"])
    answers = {httpx.get(url, headers=headers, timeout=TIMEOUT_S, trust_env=False).status_code == 200}
    answers.add(accepts_on_redis_port(node, login))
    with channel_of(node.addresses["grpc"]) as channel:
        call = kv_pb2_grpc.KVServiceStub(channel).Get.future(kv_pb2.GetRequest(key=b"k"), TIMEOUT_S, [*headers.items()])
        answers.add(call.code() is not grpc.StatusCode.UNAUTHENTICATED)
    (answer,) = answers
    return answer


def accepted(node, logins=PASSWORDS):
    """Return the logins that the Redis port accepts. An open node would accept any password, so none is tried."""
    if OPEN in logins and accepts_on_redis_port(node, OPEN):
        return {OPEN}
    return {login for login in logins if accepts_on_redis_port(node, login)}


def accepts_on_redis_port(node, login):
    with node.connect() as peer:
        [reply] = Connection(peer).send([[b"AUTH", *login.encode().split(b":")] if login else [b"PING"]])
    return reply.startswith(b"+")


def run(node, password, *command):
    with redis_client(node.addresses["resp"], password=password) as client:
        return client.execute_command(*command)


def configure(node, **settings):
    node.environment = {f"REDAN_{name.upper()}": value for name, value in settings.items()}
    return node


def restart(node, **settings):
    node.kill()
    configure(node, **settings).start()


def cluster_with(folder, count, **settings):
    cluster = ClusterProcesses(folder, count, *SECRET)
    for node in cluster.nodes.values():
        configure(node, **settings)
    return cluster


@pytest.mark.parametrize(
    "change",
    ["CONFIG SET requirepass new", "ACL SETUSER default resetpass >new", "ACL SETUSER default >new <old"],
)
def test_replaced_password_stays_replaced_through_acl_load_and_restart_until_the_setting_changes(tmp_path, change):
    (aclfile := tmp_path / "users.acl").write_text(STAFF)
    with configure(NodeProcess(tmp_path), requirepass="old", aclfile=aclfile) as node:
        run(node, "old", *change.split())
        assert accepted(node, (OPEN, "old", "new")) == {"new"}
        run(node, "new", "ACL", "LOAD")
        assert accepted(node, (OPEN, "old", "new")) == {"new"}
        run(node, "new", "SAVE")
        restart(node, requirepass="old", requirepass_alternate="newer", aclfile=aclfile)
        assert accepted(node) == {"new", "newer"}
        restart(node, requirepass="newer", aclfile=aclfile)
        assert accepted(node) == {"newer"}
        node.wait_for_events("settings_applied")
        assert accepted(node) == {"newer"}
        restart(node, aclfile=aclfile)
        until(lambda: accepted(node) == {OPEN})


def test_replaced_password_works_on_no_node_or_port_and_returns_with_no_join_or_lost_disk(tmp_path):
    with cluster_with(tmp_path, 3, requirepass="old") as cluster:
        cluster["n3"].kill()
        until(lambda: run(cluster["n1"], "old", "SET", "k", "v"), ignoring=(redis.RedisError,))
        run(cluster["n1"], "old", "CONFIG", "SET", "requirepass", "new")
        assert [accepts(node, one) for node in cluster.running() for one in ("old", "new")] == [False, True] * 2
        for node in cluster.running():
            run(node, "new", "SAVE")  # so that the new nodes get the password in a snapshot
        cluster["n3"].start()
        cluster["n2"].kill()
        cluster.lose_disk(cluster["n2"])
        cluster["n2"].start()
        configure(cluster.joining("n4"), requirepass="old").start()
        cluster.joining("n5").start()
        for node in cluster.running():
            assert accepted(node, (OPEN, "old", "new")) == {"new"}, node.name


def test_cached_grpc_login_ends_with_its_password_on_every_node(tmp_path):
    with cluster_with(tmp_path, 3, requirepass="old") as cluster, ExitStack() as channels:
        stubs = [
            kv_pb2_grpc.KVServiceStub(channels.enter_context(channel_of(node.addresses["grpc"])))
            for node in cluster.running()
        ]

        def codes():
            request, login = kv_pb2.GetRequest(key=b"k"), [("authorization", "Bearer old")]
            return {stub.Get.future(request, TIMEOUT_S, login).code() for stub in stubs}

        assert [codes() for _ in range(3)] == [{grpc.StatusCode.OK}] * 3
        run(cluster["n2"], "old", "ACL", "SETUSER", "default", "resetpass", ">new")
        assert codes() == {grpc.StatusCode.UNAUTHENTICATED}


def test_login_with_replaced_password_on_a_joining_node_ends_when_the_node_catches_up(tmp_path):
    with cluster_with(tmp_path, 1, requirepass="old") as cluster:
        run(cluster["n1"], "old", "CONFIG", "SET", "requirepass", "new")
        cluster["n1"].pause()
        second = configure(cluster.joining("n2"), requirepass="old")
        second.launch()
        until(lambda: second.read_addresses() or "resp" in second.addresses)
        with second.connect() as peer:
            replies = Connection(peer).send([[b"PING"], [b"AUTH", b"old"]])
            assert [reply.split()[0] for reply in replies] == [b"-NOAUTH", b"+OK"]
            cluster["n1"].resume()
            assert peer.recv(1) == b""


def test_node_with_requirepass_is_not_opened_when_another_starts_without_it(tmp_path):
    with cluster_with(tmp_path, 1, requirepass="old") as cluster:
        first, second = cluster["n1"], configure(cluster.joining("n2"), requirepass="old").start()
        restart(first)
        first.wait_for_events("settings_applied")
        assert [accepted(node) for node in (first, second)] == [{OPEN}, {"old"}]
        run(first, None, "CONFIG", "SET", "requirepass", "new")
        assert [accepted(node) for node in (first, second)] == [{"new"}, {"new"}]
        run(first, "new", "CONFIG", "SET", "requirepass", "")
        assert [accepted(node) for node in (first, second)] == [{OPEN}, {OPEN}]


def test_config_get_shows_no_replaced_password_and_writing_its_answer_back_changes_nothing(tmp_path):
    with cluster_with(tmp_path, 2, requirepass="old") as cluster:
        run(cluster["n1"], "old", "CONFIG", "SET", "requirepass", "new")
        run(cluster["n1"], "new", "ACL", "SETUSER", "default", ">newer")
        for node, expected in zip(cluster.running(), ("new", "(redacted)"), strict=True):
            with redis_client(node.addresses["resp"], password="new") as client:
                assert client.config_get("requirepass") == {"requirepass": expected}
                client.config_set("requirepass", expected)
            assert accepted(node) == {"new", "newer"}


def test_restored_node_takes_the_password_that_it_is_given_or_else_keeps_that_of_the_backup(tmp_path):
    with configure(NodeProcess(tmp_path), requirepass="old") as node:
        run(node, "old", "CONFIG", "SET", "requirepass", "new")
        node.stop()
    for name, settings, expected in (("same", {"requirepass": "old"}, "old"), ("none", {}, "new")):
        (tmp_path / name).mkdir()
        restored = configure(NodeProcess(tmp_path / name), **settings)
        assert NodeProcess.redan("restore", str(node.data_dir), "--data-dir", str(restored.data_dir))[0] == 0
        with restored:
            run(restored, expected, "ACL", "SETUSER", "default", "on")  # answered once the setting is in the log
            restart(restored, **settings)
            assert accepted(restored, (OPEN, "old", "new")) == {expected}


def test_reset_admin_gives_the_default_user_one_password(tmp_path):
    (tmp_path / "password").write_text("new")
    with configure(NodeProcess(tmp_path), requirepass="old") as node:
        reset = ("reset-admin", str(node.data_dir), "--user", "default", "--password-file", str(tmp_path / "password"))
        assert NodeProcess.redan(*reset)[0] == 0
        assert accepted(node, (OPEN, "old", "new")) == {"new"}


def test_replaced_password_works_on_no_shard(tmp_path):
    with ShardProcesses(tmp_path, 2) as cluster:
        home, other = cluster.nodes()
        restart(other, requirepass="old")
        other.wait_for_events("settings_applied")
        assert [accepted(node) for node in (home, other)] == [{"old"}] * 2
        run(other, "old", "CONFIG", "SET", "requirepass", "new")
        assert [accepted(node, (OPEN, "old", "new")) for node in (home, other)] == [{"new"}] * 2
        restart(other, requirepass="old")
        assert accepted(other, (OPEN, "old", "new")) == {"new"}


@pytest.mark.parametrize("how", ["emptied while running", "emptied", "no longer named", "acl_users"])
def test_last_user_of_a_file_is_removed_with_its_line(tmp_path, how):
    (aclfile := tmp_path / "users.acl").write_text(CONTRACTOR)
    users = {"acl_users": CONTRACTOR} if how == "acl_users" else {"aclfile": aclfile}
    with configure(NodeProcess(tmp_path), requirepass="old", **users) as node:
        node.wait_for_events("users_loaded")
        assert accepts(node, "contractor:word")
        if how == "emptied while running":
            aclfile.write_text("")
            node.wait_for_events("users_loaded", 2)
        else:
            node.stop()
            aclfile.write_text("")
            restart(node, requirepass="old", **(users if how == "emptied" else {}))
            node.wait_for_events("users_loaded")
        assert not accepts(node, "contractor:word")
        assert accepted(node, (OPEN, "old")) == {"old"}


def test_emptied_file_removes_its_users_but_does_not_open_the_node(tmp_path):
    (aclfile := tmp_path / "users.acl").write_text(CONTRACTOR + "user default on >old ~* &* +@all\n")
    with configure(NodeProcess(tmp_path), aclfile=aclfile) as node:
        node.wait_for_events("users_loaded")
        aclfile.write_text("")
        node.wait_for_events("users_loaded", 2)
        assert accepted(node, (OPEN, "old", "contractor:word")) == {"old"}


def test_old_file_brings_no_user_back_at_a_join_a_restart_or_without_the_nodes_copy(tmp_path):
    (current := tmp_path / "current.acl").write_text(STAFF + CONTRACTOR)
    old = shutil.copy(current, tmp_path / "old.acl")
    logins = ("staff:word", "contractor:word")
    with cluster_with(tmp_path, 1, requirepass="old", aclfile=current) as cluster:
        current.write_text(STAFF)
        run(cluster["n1"], "old", "ACL", "LOAD")
        second = configure(cluster.joining("n2"), requirepass="old", aclfile=old)
        for _ in range(2):
            second.start()
            assert accepted(second, logins) == {"staff:word"}
            run(second, "old", "ACL", "SETUSER", "other")  # answered once a file's users are in the log
            assert accepted(cluster["n1"], logins) == {"staff:word"}
            second.kill()
            (second.data_dir / "USERS").unlink(missing_ok=True)
        old.write_text(CONTRACTOR)
        second.start()
        # Not by logging in as the user who goes, whose connection may be closed before the reply.
        until(lambda: accepted(cluster["n1"], ["contractor:word"]))
        assert accepted(cluster["n1"], logins) == {"contractor:word"}


def test_new_shard_takes_the_clusters_password_and_users_instead_of_its_own(tmp_path):
    (old := tmp_path / "old.acl").write_text(STAFF + CONTRACTOR)
    with ShardProcesses(tmp_path, 1, options=SECRET) as cluster:
        [home] = cluster.nodes()
        cluster.prepare()
        run(home, None, "ACL", "SETUSER", "staff", "on", ">word", "+@all")
        run(home, None, "CONFIG", "SET", "requirepass", "new")
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("REDAN_ACLFILE", str(old))
            patch.setenv("REDAN_REQUIREPASS", "old")
            cluster.start(1)
        run(cluster.nodes()[1], "new", "ACL", "SETUSER", "other")  # answered once a file's users are in the log
        for node in cluster.nodes():
            assert accepted(node, (OPEN, "old", "new", "staff:word", "contractor:word")) == {"new", "staff:word"}
