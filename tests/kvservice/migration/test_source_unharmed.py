"""An import and `--verify` do not make the source hold more than it has room for, and their last line is true."""

from __future__ import annotations

import re
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvservice.migration import source as source_module
from kvservice.migration.replica import Replica
from kvservice.migration.scanner import WRITTEN_MEANWHILE, Scanner
from kvservice.migration.source import Link, Pipeline, fields_of
from tests.harness.process import ROOT, NodeProcess
from tests.kvservice.migration.servers import (
    LIBRARY,
    Following,
    Node,
    Server,
    redis_server,
    run,
    until,
)
from tests.kvservice.migration.test_import_live import writing
from tests.kvservice.migration.test_import_scan import READER

pytestmark = pytest.mark.slow

NIGHTLY = pytest.mark.nightly
MIB = 1024 * 1024
NO_PSYNC = ("--rename-command", "PSYNC", "")
CONNECTION_OF_REDIS_6 = "+auth +hello +command +echo +client +reset +ping"
WRITTEN = (4, f'"SCAN": {WRITTEN_MEANWHILE}\n')
CHURN = "for i = 1, 5 do redis.call('SET', i .. ARGV[1], 1) redis.call('DEL', i .. ARGV[1]) end"


@pytest.fixture(scope="module")
def node_process(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node that takes values of a megabyte."""
    with NodeProcess(tmp_path_factory.mktemp("node"), "--enable-debug-command", "yes") as process:
        yield process


@pytest.fixture
def source(tmp_path: Path) -> Iterator[Server]:
    with redis_server(tmp_path, *NO_PSYNC, "--maxmemory-policy", "allkeys-lru") as server:
        yield server


def number(source: Server, name: str) -> int:
    return int(fields_of(source("INFO"))[name])


def leave_free(source: Server, free_bytes: int) -> None:
    source("CONFIG SET maxmemory", settled_bytes(source) + free_bytes)


def settled_bytes(source: Server) -> int:
    """Return the used memory without the buffers that filling the server has left."""
    source.close()
    until(lambda: number(source, "connected_clients") == 1)
    return number(source, "used_memory")


def put(source: Server, kind: str, key: str, size_bytes: int) -> None:
    """Create a value that does not compress. Nearly all of a list is in one element, which a sample would miss."""
    content = Random(key).randbytes(size_bytes)
    if kind == "string":
        source("SET", key, content)
    elif kind == "hash":
        source("HSET", key, *(word for at in range(0, size_bytes, 1000) for word in (at, content[at : at + 1000])))
    else:
        source("RPUSH", key, *range(10), content)


def as_user(source: Server, rules: str = "") -> str:
    """Create the documented user, and return the URL for it."""
    source(f"{READER.replace('+function|list', '+select') if source.is_6 else READER} {rules}")
    return source.url.replace("//", "//reader:secret@")


def last_line(said: str) -> str:
    return said.splitlines()[-1]


def test_scanning_large_values_after_small_ones_evicts_nothing(node: Node, source: Server) -> None:
    source("DEBUG POPULATE 3000 session 100")
    source("SELECT 1")
    for page in range(150):
        put(source, "string", f"page:{page}", 100_000)
    leave_free(source, 4 * MIB)
    assert node.redan("import", source.url, "--verify").listed.count("only in the source") == 3150
    assert node.redan("import", source.url, "--no-follow").code == 0
    assert (number(source, "evicted_keys"), node("DEBUG DIGEST")) == (0, source("DEBUG DIGEST"))


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("kinds", "large", "rules", "is_cluster"),
    [
        pytest.param(["string"], 4, "", False, id="less-free-than-one-string"),
        pytest.param(["string", "hash", "list"], 24, "", False, id="all-types", marks=NIGHTLY),
        pytest.param(["string", "hash", "list"], 24, "-memory", False, id="without-memory-usage", marks=NIGHTLY),
        pytest.param(["string", "hash", "list"], 24, "+cluster|info", True, id="redis-cluster", marks=NIGHTLY),
    ],
)
def test_scan_and_verify_under_writes_evict_nothing_with_a_tenth_of_maxmemory_free(
    node: Node, tmp_path: Path, kinds: list[str], large: int, rules: str, is_cluster: bool
) -> None:
    options = ("--maxmemory-policy", "allkeys-lru", "--cluster-enabled", "yes" if is_cluster else "no")
    with redis_server(tmp_path, *options) as source:
        if is_cluster:
            source("CLUSTER ADDSLOTS", *range(16384))
            until(lambda: "cluster_state:ok" in source("CLUSTER INFO"))
        url, rng = as_user(source, rules), Random(1)
        sizes = [100] * 1500 + [rng.randrange(100, 100_000) for _ in range(large)] + [1_000_000] * large
        for at, size_bytes in enumerate(sizes):
            source("SELECT", 0 if is_cluster else at % 2 * 3)
            put(source, kinds[at % len(kinds)], f"key:{at}", size_bytes)
        source("CONFIG SET maxmemory", settled_bytes(source) * 10 // 9)
        load = f"SET text{{k}} {{n}}{'x' * 100}; HSET fields{{k}} last {{n}}; PEXPIRE key:1502 9000{{k}}000"
        with Following(tmp_path, node, url) as following:
            with writing(source, load):
                following.until_it_says("in sync")
                assert node.redan("import", url, "--verify").code in (0, 4)
                following.terminate()
                following.until_it_says("still takes writes")
            following.ends_with(0, "nothing is left")
        ended = node.redan("import", url, "--verify")
        assert (ended.code, number(source, "evicted_keys")) == (0, 0), ended
        assert (node("DEBUG DIGEST"), "lost the connection" in following.said) == (source("DEBUG DIGEST"), False)


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ["string", "hash"])
def test_values_that_grow_just_before_they_are_read_evict_nothing(
    node: Node, source: Server, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    small = {b"key:%d" % at for at in range(30)}
    for database, size_bytes in ((1, 1_000_000), (0, 100)):
        source("SELECT", database)
        for key in small:
            put(source, kind, key.decode(), size_bytes)
    leave_free(source, 5 * MIB)
    send = Pipeline.send

    def grow_and_send(pipeline: Pipeline, commands: Sequence[Sequence[bytes]]) -> None:
        for key in small & {command[1] for command in commands if command[0] in (b"DUMP", b"GETRANGE")}:
            small.remove(key)
            run(source, f"SELECT 0; DEL {key.decode()}; SELECT 1; MOVE {key.decode()} 0")
        send(pipeline, commands)

    monkeypatch.setattr(Pipeline, "send", grow_and_send)
    assert node.redan("import", source.url, "--no-follow")[:2] == WRITTEN
    assert (small, number(source, "evicted_keys"), node("DEBUG DIGEST")) == (set(), 0, source("DEBUG DIGEST"))


def test_long_string_that_changes_between_its_pieces_is_not_copied_as_a_mixture(
    node: Node, source: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    source("SETRANGE long 2000000 a")
    leave_free(source, 3 * MIB)
    send, changes = Pipeline.send, ["SETRANGE long 0 b; SETRANGE long 2000000 b"]

    def change_and_send(pipeline: Pipeline, commands: Sequence[Sequence[bytes]]) -> None:
        if changes and commands and commands[0][0] == b"GETRANGE" and commands[0][2] != b"0":
            run(source, changes.pop())
        send(pipeline, commands)

    monkeypatch.setattr(Pipeline, "send", change_and_send)
    assert node.redan("import", source.url, "--no-follow")[:2] == WRITTEN
    assert (changes, node("GETRANGE long 0 0"), node("GETRANGE long -1 -1")) == ([], "b", "b")


@pytest.mark.nightly
def test_import_that_does_not_catch_up_names_the_free_memory_of_the_source(
    node: Node, source: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    def slow_round(scanner: Scanner, _loader: object) -> float:
        scanner.is_switching = True
        return 10.0

    leave_free(source, 5 * MIB)
    monkeypatch.setattr(Scanner, "_copy_changed_keys", slow_round)
    assert node.redan("import", source.url).said.count("collections are read 2 at a time") == 1


@pytest.mark.nightly
def test_scanning_long_names_and_many_libraries_keeps_replies_small(node: Node, source: Server) -> None:
    source("EVAL", "for i = 1, 600 do redis.call('SET', i .. string.rep('n', 10000), '') end", 0)
    for at in range(0 if source.is_6 else 12):
        source("FUNCTION LOAD", f"{LIBRARY.replace('shop', f'shop{at}').replace('price', f'f{at}')} --{'x' * 100_000}")
    source("CONFIG SET client-output-buffer-limit", "normal 1mb 0 0")
    for option in ("--no-follow", "--verify"):
        ended = node.redan("import", source.url, option)
        assert (ended.code, "keys: 600," in ended.said) == (0, True), ended


def test_collection_larger_than_the_free_memory_is_refused_unless_evictions_are_allowed(
    node: Node, source: Server
) -> None:
    put(source, "hash", "large", 2 * MIB)
    leave_free(source, MIB)
    for option in ("--no-follow", "--verify"):
        ended = node.redan("import", source.url, option)
        assert (ended.code, number(source, "evicted_keys")) == (1, 0), ended
        assert re.search(r'db0 "large" needs about .* pass --allow-evictions', last_line(ended.said))
    ended = node.redan("import", source.url, "--no-follow", "--allow-evictions")
    assert (ended.code, 'warning: reading db0 "large"' in ended.said, node("HLEN large")) == (0, True, 2098), ended


@pytest.mark.nightly
def test_import_scans_if_the_backlog_for_a_replica_does_not_fit_into_the_source(node: Node, tmp_path: Path) -> None:
    with redis_server(tmp_path, "--repl-backlog-size", "5mb", "--maxmemory-policy", "allkeys-lru") as source:
        source("SET a 1")
        leave_free(source, 4 * MIB)
        assert node.redan("import", source.url, "--no-follow").code == 0
        assert (number(source, "repl_backlog_active"), node("GET a")) == (0, "1")


@pytest.mark.nightly
@pytest.mark.parametrize("options", [NO_PSYNC, ()], ids=["scan", "replication"])
@pytest.mark.parametrize("flags", [(), ("--allow-evictions",)], ids=["unasked", "allowed"])
def test_cache_that_evicts_all_the_time_is_imported_and_the_last_line_counts_its_evictions(
    node: Node, tmp_path: Path, options: tuple[str, ...], flags: tuple[str, ...]
) -> None:
    with redis_server(tmp_path, *options, "--maxmemory-policy", "allkeys-lru") as source:
        source("DEBUG POPULATE 3000 old 1000")
        leave_free(source, 0)
        load = f"SET new{{n}} {'x' * 5000}"
        with Following(tmp_path, node, source.url, *flags) as following:
            with writing(source, load):
                following.until_it_says("in sync")
                ended = node.redan("import", source.url, "--verify")
            following.terminate()
            following.ends_with(*((0, "nothing is left") if flags else (4, "--allow-evictions accepts")))
        assert "may evict keys" in following.said.splitlines()[0]
        for said in (following.said, ended.said):
            [count] = re.findall(r"the source has evicted ([\d,]+)", last_line(said))
            assert 0 < int(count.replace(",", "")) <= number(source, "evicted_keys")


@contextmanager
def stalled(process: NodeProcess) -> Iterator[None]:
    process.pause()
    try:
        yield
    finally:
        process.resume()


def churn(source: Server) -> None:
    """Cause 48 MB of invalidations, or twice that of writes, and wait for the source to send each part."""
    for part in range(240):
        source("EVAL", CHURN, 0, f":{part}:{'n' * 40_000}")
        until(lambda: max(map(int, re.findall(r"omem=(\d+)", source("CLIENT LIST")))) < 100_000)


@pytest.mark.nightly
@pytest.mark.parametrize("options", [NO_PSYNC, ()], ids=["scan", "replication"])
def test_source_buffers_nothing_for_an_import_that_waits_for_the_cluster(
    node: Node, node_process: NodeProcess, tmp_path: Path, options: tuple[str, ...]
) -> None:
    with redis_server(tmp_path, *options) as source, Following(tmp_path, node, source.url, "--timeout=5m") as following:
        following.until_it_says("in sync")
        with stalled(node_process):
            source("SET first 1")
            churn(source)
        source("SET last 1")
        following.terminate()
        following.ends_with(0, "nothing is left")
        assert (node("MGET first last"), node("DBSIZE"), "lost the" in following.said) == (["1", "1"], 2, False)


@pytest.mark.nightly
def test_source_buffers_no_writes_while_the_cluster_takes_its_diskless_snapshot(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first_copy = Replica.first_copy

    def late_copy(replica: Replica, spool: None) -> Any:
        churn(source)
        return first_copy(replica, spool)

    with redis_server(tmp_path, "--repl-diskless-sync", "yes") as source:
        source("SET a 1")
        monkeypatch.setattr(Replica, "first_copy", late_copy)
        assert (node.redan("import", source.url, "--no-follow").code, node("KEYS *")) == (0, ["a"])


@pytest.mark.nightly
def test_scan_stays_below_the_output_buffer_limit_of_the_source(node: Node, source: Server, tmp_path: Path) -> None:
    source("DEBUG POPULATE 3000 session 100")
    source("SELECT 1")
    for page in range(50):
        put(source, "string", f"page:{page}", 100_000)
    source("CONFIG SET client-output-buffer-limit", "normal 1mb 0 0")
    with Following(tmp_path, node, source.url) as following:
        until(lambda: "in sync" in following.said or "lost the connection" in following.said)
        assert "lost the connection" not in following.said


@pytest.mark.nightly
def test_scan_gives_up_on_a_value_for_which_the_source_always_closes_the_connection(
    node: Node, source: Server, tmp_path: Path
) -> None:
    put(source, "hash", "large", 2 * MIB)
    source("CONFIG SET client-output-buffer-limit", "normal 1mb 0 0")
    with Following(tmp_path, node, source.url) as following:
        until(lambda: following.poll() is not None or following.said.count("lost the connection") > 5)
        assert (following.poll(), 'db0 "large"' in last_line(following.said)) == (1, True), following.said
    assert node("SET writable 1") == "OK"


@pytest.mark.nightly
def test_replica_gives_up_if_each_new_connection_ends_before_any_write(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    send, losses = Link.send, []

    def send_or_fail(link: Link, *words: str) -> None:
        if words[:2] == ("REPLCONF", "ACK"):
            losses.append(link)
            assert len(losses) < 10
            raise BrokenPipeError
        send(link, *words)

    monkeypatch.setattr(Link, "send", send_or_fail)
    with redis_server(tmp_path, "--repl-ping-replica-period", "1000") as source:
        ended = node.redan("import", source.url)
    assert (ended.code, len(losses), "6 times in a row" in last_line(ended.said)) == (1, 6, True), ended


@pytest.fixture
def uncounted(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make INFO show no keys, as that of Kvrocks does."""
    monkeypatch.setattr(source_module, "fields_of", lambda text: fields_of(re.sub(r":keys=\d+", ":keys=0", text)))


@pytest.mark.usefixtures("uncounted")
def test_keys_that_info_does_not_count_are_imported_and_compared(node: Node, source: Server) -> None:
    run(source, "SET a 1; SELECT 15; SET b 2")
    assert node.redan("import", source.url, "--verify").listed.count("only in the source") == 2
    assert node.redan("import", source.url, "--no-follow").code == 0
    assert node("DEBUG DIGEST") == source("DEBUG DIGEST")
    ended = node.redan("import", as_user(source, "-select"), "--verify")
    assert (ended.code, "refuses SELECT" in ended.said) == (1, True), ended


@pytest.mark.usefixtures("uncounted")
def test_database_that_info_does_not_count_and_that_is_first_used_during_the_import_is_copied(
    node: Node, source: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write_and_switch(_switch: object) -> None:
        if not source("DBSIZE"):
            run(source, "SELECT 7; SET late 1")
            signal.raise_signal(signal.SIGTERM)

    monkeypatch.setattr("kvservice.migration.switch.Switch.announce", write_and_switch)
    assert node.redan("import", source.url).code == 0
    assert node("DEBUG DIGEST") == source("DEBUG DIGEST")


@pytest.mark.nightly
@pytest.mark.usefixtures("uncounted")
def test_keys_of_a_source_that_ignores_select_are_copied_once(node: Node, tmp_path: Path) -> None:
    with redis_server(
        tmp_path, *NO_PSYNC, "--rename-command", "SELECT", "", "--rename-command", "ECHO", "SELECT"
    ) as it:
        it("SET a 1")
        ended = node.redan("import", it.url, "--no-follow")
    assert (ended.code, "keys: 1," in ended.said, node("GET a")) == (0, True, "1"), ended


def test_import_and_verify_fail_if_scan_finds_fewer_keys_than_info_counts(
    node: Node, source: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    ask = Pipeline.ask

    def ask_for_some(pipeline: Pipeline, command: str, *args: bytes) -> Any:
        return ask(pipeline, command, *args, *([b"MATCH", b"a"] if command == "SCAN" else []))

    source("MSET a 1 b 2")
    monkeypatch.setattr(Pipeline, "ask", ask_for_some)
    for option in ("--no-follow", "--verify"):
        ended = node.redan("import", source.url, option)
        assert (ended.code, "INFO counts 2" in last_line(ended.said)) == (1, True), ended


def test_switch_of_a_replica_waits_for_writes_that_info_does_not_count(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    writes = 4

    def write_and_hide(text: str) -> dict[str, str]:
        nonlocal writes
        if writes and ",state=online" in text:
            if writes == 4:
                signal.raise_signal(signal.SIGTERM)
            writes -= 1
            source("INCR counter")
        return fields_of(text.replace("rdb_", "hidden_"))

    monkeypatch.setattr(source_module, "fields_of", write_and_hide)
    with redis_server(tmp_path) as source:
        assert (node.redan("import", source.url).code, node("GET counter")) == (0, "4")


@pytest.mark.nightly
def test_documented_user_for_redis_6_can_scan_several_databases(node: Node, tmp_path: Path) -> None:
    manual = (ROOT / "docs/reference/import.md").read_text()
    rules = re.findall(r"`(~\* \+@read [^`]+)`", manual)[-1]
    assert "function" not in rules  # Redis 6 refuses a rule about a command that it lacks
    with redis_server(tmp_path / "version") as probe:
        newer = () if probe.is_6 else ("FUNCTION", "PEXPIRETIME")
    options = (word for name in newer for word in ("--rename-command", name, ""))
    with redis_server(tmp_path, *NO_PSYNC, *options) as source:
        source(f"ACL SETUSER reader on >secret {rules.replace('+@connection', CONNECTION_OF_REDIS_6)}")
        run(source, "SET a 1 EX 9000; SELECT 1; HSET b c 2")
        url = source.url.replace("//", "//reader:secret@")
        with Following(tmp_path, node, url) as following:
            following.until_it_says("in sync")
            following.terminate()
            following.ends_with(0, "keys: 2,")
        assert node.redan("import", url, "--verify")[:2] == (0, "")
        source("ACL SETUSER reader -select")
        assert "+select" in last_line(node.redan("import", url, "--verify").said)
