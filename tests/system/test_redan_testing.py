"""The package with which users run nodes in their own tests."""

import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest
import redis

from redan_testing import Cluster, ClusterError
from tests.harness.certificates import REDIS_TLS
from tests.harness.process import ROOT, TIMEOUT_S
from tests.harness.tls_nodes import Certificates

FIXTURE_EXAMPLE, API_EXAMPLE = (
    block.removeprefix("python\n") for block in (ROOT / "docs/guides/testing.md").read_text().split("```")[1::2]
)


@pytest.fixture
def temporary(tmp_path, monkeypatch):
    """The directory for the temporary files of child processes."""
    (folder := tmp_path / "temporary").mkdir()
    monkeypatch.setenv("TMPDIR", str(folder))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    return folder


def processes_in(folder):
    """Return the ids of the processes that were started with this TMPDIR."""
    found = []
    for environment in Path("/proc").glob("[0-9]*/environ"):
        try:
            if f"TMPDIR={folder}\0".encode() in environment.read_bytes():
                found.append(int(environment.parent.name))
        except OSError:
            continue
    return found


def test_documented_examples_that_start_test_clusters_pass_and_leave_no_process_or_file(tmp_path, temporary):
    assert len(FIXTURE_EXAMPLE.splitlines()) <= 15
    (tmp_path / "test_queue.py").write_text(FIXTURE_EXAMPLE)
    for arguments, expected in (
        (["-m", "pytest", "-p", "no:asyncio", "-W", "error"], "1 passed"),
        (["-c", API_EXAMPLE], "redis://127.0.0.1:"),
    ):
        ran = subprocess.run([sys.executable, *arguments], cwd=tmp_path, capture_output=True, text=True, timeout=120)
        assert (ran.returncode, expected in ran.stdout) == (0, True), ran.stdout + ran.stderr
    assert (processes_in(temporary), list(temporary.iterdir())) == ([], [])


@pytest.mark.nightly
@pytest.mark.parametrize("moment", ["starting", "ready"])
def test_library_for_test_clusters_leaves_no_process_or_file_when_test_run_is_killed(temporary, moment):
    program = "import redan_testing, time; cluster = redan_testing.Cluster(3); print(flush=True); time.sleep(300)"
    deadline = time.monotonic() + 2 * TIMEOUT_S
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, start_new_session=True) as run:
        try:
            if moment == "ready":
                run.stdout.readline()
            while len(processes_in(temporary)) < 5:
                assert time.monotonic() < deadline
                time.sleep(0.01)
        finally:
            os.killpg(run.pid, signal.SIGKILL)
    while processes_in(temporary):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    assert list(temporary.iterdir()) == []


def test_node_of_test_cluster_keeps_data_and_address_across_restart(temporary):
    with Cluster(1, requirepass="secret") as cluster:
        [node] = cluster.nodes
        with redis.Redis(node.host, node.port, password="secret") as client:
            client.set("city", "Riga")
            assert cluster.kill_leader() == node
            with pytest.raises(ClusterError, match="0 of 1 nodes run"):
                cluster.leader()
            cluster.restart(node)
            assert client.get("city") == b"Riga"
    with pytest.raises(ClusterError, match="closed"):
        cluster.leader()


def logged_in_user(url, **options):
    with redis.from_url(url, **options) as client:
        return client.acl_whoami()


@pytest.mark.nightly
def test_redis_urls_of_test_cluster_work_over_tls_and_with_special_characters_in_password(tmp_path):
    own = Certificates(tmp_path).good
    files = {"tls_cert": own.certificate, "tls_key": own.key, "tls_ca": own.authority}
    with Cluster(2, requirepass="p@ss:w/rd %41?#é", **files) as cluster:
        for node in cluster.nodes:
            assert logged_in_user(node.redis_url) == "default"
            flags = REDIS_TLS["ssl_exclude_verify_flags"]
            assert logged_in_user(node.redis_tls_url, ssl_exclude_verify_flags=flags) == "default"


@pytest.mark.nightly
def test_redis_url_of_test_cluster_logs_in_as_another_user_if_default_user_is_off():
    users = "user default off\nuser app on >a@b/c ~* +@all\nuser other on >secret ~* +@all"
    with Cluster(1, acl_users=users) as cluster:
        [node] = cluster.nodes
        assert logged_in_user(node.redis_url) == "app"
        assert logged_in_user(node.as_user("other", "secret").redis_url) == "other"
        with pytest.raises(ClusterError, match="set tls_cert and tls_key"):
            logged_in_user(node.redis_tls_url)


def test_starting_test_cluster_with_invalid_setting_raises_error_that_names_it(temporary):
    with pytest.raises(ClusterError, match="maxmemory"):
        Cluster(1, maxmemory="plenty")
    assert (processes_in(temporary), list(temporary.iterdir())) == ([], [])


@pytest.mark.nightly
def test_starting_test_cluster_and_running_sync_neither_fork_nor_import_modules_of_user_project(tmp_path, monkeypatch):
    for name in ("kvservice", "persistence", "replication", "redan_testing"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").write_text("raise SystemExit('imported from the project')")
    (hooks := tmp_path / "hooks").mkdir()
    (hooks / "sitecustomize.py").write_text(
        "import os; open('hooked', 'w').close(); os.register_at_fork(before=lambda: open('forked', 'w').close())"
    )
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(["", str(tmp_path), str(hooks), str(ROOT)]))
    with Cluster(1) as cluster:
        [node] = cluster.nodes
        with socket.create_connection((node.host, node.port), TIMEOUT_S) as peer, peer.makefile("rb") as replies:
            peer.sendall(b"REPLCONF rdb-only 1\r\nSYNC\r\n")
            assert replies.readline() == b"+OK\r\n"
            assert replies.read(int(replies.readline()[1:])).startswith(b"REDIS")
    assert (tmp_path / "hooked").exists()
    assert not (tmp_path / "forked").exists()


def test_nodes_are_one_standalone_server_and_have_a_port_for_cluster_clients() -> None:
    with Cluster(2) as cluster:
        leader = cluster.leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        with (
            redis.from_url(follower.redis_url) as plain,
            redis.RedisCluster(follower.host, follower.cluster_port) as client,
        ):
            assert client.set("k", "v")
            assert [node.port for node in client.get_primaries()] == [leader.cluster_port]
            assert (plain.info()["redis_mode"], plain.get("k")) == ("standalone", b"v")
