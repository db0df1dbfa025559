"""A live import follows a running Redis until the switchover, and applies every write exactly once."""

from __future__ import annotations

import re
import shlex
import signal
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from itertools import count
from pathlib import Path
from threading import Event
from typing import Any

import pytest
import redis

from kvservice.migration.target import Target
from redan_client import RedanError
from tests.harness.certificates import authority, certificate
from tests.harness.cluster_processes import ClusterProcesses, free_ports
from tests.harness.process import ROOT, TIMEOUT_S
from tests.harness.scripts import ALWAYS, SCRIPTS, steps_of
from tests.kvservice.migration.servers import LIBRARY, Following, Node, Server, logged, redis_server, until

WRITES = """MULTI; INCR rounds; RPUSH order {n}; SELECT 3; INCR rounds; SELECT 0; EXEC; HINCRBYFLOAT hash {k} 0.5;
    SADD set {n} a{n}; SPOP set; ZINCRBY zset 1 {k}; APPEND text{k} x; EXPIRE text{k} 9000; SETEX session{k} 9000 {n};
    XADD stream MAXLEN ~ 50 LIMIT 500 * n {n}; XREADGROUP GROUP readers ann STREAMS stream >; PUBLISH news {n};
    LPUSH jobs {n}; BRPOPLPUSH jobs done 1; EVAL return(redis.call('INCR',KEYS[1])) 1 scripted; SET brief{k} 1 PX 20"""


@contextmanager
def writing(server: Server, commands: str) -> Iterator[None]:
    """Repeat commands from another thread."""
    stopping = Event()

    def write() -> None:
        with closing(Server(server.port)) as client:
            for number in count():
                for command in commands.format(n=number, k=number % 50).split(";"):
                    client(command)
                if stopping.wait(0.002):
                    return

    with ThreadPoolExecutor(1) as thread:
        writer = thread.submit(write)
        try:
            yield
        finally:
            stopping.set()
            writer.result()


def until_more_rounds(server: Server) -> None:
    goal = int(server("GET rounds") or 0) + 50
    until(lambda: int(server("GET rounds") or 0) >= goal)


def test_live_import_under_writes_survives_leader_failure_and_source_disconnect(source: Server, tmp_path: Path) -> None:
    source("DEBUG POPULATE 20000")
    source("CONFIG SET repl-backlog-size 64mb")
    source("XGROUP CREATE stream readers 0 MKSTREAM")
    with ClusterProcesses(tmp_path, 3, "--enable-debug-command", "yes") as cluster:
        with Following(tmp_path, Node(cluster.leader()), source.url) as following:
            with writing(source, WRITES):
                following.until_it_says("in sync")
                cluster.leader().kill()
                until_more_rounds(source)
                source("CLIENT KILL TYPE replica")
                following.until_it_says("connected again")
                following.send_signal(signal.SIGINT)
                following.until_it_says("still takes writes")
                until_more_rounds(source)
            following.ends_with(0, "nothing is left")
        source("DEL", *(f"brief{number}" for number in range(50)))
        cluster.until_all_applied()
        for process in cluster.running():
            with closing(Node(process)) as node:
                until(lambda: not node("KEYS brief*"))
                assert node("DEBUG DIGEST") == source("DEBUG DIGEST")
                assert node("XPENDING stream readers") == source("XPENDING stream readers")
                assert 8000 < node("TTL text1") <= 9000
                assert source.is_6 or node("PEXPIRETIME session1") == source("PEXPIRETIME session1")


def test_import_batch_sent_twice_is_applied_once(
    node: Node, source: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source("SET counter 1")
    source("SADD large", *(f"member{number}" for number in range(30_000)))
    source("CONFIG SET appendfsync always")
    source("CONFIG SET appendonly yes")
    until(lambda: "aof_rewrite_in_progress:0" in source("INFO persistence"))
    source("INCR counter")
    call: Callable[..., Any] = Target.call
    monkeypatch.setattr(Target, "call", lambda *arguments: [call(*arguments), call(*arguments)][1])
    assert node.redan("import", next(tmp_path.glob("appendonly*")))[:2] == (0, "")
    assert node("DEBUG DIGEST") == source("DEBUG DIGEST")


def test_import_lists_commands_whose_reply_was_not_kept(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    call: Callable[..., Any] = Target.call

    def without_reply(target: Target, method: str, request: Any) -> Any:
        response = call(target, method, request)
        if method == "ApplyCommands":
            raise RedanError("the reply was not kept", reason="REPLY_NOT_KEPT")
        return response

    monkeypatch.setattr(Target, "call", without_reply)
    (tmp_path / "in").write_bytes(logged("SET a 1; ARSET array 0 x"))
    code, listed, _ = node.redan("import", tmp_path / "in")
    assert (code, listed.partition(":")[0], node("KEYS *")) == (4, '"2 commands"', ["a"])


def test_wait_command_on_source_redis_confirms_that_live_import_applied_the_write(
    node: Node, source: Server, tmp_path: Path
) -> None:
    source("CONFIG SET repl-diskless-sync no")
    with Following(tmp_path, node, source.url) as following:
        following.until_it_says("in sync")
        source("RPUSH list a b")
        source("RESTORE copy 9000000", source("DUMP list"))
        if not source.is_6:
            source("FUNCTION LOAD", LIBRARY)
            source("FUNCTION RESTORE", source("FUNCTION DUMP"), "FLUSH")
        assert source("WAIT 1 50000") == 1
        assert node("LRANGE copy 0 -1") == ["a", "b"]
        assert source.is_6 or node("FCALL price 0") == 1
    # The import was killed.
    with pytest.raises(redis.ReadOnlyError):
        node("DEL copy")
    assert node.redan("import", "--release-deadlines").code == 0
    assert 8000 < node("TTL copy") <= 9000
    assert node("DEL copy") == 1


def test_keys_expiring_on_source_redis_do_not_delay_final_cutover_of_import(
    node: Node, source: Server, tmp_path: Path
) -> None:
    source("EVAL", "for i = 1, 20000 do redis.call('SET', i, 1, 'PX', i * 10) end", 0)
    with Following(tmp_path, node, source.url) as following:
        following.until_it_says("in sync")
        following.terminate()
        following.ends_with(0, "nothing is left")
    assert "still takes writes" not in following.said


def test_live_import_from_replica_uses_database_selected_in_replication_stream(
    node: Node, source: Server, tmp_path: Path
) -> None:
    with redis_server(tmp_path / "replica", "--replicaof", "127.0.0.1", str(source.port)) as replica:
        until(lambda: "master_link_status:up" in replica("INFO replication"))
        source("SELECT 5")
        source("INCR counter")
        assert source("WAIT 1 50000") == 1
        with Following(tmp_path, node, replica.url) as following:
            following.until_it_says("in sync")
            source("INCR counter")
            node("SELECT 5")
            until(lambda: node("GET counter") == "2")


def test_gap_in_replication_stream_fails_live_import(node: Node, source: Server, tmp_path: Path) -> None:
    source("SET session 1 EX 9000")
    with Following(tmp_path, node, source.url) as following:
        following.until_it_says("in sync")
        source("DEBUG CHANGE-REPL-ID")
        source("CLIENT KILL TYPE replica")
        following.ends_with(1, "no longer has the writes")
    assert 8000 < node("TTL session") <= 9000


def test_import_flushes_cluster_only_after_reading_whole_source_snapshot(
    node: Node, source: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source("MSET a 1 b 2")
    node("SET mine 1")
    with monkeypatch.context() as patch:
        patch.setattr("kvservice.migration.rdb_reader.crc64", lambda *_: 1)  # The checksum is the very last check.
        ended = node.redan("import", source.url, "--flush", "--no-follow")
    assert (ended.code, "checksum" in ended.said, "incomplete" in ended.said) == (1, True, False), ended
    assert node("KEYS *") == ["mine"]
    with Following(tmp_path, node, source.url, "--flush") as following:
        following.until_it_says("in sync")
        source("INCR a")
        assert source("WAIT 1 50000") == 1
        assert node.content() == source.content()


def test_failover_of_source_redis_never_waits_for_live_import(node: Node, source: Server, tmp_path: Path) -> None:
    with Following(tmp_path, node, source.url) as following:
        following.until_it_says("in sync")
        source("FAILOVER")
        following.until_it_says("aborted it")
        source("INCR counter")
        until(lambda: node("GET counter") == "1")

        with redis_server(tmp_path / "replica", "--replicaof", "127.0.0.1", str(source.port)) as replica:

            def is_one_byte_ahead() -> bool:
                info = source("INFO replication")
                [offset] = re.findall(r"master_repl_offset:(\d+)", info)
                return f"port=0,state=online,offset={int(offset) + 1}," in info

            until(is_one_byte_ahead)
            source("FAILOVER")
            until(lambda: "role:master" in replica("INFO replication"))
            replica("INCR counter")
            until(lambda: node("GET counter") == "2")
        assert following.said.count("aborted it") == 1


def test_import_reports_tls_and_credential_errors_without_leaking_source_password(node: Node, tmp_path: Path) -> None:
    signer, [port] = authority(tmp_path, "ca"), free_ports(1)
    certificate(tmp_path, "own", signer)
    options = f"--tls-port {port} --tls-cert-file own.crt --tls-key-file own.key --tls-ca-cert-file ca.pem"
    trust = ("--source-cacert", signer)
    tls = (*trust, "--source-cert", tmp_path / "own.crt", "--source-key", tmp_path / "own.key")
    (tmp_path / "password").write_bytes(b"s3cr/t\r\n")
    with redis_server(tmp_path, *options.split()) as source:
        source("SET greeting hello")
        source("ACL SETUSER mover on >s3cr/t +psync +replconf +info")
        source("ACL SETUSER idle on >s3cr/t +info")
        source("CONFIG SET requirepass other")
        for start, more, code, cause in (
            ("rediss://", (), 1, "certificate verify failed"),
            ("rediss://", trust, 1, "--source-cert"),
            ("redis://", (), 1, "rediss://"),
            ("rediss://", tls, 1, "--source-password-file"),
            ("rediss://mover:s3cr@", tls, 1, "WRONGPASS"),
            ("rediss://idle:s3cr%2Ft@", tls, 1, "+psync"),
            ("rediss://mover:s3cr/t@", tls, 2, "percent-encoded"),
            ("mover:s3cr@", (), 2, "redis://HOST:PORT"),
            ("rediss://mover@", (*tls, "--source-password-file", tmp_path / "password"), 0, "keys: 1,"),
        ):
            ended = node.redan("import", f"{start}127.0.0.1:{port}", "--no-follow", *more)
            assert (ended.code, cause in ended.said, "s3cr" in ended.said) == (code, True, False), ended
        source("ACL SETUSER idle ~* +@read +@connection +time +function|list")
        for option, text in (("--verify", "no difference"), ("--no-follow", "exists already")):
            assert text in "".join(node.redan("import", f"rediss://idle:s3cr%2Ft@127.0.0.1:{port}", option, *tls)[1:])
    assert "a node of Redan" in node.redan("import", node.url, "--flush").said
    assert node("GET greeting") == "hello"


def test_export_during_writes_is_a_point_in_time_snapshot(node: Node, tmp_path: Path) -> None:
    node("DEBUG POPULATE 20000")
    counters = ["rounds", *"abcdefgh"]
    with writing(node, ";".join(["MULTI", *(f"INCR {name}" for name in counters), "EXEC"])):
        until_more_rounds(node)
        acknowledged = int(node("GET rounds"))
        assert node.redan("export", "--rdb", tmp_path / "dump.rdb").code == 0
    with redis_server(tmp_path) as loaded:
        [rounds] = set(loaded("MGET", *counters))
        assert int(rounds) >= acknowledged
        assert loaded("DBSIZE") == 20_009


@pytest.mark.nightly
def test_migration_walkthrough_in_manual_prints_documented_output(
    node: Node, source: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    steps = re.findall(r"^\$ (.+)\n((?:[^$`].*\n)*)", (ROOT / "docs/guides/migrate.md").read_text(), re.MULTILINE)
    assert len(steps) > 5
    for line, shown in steps:
        program, *arguments = shlex.split(line.replace("6380", str(source.port)))
        if program == "redis-cli":
            command = [program, "--no-raw", "-p", str(node.port), *arguments]
            printed = subprocess.check_output(command, text=True, timeout=TIMEOUT_S)
        elif "^C" in shown:
            with Following(tmp_path, node, *arguments[1:]) as following:
                following.until_it_says("in sync")
                following.send_signal(signal.SIGINT)
                following.ends_with(0, "")
            printed = following.said
        else:
            printed = "".join(node.redan(*arguments)[1:])
        varying = re.compile(r"\^C\n|following: .*\n|in [\d.]+ s|as of .* UTC|127.0.0.1:\d+")
        assert varying.sub("", printed) == varying.sub("", shown)


@pytest.mark.nightly
def test_live_import_keeps_data_equal_to_source_redis_for_all_commands_of_test_suite(
    node: Node, source: Server, tmp_path: Path
) -> None:
    # Redis does not replicate a BITFIELD that only creates its key. Stored distances and cached counts differ anyway.
    differing = ("bitfield", "geo", "hyperloglog")
    with Following(tmp_path, node, source.url) as following:
        following.until_it_says("in sync")
        for script in sorted(SCRIPTS.glob("*.txt")):
            source("SELECT 0")
            source("FLUSHALL")
            for step in steps_of(script.read_text()):
                if step.since == ALWAYS and not step.expected.startswith("(error)"):
                    with suppress(redis.ResponseError):
                        source("", *step.command)
            assert source("WAIT 1 50000") == 1
            if script.stem not in differing and "redis_version:7.0" in source("INFO server"):
                until(lambda: node("DEBUG DIGEST") == source("DEBUG DIGEST"))
        following.terminate()
        following.ends_with(0, "nothing is left")
