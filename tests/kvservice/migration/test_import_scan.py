"""A Redis that forbids replication is imported by scanning, including changes for which it sends no invalidation."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from unittest.mock import Mock

import pytest
import redis

from kvservice.migration import scanner
from kvservice.migration.display import Display
from kvservice.migration.source import Pipeline, source_of
from kvservice.migration.source_memory import SourceMemory
from tests.kvservice.migration.servers import (
    LIBRARY,
    WITHOUT_REPLICATION,
    Following,
    Node,
    Server,
    redis_server,
    run,
    until,
)
from tests.kvservice.migration.test_import_live import writing

READER = "ACL SETUSER reader on >secret ~* +@read +@connection +info +time +function|list"


class InterruptedByTestError(Exception):
    """Ends an import that runs in this process."""


@pytest.fixture
def source(tmp_path: Path) -> Iterator[Server]:
    with redis_server(tmp_path, *WITHOUT_REPLICATION, "--databases", "20") as server:
        yield server


@contextmanager
def followed(folder: Path, node: Node, source: Server, url: str = "") -> Iterator[Following]:
    """Run a live import during the block, then switch over and check that both sides are equal."""
    with Following(folder, node, url or source.url) as following:
        following.until_it_says("in sync")
        yield following
        following.terminate()
        following.ends_with(0, "nothing is left")
    assert node.content() == source.content()


@contextmanager
def stopped(following: Following) -> Iterator[None]:
    """Pause the import process during the block, so that it sees all of the block's commands at once."""
    following.send_signal(signal.SIGSTOP)
    yield
    following.send_signal(signal.SIGCONT)


def test_import_by_scan_copies_ongoing_changes_in_all_databases(node: Node, source: Server, tmp_path: Path) -> None:
    run(source, "MSET same 0 deleted 1 moved 1 renamed 1; SET persisted 1 EX 9000; SELECT 1; MSET same 1 deleted 1")
    with followed(tmp_path, node, source) as following:
        assert "unknown command 'PSYNC'; scanning its keys instead" in following.said
        run(source, "INCR same; DEL deleted; SELECT 0; MOVE moved 7; RENAME renamed other; PERSIST persisted")
        run(source, "EXPIRE same 9000; SET brief 1 PX 1; SELECT 9; RPUSH same a")
        source("FUNCTION LOAD", LIBRARY)
        until(lambda: node("FUNCTION LIST"))
        source("FUNCTION DELETE shop")
        source("FUNCTION LOAD", LIBRARY.replace("shop", "store"))
    assert "keys: 7," in following.said


@pytest.mark.nightly
def test_import_by_scan_copies_ongoing_changes_to_consumer_groups(node: Node, source: Server, tmp_path: Path) -> None:
    source("EVAL", "for i = 1, 3000 do redis.call('XADD', 'large', i .. '-1', 'f', redis.sha1hex(i)) end", 0)
    run(source, "XADD small 1-1 f a; XADD small 2-1 f b; XGROUP CREATE small g 0; XGROUP CREATE large g 0")
    with followed(tmp_path, node, source):
        source("XREADGROUP GROUP g ann COUNT 2 STREAMS small large > >")
        until(lambda: node("EXISTS large") and node("XINFO GROUPS large") == source("XINFO GROUPS large"))
        # Wait for further polls: the poll that copies this library also records the XINFO of the large stream.
        for name in ("first", "second"):
            source("FUNCTION LOAD REPLACE", LIBRARY.replace("price", name))
            until(lambda name=name: name in str(node("FUNCTION LIST")))  # type: ignore[misc]
        run(source, "XACK small g 2-1; XCLAIM large g bob 0 2-1; XGROUP CREATE small other $")


@pytest.mark.nightly
def test_import_by_scan_rescans_only_the_database_that_was_flushed(node: Node, source: Server, tmp_path: Path) -> None:
    run(source, "MSET a 1 b 2 c 3 d 4; SELECT 1; MSET a 1 b 2")
    with followed(tmp_path, node, source) as following:
        with stopped(following):
            run(source, "FLUSHDB; SET new 1")
        following.until_it_says("flushed; scanning db1 again")


@pytest.mark.nightly
def test_import_by_scan_picks_up_swapdb_on_source_even_as_read_only_user(
    node: Node, source: Server, tmp_path: Path
) -> None:
    run(source, f"{READER}; SET a 1; SELECT 1; SET b 2")
    with followed(tmp_path, node, source, source.url.replace("//", "//reader:secret@")):
        source("SWAPDB 0 1")


@pytest.mark.nightly
def test_import_by_scan_works_if_info_of_source_redis_has_no_write_or_command_counters(
    node: Node, source: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    info, say = Pipeline.info, Display.say

    def short_info(pipeline: Pipeline, *sections: bytes) -> dict[str, str]:
        return {name: text for name, text in info(pipeline, *sections).items() if not name.startswith(("rdb_", "cmd"))}

    def act_on(display: Display, text: str) -> None:
        say(display, text)
        if text.startswith("in sync"):
            source("SWAPDB 0 1")
            signal.raise_signal(signal.SIGTERM)
        elif text.startswith("switching"):
            source("SET late 1")

    run(source, "SET a 1; SELECT 1; SET b 2")
    monkeypatch.setattr(Pipeline, "info", short_info)
    monkeypatch.setattr(Display, "say", act_on)
    ended = node.redan("import", source.url)
    assert (ended.code, "still takes writes" in ended.said) == (0, True), ended
    assert node.content() == source.content()


@pytest.mark.nightly
def test_final_cutover_of_import_by_scan_fails_if_source_replica_was_promoted(node: Node, tmp_path: Path) -> None:
    with redis_server(tmp_path) as source:
        source(READER)
        with redis_server(tmp_path / "replica", "--replicaof", "127.0.0.1", str(source.port)) as replica:
            replica(READER)
            until(lambda: "state=online" in source("INFO replication"))
            with Following(tmp_path, node, source.url.replace("//", "//reader:secret@")) as following:
                following.until_it_says("in sync")
                run(replica, "REPLICAOF NO ONE; SET missed 1")
                following.terminate()
                following.ends_with(1, "has become a primary")


def test_import_by_scan_picks_up_changes_made_while_it_was_disconnected(
    node: Node, source: Server, tmp_path: Path
) -> None:
    source("MSET a 1 b 2")
    with followed(tmp_path, node, source) as following:
        with stopped(following):
            run(source, "CLIENT KILL TYPE normal; DEL a; INCR b")
        following.until_it_says("connected again")


def test_import_by_scan_fails_and_keeps_imported_keys_if_source_restarts_empty(
    node: Node, source: Server, tmp_path: Path
) -> None:
    source("SET a 1")
    with Following(tmp_path, node, source.url) as following:
        following.until_it_says("in sync")
        with pytest.raises(redis.ConnectionError):
            source("SHUTDOWN NOSAVE")
        with redis_server(tmp_path, port=source.port):
            following.ends_with(1, "has restarted")
    assert node("GET a") == "1"


def test_killed_import_by_scan_produces_same_data_as_source_when_run_again(
    node: Node, source: Server, tmp_path: Path
) -> None:
    run(source, "MSET a 1 b 2; SET c 3 EX 9000")
    with Following(tmp_path, node, source.url) as following:
        following.until_it_says("in sync")
    run(source, "DEL a; INCR b")
    with followed(tmp_path, node, source):
        assert node.redan("import", source.url, "--verify")[:2] == (0, "")


def test_final_cutover_of_import_by_scan_waits_until_writes_to_source_stop(
    node: Node, source: Server, tmp_path: Path
) -> None:
    with Following(tmp_path, node, source.url) as following:
        following.until_it_says("in sync")
        with writing(source, "INCR counter"):
            following.terminate()
            following.until_it_says("still takes writes")
        following.ends_with(0, "nothing is left")
    assert node("GET counter") == source("GET counter")


@pytest.mark.nightly
def test_import_by_scan_reports_and_copies_large_key_that_changes(node: Node, source: Server, tmp_path: Path) -> None:
    source("EVAL", "for i = 1, 30000 do redis.call('SADD', 'large', redis.sha1hex(i)) end", 0)
    with followed(tmp_path, node, source) as following:
        source("SPOP large")
        following.until_it_says('db0 "large" has 1,2')
        source("SPOP large")


@pytest.mark.nightly
def test_import_by_scan_counts_the_time_that_the_cluster_takes_to_store_a_large_key(source, monkeypatch) -> None:
    """The pause before the key's next copy follows from that time, and without it the import may never be in sync."""
    source("EVAL", "for i = 1, 30000 do redis.call('SADD', 'large', redis.sha1hex(i)) end", 0)
    now_s, queued = 0, []

    def store() -> None:
        nonlocal now_s
        now_s += 10 if any(queued) else 0
        queued.clear()

    def stop_at_warning(text: str) -> None:
        if "copied whole" in text:
            raise InterruptedByTestError(text)

    monkeypatch.setattr(scanner, "monotonic", lambda: now_s)
    loader, display = Mock(add=queued.append, flush=store, databases=16), Mock(say=stop_at_warning)
    server = source_of(source.url, "", None, None, None)
    with closing(scanner.Scanner(server, SourceMemory(server, display), display, follows=True)) as importer:
        importer.begin(None)
        source("SPOP large")
        with pytest.raises(InterruptedByTestError, match=r"that took 10\.0 s"):
            importer.follow(loader)


@pytest.mark.nightly
def test_import_by_scan_rejects_only_keys_of_a_database_that_the_cluster_lacks(
    node: Node, source: Server, tmp_path: Path
) -> None:
    run(source, "SELECT 19; SET beyond 1; SELECT 0")
    with Following(tmp_path, node, source.url) as following:
        following.until_it_says("in sync")
        source("SET within 1")
        following.terminate()
        following.ends_with(4, 'db19 "beyond"')
    assert ("within" in following.said, "nothing is left" in following.said) == (False, False)


@pytest.mark.parametrize("refusal", ["-psync", "-replconf", "-@admin -@dangerous +info"])
def test_import_falls_back_to_scanning_if_source_user_may_not_replicate(
    node: Node, tmp_path: Path, refusal: str
) -> None:
    with redis_server(tmp_path) as source:
        run(source, f"ACL SETUSER mover on >secret ~* +@all {refusal}; SET a 1 EX 9000; SELECT 2; SADD b 1")
        source("FUNCTION LOAD", LIBRARY)
        node("SET mine 1")
        ended = node.redan("import", source.url.replace("//", "//mover:secret@"), "--no-follow", "--flush")
        assert (ended.code, "scanning its keys instead" in ended.said, "warning" in ended.said) == (0, True, False)
        assert node.content() == source.content()


@pytest.mark.nightly
def test_redis_without_client_tracking_can_be_imported_only_as_one_time_copy(node: Node, source: Server) -> None:
    run(source, f"{READER} -client; SET a 1")
    node("SET mine 1")
    url = source.url.replace("//", "//reader:secret@")
    ended = node.redan("import", url, "--flush")
    assert (ended.code, "pass --no-follow" in ended.said, node("KEYS *")) == (1, True, ["mine"]), ended
    assert node.redan("import", url, "--no-follow").code == 0
    assert node("MGET a mine") == ["1", "1"]


@pytest.mark.nightly
@pytest.mark.parametrize("command", ["REPLCONF", "PSYNC"])
def test_import_falls_back_to_scanning_if_source_disconnects_replicas(node: Node, tmp_path: Path, command: str) -> None:
    with redis_server(tmp_path, "--rename-command", command, "", "--rename-command", "QUIT", command) as source:
        source("SET a 1")
        ended = node.redan("import", source.url, "--no-follow")
        assert (ended.code, "scanning its keys instead" in ended.said, node("GET a")) == (0, True, "1"), ended
