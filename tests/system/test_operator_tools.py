"""Tools that operators point at Redis, on a follower before and after the death of its leader."""

from __future__ import annotations

import os
import subprocess
from contextlib import contextmanager
from shutil import which

import httpx
import pytest

from tests.harness.cluster_processes import ClusterProcesses, free_ports
from tests.harness.process import ROOT, TIMEOUT_S

EXPORTER = which("prometheus-redis-exporter")
COMMANDER = ROOT / "build/user-tools/node_modules/redis-commander/bin/redis-commander.js"


@contextmanager
def serving(cluster, port, *command):
    """Run a tool, and yield a client of its HTTP port."""

    def answers():
        assert tool.poll() is None
        try:
            return web.get("/").is_success
        except httpx.TransportError:
            return False

    with (
        subprocess.Popen(command, env={**os.environ, "HOME": str(cluster.folder)}) as tool,
        httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=TIMEOUT_S, trust_env=False) as web,
    ):
        try:
            cluster.until(answers, "the tool to listen")
            yield web
        finally:
            tool.kill()


def before_and_after_a_failover(cluster, leader):
    yield 1
    leader.kill()
    cluster.leader()
    yield 2


@pytest.mark.nightly
@pytest.mark.skipif(EXPORTER is None, reason="prometheus-redis-exporter is not installed")
def test_prometheus_redis_exporter_scrapes_follower_before_and_after_failover(tmp_path):
    with ClusterProcesses(tmp_path, 3) as cluster:
        leader, node, [port] = cluster.leader(), cluster.followers()[0], free_ports(1)
        options = ["-redis.addr", "{}:{}".format(*node.addresses["resp"]), "-web.listen-address", f"127.0.0.1:{port}"]
        with serving(cluster, port, EXPORTER, *options, "-check-single-keys", "queue") as web, node.client() as client:
            for count in before_and_after_a_failover(cluster, leader):
                client.rpush("queue", "job")
                wanted = {"redis_up 1", f'redis_key_size{{db="db0",key="queue"}} {count}'}
                assert wanted <= set(web.get("/metrics").text.splitlines())


@pytest.mark.nightly
@pytest.mark.skipif(not COMMANDER.exists(), reason="make user-tools installs redis-commander")
def test_redis_commander_lists_shows_and_changes_keys(tmp_path):
    with ClusterProcesses(tmp_path, 3) as cluster:
        leader, node, [port] = cluster.leader(), cluster.followers()[0], free_ports(1)
        options = ["--redis-host", "127.0.0.1", "--redis-port", str(node.addresses["resp"][1]), "--nosave", "--noload"]
        with serving(cluster, port, "node", COMMANDER, *options, "--address", "127.0.0.1", "--port", str(port)) as web:
            # "R:" begins the name of a standalone server.
            cluster.until(lambda: '"R:' in web.get("/connections").text, "a connection")
            [connection] = web.get("/connections").json()["connections"]
            name = connection["conId"]
            for count in before_and_after_a_failover(cluster, leader):
                cluster.until(
                    lambda: "PONG" in web.post(f"/apiv2/exec/{name}", data={"cmd": "PING"}).text, "a connection"
                )
                web.post(f"/apiv2/exec/{name}", data={"cmd": f"HSET profile visits {count}"}).raise_for_status()
                assert "profile" in web.get(f"/apiv2/keystree/{name}").text
                assert web.get(f"/apiv2/key/{name}/profile").json()["data"] == {"visits": str(count)}
