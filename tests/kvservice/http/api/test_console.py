"""The console in headless Chromium, against real nodes. The scenarios are in browser/, screenshots in build/console."""

import json
import os
import shutil
import subprocess

import pytest

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import ROOT, NodeProcess
from tests.kvservice.http.api.calling import url_of
from tests.kvservice.http.api.locking import locker_of

MODULES = ROOT / "build/console-tools/node_modules"
CHROMIUM = shutil.which("chromium")
SCENARIO_SECONDS_MAX = 600

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(SCENARIO_SECONDS_MAX + 120),
    pytest.mark.skipif(not (CHROMIUM and MODULES.is_dir()), reason="needs `make console-tools`"),
]


def run(*command, **environment):
    ended = subprocess.run(
        command, cwd=ROOT, env=os.environ | environment, capture_output=True, text=True, timeout=SCENARIO_SECONDS_MAX
    )
    print(ended.stdout, ended.stderr)
    assert ended.returncode == 0


def play(scenario, nodes, **environment):
    described = {name: {"url": url_of(node), "pid": node.pid} for name, node in nodes.items()}
    script = f"tests/kvservice/http/api/browser/{scenario}.mjs"
    environment |= {"NODES": json.dumps(described), "CHROMIUM": CHROMIUM, "NODE_PATH": str(MODULES)}
    run("node", "--test-reporter=spec", script, **environment)


def fill(client):
    with client.pipeline() as pipeline:
        for n in range(60):
            pipeline.set(f"session:{n}", json.dumps({"user": 2**60 + n, "cart": [n, 7]}), ex=3600 * (n + 1))
            pipeline.hset(f"order:{n}", mapping={"state": "paid", "total": n * 7, "signature": b"\xfe\x00\x9c"})
            pipeline.xadd("log:orders", {"order": n, "state": "paid"})
        pipeline.set("image:" + "0123456789" * 8, bytes(range(256)) * 4)
        pipeline.execute()


def fill_queues(client):
    """Store jobs in the formats of Sidekiq and BullMQ."""
    now_s = 1_790_000_000
    job = {"retry": True, "queue": "default", "class": "OrderMailerJob", "created_at": now_s}
    jobs = [json.dumps({"jid": f"{n * 7919**5:024x}", "args": [n, f"user{n}@example.com"], **job}) for n in range(1500)]
    client.lpush("queue:default", *jobs)
    client.zadd("retry", {job: now_s + 15.5 * n for n, job in enumerate(jobs[:300])})
    client.lpush("bull:mail:wait", *range(1, 1501))
    client.hset("bull:mail:1", mapping={"name": "welcome", "data": jobs[1], "timestamp": now_s * 1000, "delay": 0})


def take_locks(locker):
    locker.lock(b"invoices:<img src=x>\xff", locker.lease(b"worker:2", b"worker:2:status", ttl_s=7200))
    locker.lock(b"nightly-report", locker.lease(b"worker:1"), waiting=2)


@pytest.mark.nightly
def test_console_pages_are_accessible_and_update_as_cluster_nodes_fail(tmp_path):
    with ClusterProcesses(tmp_path, 3, "--cluster-name", "orders-eu", "--maxmemory", "64mb") as cluster:
        leader = cluster.leader()
        with leader.client() as client, locker_of(leader) as locker:
            client.client_setname("checkout")
            cluster.until(lambda: client.hset("order:0", "state", "new") >= 0, "the first write")
            fill(client)
            fill_queues(client)
            take_locks(locker)
            client.config_set("slowlog-log-slower-than", 0)
            client.keys("session:*")
            client.config_set("slowlog-log-slower-than", 10**7)
            code, said = NodeProcess.redan("backup", str(tmp_path / "saved"), "--endpoint", leader.grpc_endpoint)
            assert code == 0, said
            play("pages", cluster.nodes)


def test_console_edits_every_key_type_without_overwriting_concurrent_changes(node):
    play("editing", {"n1": node})


@pytest.mark.nightly
def test_web_console_can_browse_keys_and_run_commands(tmp_path):
    with NodeProcess(tmp_path) as node:
        play("operating", {"n1": node})


@pytest.mark.nightly
def test_console_shows_documents_as_trees_and_queries_indexes(tmp_path):
    with NodeProcess(tmp_path) as node:
        play("documents", {"n1": node})


def test_console_javascript_is_formatted_with_prettier():
    run(
        MODULES / ".bin/prettier",
        "--check",
        "--print-width=120",
        "kvservice/http/api/static/*.js",
        "tests/kvservice/http/api/browser",
    )
