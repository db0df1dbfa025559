"""The largest permitted value passes every protocol and survives every kind of copy, and a larger one is refused."""

import json
import subprocess
from base64 import b64encode
from functools import partial
from hashlib import sha1
from pathlib import Path
from random import Random
from urllib.request import urlopen

import httpx
import pytest
import redis

from redan_client import Client, Settings
from redan_client.errors import RedanError
from tests.harness.backups import back_up, endpoint_of, restored
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.harness.waiting import until
from tests.system.test_shard_moves import PATIENT, move

MIB = 1 << 20
CHART = (
    *("--process-memory-max", "1gb", "--maxmemory", "512mb", "--script-memory-max", "64mb"),
    *("--query-buffer-bytes-max", "64mb", "--output-buffer-bytes-max", "64mb"),
)
LARGEST = ("--value-bytes-max", "512mb", "--script-memory-max", "2gb")
SIZES = [
    pytest.param(64, (), id="default"),
    pytest.param(24, CHART, id="chart"),
    pytest.param(512, LARGEST, id="largest", marks=[pytest.mark.alone, pytest.mark.timeout(900)]),
]
WRITE_IN_PIECES = "redis.call('DEL', 'list') for i = 1, ARGV[1] do redis.call('RPUSH', 'list', ('x'):rep(2^20)) end"


def noise(mebibytes):
    """Return bytes that do not compress."""
    return Random(0).randbytes(MIB) * mebibytes


def digest(value):
    """Return something that is short enough for the message of a failed assertion."""
    return len(value), sha1(value).hexdigest()


def until_synced(client):
    """Wait until every node has the log on its disk. While a slow disk is far behind, writes get TRYAGAIN."""
    until(lambda: client.delete("missing") == 0, "a write", ignoring=(redis.exceptions.TryAgainError,))
    assert client.execute_command("WAITAOF", 1, 2, 0) == [1, 2]


def save(node):
    """Take a snapshot, after the automatic one that a large write may have started."""
    until(node.client().save, "a snapshot", ignoring=(redis.ResponseError,))


def alarms_of(node):
    with urlopen(f"http://{endpoint_of(node, 'admin')}/v1/cluster", timeout=TIMEOUT_S) as answer:
        return [alarm["kind"] for alarm in json.load(answer)["alarms"]]


@pytest.mark.parametrize(("mebibytes", "options"), SIZES)
def test_cluster_accepts_value_of_maximum_size_and_rejects_larger_one(tmp_path, mebibytes, options):
    value = noise(mebibytes)
    with ClusterProcesses(tmp_path, 3, *options, *PATIENT) as cluster:
        follower, other = cluster.followers()
        client = follower.client()
        assert client.set("key", value)
        assert digest(other.client().get("key")) == digest(value)
        until_synced(client)
        assert client.eval("redis.call('SET', KEYS[1], ARGV[1]) return 1", 1, "key", value) == 1
        until_synced(client)
        with Client([follower.grpc_endpoint], settings=Settings(timeout=TIMEOUT_S, attempt_timeout=TIMEOUT_S)) as typed:
            typed.set("key", value)
            assert digest(typed.get("key")) == digest(value)
            with pytest.raises(RedanError, match="value-bytes-max"):
                typed.set("refused", value + b"x")
        with pytest.raises(redis.ResponseError, match="value-bytes-max"):
            follower.client().set("refused", value + b"x")
        until_synced(client)
        assert client.delete("key") == 1

        client.eval(WRITE_IN_PIECES, 0, mebibytes)
        until_synced(client)
        with pytest.raises(redis.ResponseError, match=r"script-write-bytes-max.*none of it was applied"):
            client.eval(WRITE_IN_PIECES, 0, 2 * mebibytes)
        assert (client.llen("list"), client.dbsize()) == (mebibytes, 1)
        until(lambda: any(node.has_said("script_writes_too_much") for node in cluster.running()), "the warning")
        until(lambda: "script_too_large" in alarms_of(other), "the alarm")


def test_long_pop_through_a_follower_delivers_its_elements_or_takes_none(tmp_path):
    element = b"x" * MIB
    with ClusterProcesses(tmp_path, 3, *CHART, *PATIENT) as cluster:
        follower = cluster.followers()[0]
        client, url = follower.client(), f"http://{endpoint_of(follower, 'admin')}/v1/command"

        def over_grpc(count):
            settings = Settings(timeout=TIMEOUT_S, attempt_timeout=TIMEOUT_S)
            with Client([follower.grpc_endpoint], settings=settings) as typed:
                return typed.execute("LPOP", "jobs", count)

        def over_http(count):
            answer = httpx.post(url, json={"command": ["LPOP", "jobs", str(count)]}, timeout=TIMEOUT_S)
            if answer.is_error:
                raise redis.ResponseError(answer.text)
            return answer.json()["reply"]

        for pop in (partial(client.lpop, "jobs"), over_grpc, over_http):
            while client.rpush("jobs", element) < 70:
                pass
            with pytest.raises((redis.ResponseError, RedanError), match="removes and returns at most"):
                pop(70)
            assert (len(pop(59)), client.llen("jobs")) == (59, 11)


def test_http_api_accepts_base64_value_of_maximum_size(tmp_path):
    value = noise(64)
    with NodeProcess(tmp_path) as node:
        body = {"command": ["SET", "key", {"base64": b64encode(value).decode()}]}
        httpx.post(f"http://{endpoint_of(node, 'admin')}/v1/command", json=body, timeout=TIMEOUT_S).raise_for_status()
        assert digest(node.client().get("key")) == digest(value)


@pytest.mark.parametrize(("mebibytes", "options"), SIZES)
def test_the_largest_value_survives_snapshot_backup_export_import_and_slot_move(tmp_path, mebibytes, options):
    value, file = noise(mebibytes), str(tmp_path / "dump.rdb")

    def check(node):
        assert digest(node.client().get("a")) == digest(node.client().hget("{a}hash", "field")) == digest(value)

    with NodeProcess(tmp_path, *options) as node:
        node.client().set("a", value)
        save(node)
        back_up(tmp_path / "backup", node)
        # This one is in the backup's log, and not in its snapshot.
        node.client().hset("{a}hash", "field", value)
        back_up(tmp_path / "backup", node)
        save(node)
        node.kill()
        check(node.start())
    restored(tmp_path / "backup", tmp_path / "restored")
    with NodeProcess(tmp_path / "restored", *options) as node:
        code, said = node.redan("export", "--rdb", file, "--endpoint", endpoint_of(node))
        assert code == 0, said
    with ShardProcesses(tmp_path / "shards", options=(*options, *PATIENT)) as cluster:
        source = cluster[0]["n1"]
        code, said = source.redan("import", file, "--endpoint", source.grpc_endpoint)
        assert code == 0, said
        cluster.prepare()
        cluster.start(1)
        move(cluster, "a", source, "--allow-pause")
        assert cluster[1]["n1"].client().info("keyspace")["db0"]["keys"] == 2
        check(source)


@pytest.mark.alone
@pytest.mark.tools
@pytest.mark.timeout(900)
@pytest.mark.skipif(not Path("/usr/share/php/Illuminate/Queue").exists(), reason="needs `make debian-clients`")
@pytest.mark.parametrize("options", [(), CHART], ids=["default", "chart"])
def test_laravel_drains_a_backlog_of_18000_due_jobs(tmp_path, options):
    program = Path(__file__).parent / "packages" / "laravel_queue.php"
    with ClusterProcesses(tmp_path, 3, *options, *PATIENT) as cluster:
        follower = cluster.followers()[0]
        host, port = follower.addresses["resp"]
        assert subprocess.check_output(["php", program, host, str(port), "18000"], text=True) == "18000\n"
        assert follower.client().keys() == []
