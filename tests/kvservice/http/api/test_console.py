"""The console in headless Chromium, against real nodes. The scenarios are in browser/, screenshots in build/console."""

import json
import os
import shutil
import subprocess

import pytest

from tests.harness.certificates import authority, certificate
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import ROOT, NodeProcess
from tests.harness.shard_processes import ShardProcesses, slots_at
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


def test_console_reports_success_only_for_what_has_happened(tmp_path):
    with NodeProcess(tmp_path) as node:
        play("outcomes", {"n1": node})


def back_up_and_prune(node, target):
    """Take some backups, of which the last removes the others. Return how many snapshots the target lists."""
    for options in ((), (), ("--keep", "1")):
        code, said = NodeProcess.redan(
            "backup", str(target), "--endpoint", "{}:{}".format(*node.addresses["grpc"]), *options
        )
        assert code == 0, said
    assert "removed the snapshot" in said
    return len(json.loads(NodeProcess.redan("backups", "list", str(target), "-o", "json")[1])["snapshots"])


@pytest.mark.nightly
def test_console_reaches_the_end_of_every_list_and_keeps_the_place(tmp_path):
    with NodeProcess(tmp_path) as node, locker_of(node) as locker:
        backups = back_up_and_prune(node, tmp_path / "saved")
        holder = [locker.lease() for _ in range(121)][-1]
        locker.lock(b"nightly-report", holder)
        waiters = [locker.wait(b"nightly-report") for _ in range(2)]
        play("lists", {"n1": node}, MADE=json.dumps({"holder": holder, "waiters": waiters, "backups": backups}))


@pytest.mark.nightly
def test_console_shows_the_keys_of_all_shards_and_names_the_shard_of_everything_else(tmp_path):
    with ShardProcesses(tmp_path, shards=2, options=("--leader-wait-ms", "20000")) as cluster:
        node = cluster[0]["n1"]
        assert back_up_and_prune(node, tmp_path / "saved") == 1
        tags = {("own", "other")[cluster.owner_of(tag)]: tag for tag in ("{a}", "{b}")}
        ranges = [f"{first}-{last}" if first < last else str(first) for first, last, *_ in slots_at(node)]
        play("sharded", {"n1": node, "other": cluster[1]["n1"]}, MADE=json.dumps({**tags, "ranges": ranges}))


@pytest.mark.nightly
def test_console_edit_is_applied_once_across_a_failover(tmp_path):
    with ClusterProcesses(tmp_path, 3, "--leader-wait-ms", "15000") as cluster:
        play("failover", {"n1": cluster.followers()[0], "leader": cluster.leader()})


@pytest.mark.nightly
def test_console_works_over_tls_and_behind_a_proxy(tmp_path):
    tls = certificate(tmp_path, "node", authority(tmp_path, "ca"))
    options = ("--tls-cert", str(tls.certificate), "--tls-key", str(tls.key), "--tls-auth-clients", "no")
    with NodeProcess(tmp_path, "--admin-tls-addr", "127.0.0.1:0", *options) as node:
        with node.client() as client:
            client.config_set("requirepass", "secret")
        [address] = [line["address"] for line in node.events() if line.get("plane") == "admin_tls"]
        play("remote", {"n1": node}, TLS_URL=f"https://{address}")


def test_console_javascript_is_formatted_with_prettier():
    run(
        MODULES / ".bin/prettier",
        "--check",
        "--print-width=120",
        "kvservice/http/api/static/*.js",
        "tests/kvservice/http/api/browser",
    )
