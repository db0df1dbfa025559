"""During an import no key expires and other clients cannot write. Its last message and exit code are accurate."""

from __future__ import annotations

import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import httpx
import pytest
import redis

from kvservice.migration import record
from kvservice.migration.command_reader import Write
from kvservice.migration.loader import Loader
from kvservice.migration.record import Progress
from kvservice.migration.target import Target
from kvservice.node.commands.registry import TABLE
from redan_client import RedanError
from tests.harness.backups import back_up, endpoint_of, restored
from tests.harness.cluster_processes import ClusterProcesses, free_ports
from tests.harness.process import ROOT, TIMEOUT_S, NodeProcess
from tests.kvservice.migration.servers import LIBRARY, PROGRAM, Following, Node, Server, redis_server, until

pytestmark = pytest.mark.slow

WRITE_IN_SCRIPT = "redis.call('GET', KEYS[1]) return redis.call('INCR', KEYS[1])"


def replay(target: Target, importer: str, *commands: str | list[str]) -> None:
    with closing(Loader(target, print, replaces=True, importer=importer)) as loader:
        split = [each.split() if isinstance(each, str) else each for each in commands]
        loader.add([Write(0, [word.encode() for word in words]) for words in split])
        loader.reach(Progress("source", "1"))
        loader.flush()
        assert not loader.refused


def assert_is_read_only(node: Node) -> None:
    for command in ("SET a 1", "MSET a 1 b 2", "INCR a", "DEL a", "FLUSHALL", "BLPOP jobs 1", "FUNCTION FLUSH"):
        with pytest.raises(redis.ReadOnlyError):
            node(command)
    for command in (("EVAL", WRITE_IN_SCRIPT, 1, "a"),) * 2 + (("FUNCTION LOAD REPLACE", LIBRARY),):
        with pytest.raises(redis.ReadOnlyError):
            node(*command)
    with redis.Redis(port=node.port) as client, pytest.raises(redis.ResponseError, match="READONLY"):
        client.pipeline().set("a", 1).incr("b").execute()
    with Target([node.endpoint]) as target, pytest.raises(RedanError, match="read only"):
        target.set("a", "1")
    assert node("PUBLISH news 1") == 0


def test_internal_commands_that_change_data_are_flagged_as_such() -> None:
    names = {spec.name for spec in TABLE.internal_specs if spec.changes_data and not spec.counts_as}
    assert names == {"redan.import.keys", "redan.import.piece", "redan.import.stage", "redan.import.packed"}
    assert all(TABLE.find_any(name).changes_data for name in (b"REDAN.LEASE.SET", b"REDAN.DELETERANGE"))


def test_unfinished_import_survives_snapshot_restart_and_failover_on_every_node(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, "--enable-debug-command", "yes") as cluster:
        with Target([each.grpc_endpoint for each in cluster.running()]) as target:
            record.begin(target, "one", "source:6379", Progress("source", ""), flushes=False)
            replay(target, "one", "SET old 1 PXAT 5", "HSETEX hash PXAT 5 FIELDS 1 f 1", "SET a 7")
            first = cluster.leader()
            with closing(Node(first)) as node:
                node("SAVE")
            first.kill()
            replay(target, "one", "INCR old", ["EVAL", WRITE_IN_SCRIPT, "1", "old"], ["FUNCTION", "LOAD", LIBRARY])
            first.start()
            cluster.wait_until_ready()
            cluster.until_all_applied()
            for process in cluster.running():
                with closing(Node(process)) as node:
                    assert_is_read_only(node)
                    assert (node("GET old"), node("TTL old"), node("HGET hash f"), node("GET a")) == ("3", 0, "1", "7")
                    assert node("EVAL", "return redis.call('GET', 'old')", 0) == "3"
                    assert node("FCALL price 0") == 1
            with closing(Node(cluster.leader())) as node:
                status = node.redan("ctl", "status")
                assert "--release-deadlines" in status.listed, status
            record.end(target, "one")
        for process in cluster.running():
            with closing(Node(process)) as node:
                until(lambda: node("KEYS *") == ["a"])
                assert node("INCR a") > 7


def test_cli_status_shows_running_import_without_changing_exit_code(node: Node) -> None:
    with Target([node.endpoint]) as target:
        before = node.redan("ctl", "status")
        record.begin(target, "one", "source:6379", Progress("source", ""), flushes=False)
    during = node.redan("ctl", "status")
    assert ("An import" in before.listed, "An import" in during.listed, during.code) == (False, True, before.code)


def test_http_write_is_rejected_during_import(node: Node, node_process: NodeProcess) -> None:
    with Target([node.endpoint]) as target:
        record.begin(target, "one", "source:6379", Progress("source", ""), flushes=False)
    url = "http://{}:{}/v1/command".format(*node_process.addresses["admin"])
    response = httpx.post(url, json={"command": ["SET", "a", "1"]}, timeout=TIMEOUT_S)
    assert (response.is_client_error, "READONLY" in response.text, node("DBSIZE")) == (True, True, 0)


@pytest.mark.nightly
def test_cluster_restored_from_backup_taken_during_import_rejects_the_original_importer(tmp_path: Path) -> None:
    with NodeProcess(tmp_path) as process, Target([endpoint_of(process)]) as target:
        record.begin(target, "one", "source:6379", Progress("source", ""), flushes=False)
        replay(target, "one", "SET old 1 PXAT 5")
        back_up(tmp_path / "backup", process)
    with restored(tmp_path / "backup", tmp_path / "restored") as process, closing(Node(process)) as node:
        assert node("GET old") == "1"
        with Target([node.endpoint]) as target, pytest.raises(RedanError, match="another one has taken its place"):
            replay(target, "one", "INCR old")
        assert node.redan("import", "--release-deadlines").code == 0
        assert (node("GET old"), node("INCR new")) == (None, 1)


def test_client_blocked_before_import_gets_readonly_error_and_pops_nothing(node: Node) -> None:
    with redis.Redis(port=node.port) as client:
        blocked = client.connection_pool.get_connection()
        blocked.send_command("BLPOP", "jobs", 0)
        until(lambda: "blocked_clients:1" in node("INFO clients"))
        with Target([node.endpoint]) as target:
            record.begin(target, "one", "source:6379", Progress("source", ""), flushes=False)
            replay(target, "one", "RPUSH jobs a")
        with pytest.raises(redis.ReadOnlyError):
            blocked.read_response()
    assert node("LRANGE jobs 0 -1") == ["a"]


def test_killed_import_resumes_and_second_import_stops_the_first(node: Node, source: Server, tmp_path: Path) -> None:
    source("SELECT 2")
    with Following(tmp_path, node, source.url) as killed:
        killed.until_it_says("in sync")
        source("INCR counter")
        assert source("WAIT 1 50000") == 1
    source("INCR counter")
    assert "has not ended" in node.redan("import", source.url, "--no-follow").said
    (tmp_path / "second").mkdir()
    with Following(tmp_path, node, source.url) as first:
        first.until_it_says("in sync")
        with Following(tmp_path / "second", node, source.url) as second:
            second.until_it_says("in sync")
            source("INCR counter")
            first.ends_with(1, "another one has taken its place")
            second.terminate()
            second.ends_with(0, "nothing is left")
    assert "sync_full:1\r" in source("INFO stats")
    assert node.content() == source.content()


def test_import_killed_during_initial_copy_starts_over(node: Node, source: Server, tmp_path: Path) -> None:
    source("SET kept 1")
    with Following(tmp_path, node, source.url) as following, Target([node.endpoint]) as target:
        following.until_it_says("in sync")
        source_id = record.state_of(target).running.progress.source_id
        record.begin(target, "killed", source.url, Progress(source_id, ""), flushes=True)
    with Following(tmp_path, node, source.url) as following:
        following.until_it_says("in sync")
        assert "starting over" in following.said
    # A source that has lost its data must not empty the cluster.
    source("DEBUG CHANGE-REPL-ID")
    source("FLUSHALL")
    ended = node.redan("import", source.url)
    assert (ended.code, "cannot be resumed" in ended.said, node("KEYS *")) == (1, True, ["kept"]), ended
    assert node.redan("import", source.url, "--flush", "--no-follow").code == 0
    assert node("SET mine 1") == "OK"


@contextmanager
def replica_of(source: Server, folder: Path) -> Iterator[Server]:
    with redis_server(folder / "replica", "--replicaof", "127.0.0.1", str(source.port)) as replica:
        until(lambda: "state=online" in source("INFO replication"))
        yield replica


@pytest.mark.parametrize(
    ("command", "told"), [("REPLICAOF NO ONE", "has become a primary"), ("FAILOVER", "has become a replica")]
)
def test_final_cutover_of_import_fails_after_source_failover_and_resumes_from_new_primary(
    node: Node, source: Server, tmp_path: Path, command: str, told: str
) -> None:
    source("CONFIG SET repl-ping-replica-period 3600")
    with replica_of(source, tmp_path) as replica:
        with Following(tmp_path, node, source.url) as following:
            following.until_it_says("in sync")
            source("INCR counter")
            assert source("WAIT 2 50000") == 2
            (source if command == "FAILOVER" else replica)(command)
            until(lambda: "role:master" in replica("INFO replication"))
            following.terminate()
            following.ends_with(1, told)
        replica("INCR counter")
        with Following(tmp_path, node, replica.url) as following:
            following.until_it_says("in sync")
            following.terminate()
            following.ends_with(0, "nothing is left")
    assert node("GET counter") == "2"


@pytest.mark.nightly
def test_documented_migration_steps_work_for_primary_under_sentinel(node: Node, source: Server, tmp_path: Path) -> None:
    section = (
        (ROOT / "docs/guides/migrate.md").read_text().partition("### A primary under Sentinel")[2].partition("###")[0]
    )
    start, patient, pause, remove = re.findall(r"[Rr]un `([^`]+)`", section)
    sentinel = Server(free_ports(1)[0])
    (tmp_path / "sentinel.conf").write_text(
        f"bind 127.0.0.1\nport {sentinel.port}\nlogfile sentinel.log\n"
        f"sentinel monitor mymaster 127.0.0.1 {source.port} 1\nsentinel down-after-milliseconds mymaster 20000\n"
    )
    source("SET greeting hello")
    with (
        replica_of(source, tmp_path) as replica,
        subprocess.Popen([PROGRAM, "sentinel.conf", "--sentinel"], cwd=tmp_path) as process,
        closing(sentinel),
    ):
        try:
            until(lambda: sentinel("SENTINEL REPLICAS mymaster"))
            with Following(tmp_path, node, *start.replace("6380", str(source.port)).split()[2:]) as following:
                following.until_it_says("in sync")
                following.until_it_says("Sentinel monitors the source")
                assert (sentinel(patient), source(pause)) == ("OK", "OK")
                following.send_signal(signal.SIGINT)
                following.ends_with(0, "nothing is left")
            assert sentinel(remove) == "OK"
            assert "role:slave" in replica("INFO replication")
        finally:
            process.kill()
    assert node("GETSET greeting bye") == "hello"


@pytest.mark.nightly
@pytest.mark.parametrize("is_file", [True, False])
def test_import_warns_about_evictions_and_reports_their_count(source: Server, tmp_path: Path, is_file: bool) -> None:
    source("DEBUG POPULATE 80000 key 100")
    source("SAVE")
    (tmp_path / "node").mkdir()
    options = ("--maxmemory", "7mb", "--maxmemory-policy", "allkeys-lru")
    with NodeProcess(tmp_path / "node", *options) as process, closing(Node(process)) as node:
        ended = node.redan("import", *([tmp_path / "dump.rdb"] if is_file else [source.url, "--no-follow"]))
        assert (ended.code, "keys will be evicted" in ended.said) == (4, True), ended
        evicted = int(re.findall(r"has evicted ([\d,]+)", ended.said.splitlines()[-1])[0].replace(",", ""))
        # The node measures its tables in the background, and may then evict some more.
        assert 0 < evicted <= 80000 - node("DBSIZE")


def test_import_of_files_renews_its_record_while_it_has_nothing_to_send(node: Node, monkeypatch) -> None:
    monkeypatch.setattr(record, "RENEW_SECONDS", 0.01)
    with Target([node.endpoint]) as target:
        record.begin(target, "one", "", Progress("", ""), flushes=False)
        replay(target, "one", "SET a 1")
        # A renewal is a batch without a position.
        with record.renewing(target, "one"):
            until(lambda: not record.state_of(target).running.progress.position)
        replay(target, "one", "INCR a")
        record.end(target, "one")
    assert node("GET a") == "2"
