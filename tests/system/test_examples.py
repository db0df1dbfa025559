"""The programs in examples/ and the page of safe patterns, on real nodes."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import redis

from redan_testing import Cluster

ROOT = Path(__file__).resolve().parents[2]
PYTHON_OF_OM = ROOT / "build/user-tools/redis-om/bin/python"


@pytest.fixture(autouse=True)
def importable(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "examples")


@pytest.fixture(scope="module")
def cluster():
    with Cluster(nodes=3) as running:
        yield running


@pytest.fixture
def client(cluster):
    with redis.from_url(cluster.leader().redis_url, decode_responses=True) as connected:
        connected.flushall()
        yield connected


def output_of(python, program, **variables):
    command = [python, ROOT / "examples" / program]
    ended = subprocess.run(
        command, env=os.environ | variables, capture_output=True, text=True, timeout=200, check=False
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def output_after_kill(cluster, python, program):
    killed = cluster.kill_leader()
    nodes = sorted(cluster.nodes, key=lambda node: node != killed)
    try:
        resp = ",".join(f"{node.host}:{node.port}" for node in nodes)
        return output_of(python, program, REDIS_NODES=resp, GRPC_NODES=",".join(node.grpc_address for node in nodes))
    finally:
        cluster.restart(killed)


def test_demo_does_every_job_once_and_prints_what_the_readme_shows():
    def shape(text):
        return re.sub(r" *\d+", "0", text)

    printed = output_of(sys.executable, "demo.py")
    acknowledged, done, lost, twice = map(int, printed.splitlines()[-2].split()[-6:-2])
    assert (done, lost, twice) == (acknowledged, 0, 0)
    assert done > 0
    assert shape(printed) in shape((ROOT / "README.md").read_text())


@pytest.mark.nightly
def test_demo_counts_a_job_that_has_vanished_as_lost(cluster, client, capsys):
    from demo import Demo

    demo = Demo([f"{node.host}:{node.port}" for node in cluster.nodes])
    demo.acknowledged, demo.deliveries[0] = 3, 2
    client.xadd("jobs", {"job": "1"})
    demo.report("")
    assert capsys.readouterr().out.split()[:4] == ["3", "1", "1", "1"]


@pytest.mark.parametrize("error", [redis.ResponseError("UNKNOWN the leader changed"), redis.ConnectionError()])
def test_queue_example_does_each_job_once_whichever_reply_is_lost(client, monkeypatch, error):
    from job_queue import JobQueue

    execute, sent = client.execute_command, []

    def lose_one_reply(*args, **options):
        sent.append(execute(*args, **options))
        if len(sent) == lost:
            raise error
        return sent[-1]

    monkeypatch.setattr(client, "execute_command", lose_one_reply)
    for lost in range(1, 7):
        sent.clear()
        queue, done = JobQueue(client, f"jobs{lost}"), []
        queue.add("one")
        queue.work_once(done.append)
        assert len(sent) > lost
        assert (done, client.xlen(queue.key)) == (["one"], 0)


@pytest.mark.nightly
def test_queue_example_takes_over_the_job_of_a_dead_worker(client):
    from job_queue import JobQueue

    JobQueue(client).add("one")
    with pytest.raises(SystemExit):
        JobQueue(client).work_once(sys.exit)
    done = []
    JobQueue(client, job_ms_max=0).work_once(done.append)
    assert done == ["one"]


@pytest.mark.nightly
def test_new_worker_of_the_queue_example_drains_a_queue_that_has_filled_maxmemory(client):
    from job_queue import JobQueue

    JobQueue(client).add("one")
    client.config_set("maxmemory", 1)
    try:
        with pytest.raises(redis.OutOfMemoryError):
            JobQueue(client, "another queue")
        queue, done = JobQueue(client, job_ms_max=0), []
        queue.work_once(int)
        JobQueue(client, job_ms_max=0).work_once(done.append)
        assert (done, client.xlen("jobs")) == (["one"], 0)
    finally:
        client.config_set("maxmemory", 0)


@pytest.mark.nightly
@pytest.mark.parametrize("job_ms_max", [0, 600_000])
def test_job_that_raises_in_the_queue_example_is_kept_and_does_not_hold_up_the_others(client, job_ms_max):
    from job_queue import JobQueue

    queue, done = JobQueue(client, job_ms_max=job_ms_max), []
    for job in ("no number", "1"):
        queue.add(job)
    for _ in range(2):
        queue.work_once(lambda job: done.append(int(job)))
    JobQueue(client, job_ms_max=0).work_once(done.append)
    assert (done, client.xlen("jobs")) == ([1, "no number"], 0)


@pytest.mark.nightly
def test_lock_example_is_fenced_after_a_failover(cluster, client):
    printed = output_after_kill(cluster, sys.executable, "fenced_lock.py")
    assert re.fullmatch(r"published edition 1 with token \d+\na write with the old token was refused\n", printed)


@pytest.mark.nightly
@pytest.mark.skipif(not PYTHON_OF_OM.exists(), reason="make user-tools installs Redis OM")
def test_documents_example_finds_its_document_after_each_failover(cluster, client):
    for _ in range(2):
        assert output_after_kill(cluster, PYTHON_OF_OM, "documents.py") == "Tern has 120 seats\n"


def test_program_in_the_readme_prints_its_job(cluster, client, capsys):
    program = (ROOT / "README.md").read_text().split("```python\n")[1].split("```")[0]
    names = {}
    exec(program.replace("6379", str(cluster.leader().port)), names)
    names["client"].close()
    assert (capsys.readouterr().out, client.keys()) == ("send the invoice\n", [])


@pytest.mark.nightly
def test_commands_of_the_safe_patterns_succeed_in_their_order(client):
    page = (ROOT / "docs/guides/patterns.md").read_text()
    commands = re.findall(r"\| `([A-Z]+ [^`]+)`", page)
    assert len(commands) > 15
    client.response_callbacks.clear()
    for command in commands:
        assert client.execute_command(*command.split()) or command.startswith("LMOVE"), command
    script = page.split("```lua\n")[1].split("```")[0]
    assert [client.eval(script, 2, "sales", order, 5) for order in "aab"] == ["5", "5", "10"]
    with pytest.raises(redis.ResponseError, match="not an integer"):
        client.eval(script, 2, "sales", "c", "5.0")
    assert client.eval(script, 2, "sales", "c", 5) == "15"
