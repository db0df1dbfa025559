"""Functions are loaded once, kept by every node, and called by name; their payloads are those of redis-server."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from kvservice.commands.generic.dump import payload_of
from kvservice.commands.scripting.functions import OPCODE_BEFORE_7, sources_of
from kvservice.errors import RequestError
from kvservice.protocol.reply import OK, ErrorReply, Reply, Verbatim
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.libraries import Libraries
from kvservice.state_machine.tables.registry import FeatureLevel, StateTables
from tests.harness.oracle import REDIS_SERVER, Oracle
from tests.harness.resp2 import bulk_of
from tests.kvservice.fake_node import Bench, Peer, resp, texts

ONE = b"#!lua name=one\nredis.register_function('up', function(keys) return redis.call('INCR', keys[1]) end)"
TWO = b"""#!lua name=two
local function get(keys) return redis.call('GET', keys[1]) end
redis.register_function{function_name='get', callback=get, flags={'no-writes'}, description='reads a key'}
redis.register_function('write', function(keys) return redis.call('SET', keys[1], 1) end)
"""


@pytest.fixture
def bench() -> Bench:
    return Bench()


@pytest.fixture(scope="module")
def redis() -> Iterator[Oracle]:
    if REDIS_SERVER is None:
        pytest.skip("redis-server is not installed")
    with Oracle() as server:
        yield server


def ask(bench: Bench, *words: bytes | str, peer: Peer | None = None) -> Reply:
    """Send one command, let everything happen, and return its reply, with errors as text."""
    peer = peer or bench.peer()
    bench.connections.submit(peer, [[word.encode() if isinstance(word, str) else word for word in words]], None)
    for _ in range(5):
        bench.turn()
        bench.end_round()
        bench.commit()
    [reply] = peer.taken()
    return reply.text.decode() if isinstance(reply, ErrorReply) else reply


def replica_of(bench: Bench) -> Machine:
    """Return a machine that has applied the log."""
    twin = Machine(bench.machine.table, 16, bench.machine.context._random_source_for)
    for entry in bench.node.log:
        twin.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        twin.replay(entry.payload)
        twin.end_entry()
    return twin


def test_fcall_is_case_insensitive_and_logs_only_its_writes(bench: Bench) -> None:
    assert ask(bench, "FUNCTION", "LOAD", ONE) == b"one"
    bench.node.log.clear()
    bench.node.applied_index = 0
    assert ask(bench, "FCALL", "UP", "1", "n") == 1
    assert bench.payloads() == [resp("INCR n")]


def test_function_libraries_are_replicated_and_included_in_snapshots(bench: Bench) -> None:
    for source in (ONE, TWO):
        ask(bench, "FUNCTION", "LOAD", source)
    ask(bench, "FUNCTION", "DELETE", "one")
    ask(bench, "FUNCTION", "LOAD", "REPLACE", TWO)
    twin, ours = replica_of(bench).tables, bench.machine.tables
    copied = StateTables()
    for code, records in ours.records():
        for record in records:
            copied.load(code, record)
    assert twin.digest == ours.digest == copied.digest != 0
    assert twin.of(Libraries).all() == ours.of(Libraries).all() == copied.of(Libraries).all()
    ask(bench, "FUNCTION", "FLUSH")
    assert bench.machine.tables.digest == 0


def test_malformed_function_library_snapshot_record_is_rejected() -> None:
    for record in ([b"source"], "ab", [b"source", b"name", b"f", None, b""]):
        with pytest.raises(ValueError, match="a library record must have"):
            Libraries().load(record)


def test_function_load_rejects_duplicate_library_or_function_name(bench: Bench) -> None:
    ask(bench, "FUNCTION", "LOAD", ONE)
    assert ask(bench, "FUNCTION", "LOAD", ONE) == "ERR Library 'one' already exists"
    assert ask(bench, "FUNCTION", "LOAD", ONE.replace(b"name=one", b"name=three")) == "ERR Function up already exists"
    assert ask(bench, "FUNCTION", "LOAD", "REPLACE", ONE.replace(b"'up'", b"'down'")) == b"one"
    assert ask(bench, "FCALL", "up", "1", "n") == "ERR Function not found"


def test_fcall_ro_and_eval_ro_reject_scripts_lacking_no_writes_flag(bench: Bench) -> None:
    ask(bench, "FUNCTION", "LOAD", TWO)
    assert ask(bench, "FCALL_RO", "get", "1", "k") is None
    refusal = "ERR Can not execute a script with write flag using *_ro command."
    assert ask(bench, "FCALL_RO", "write", "1", "k") == refusal
    assert ask(bench, "EVAL_RO", "#!lua\nreturn 1", "0") == refusal
    assert ask(bench, "EVAL_RO", "#!lua flags=no-writes\nreturn 1", "0") == 1


def test_script_flags_decide_whether_script_runs_over_maxmemory(bench: Bench) -> None:
    ask(bench, "SET", "k", "v" * 100)
    ask(bench, "CONFIG", "SET", "maxmemory", "1")
    said = "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'"
    writing = "\nreturn redis.call('SET', 'x', 1)"
    assert ask(bench, "EVAL", "#!lua" + writing, "0") == said
    assert str(ask(bench, "EVAL", writing, "0")).startswith("OOM command not allowed when used memory > 'maxmemory'.")
    assert ask(bench, "EVAL", "redis.call('DEL', 'k')" + writing, "0") == OK, "it does not stop in between"
    assert ask(bench, "EVAL", "#!lua flags=allow-oom" + writing, "0") == OK
    assert ask(bench, "EVAL", "#!lua flags=no-writes\nreturn redis.call('GET', 'x')", "0") == b"1"


def test_script_with_no_cluster_flag_is_rejected_in_cluster_mode() -> None:
    bench = Bench(cluster_enabled=True)
    source = "#!lua flags=no-cluster\nreturn 1"
    assert ask(bench, "EVAL", source, "0") == "ERR Can not run script on cluster, 'no-cluster' flag is set."
    assert ask(Bench(), "EVAL", source, "0") == 1


def test_redis_and_redan_restore_each_others_function_dumps(bench: Bench, redis: Oracle) -> None:
    long = b"#!lua name=long\n" + b"-- a comment that repeats\n" * 100 + b"redis.register_function('l', function() end)"
    for source in (ONE, TWO, long):
        ask(bench, "FUNCTION", "LOAD", source)
    ours = ask(bench, "FUNCTION", "DUMP")
    assert isinstance(ours, bytes)
    assert redis.send([[b"FUNCTION", b"RESTORE", ours, b"FLUSH"]]) == [b"+OK\r\n"]
    theirs = bulk_of(redis.send([[b"FUNCTION", b"DUMP"]])[0])
    assert sorted(sources_of(theirs)) == sorted((ONE, TWO, long))
    # Which of the libraries is named is a matter of chance there.
    for refusal in (
        redis.send([[b"FUNCTION", b"RESTORE", theirs]])[0][1:-2].decode(),
        str(ask(bench, "FUNCTION", "RESTORE", theirs)),
    ):
        assert re.fullmatch(r"ERR Library \w+ already exists", refusal)
    assert ask(bench, "FUNCTION", "RESTORE", theirs, "REPLACE") == OK
    assert ask(bench, "FUNCTION", "RESTORE", theirs, "FLUSH") == OK
    assert ask(bench, "FCALL", "up", "1", "n") == 1


def test_function_restore_rejects_malformed_payload(bench: Bench) -> None:
    empty = payload_of(b"")
    assert ask(bench, "FUNCTION", "RESTORE", empty) == OK
    for body in (b"\x00\x01a", bytes((OPCODE_BEFORE_7,)), b"\xf5\x09a", b"\xf5"):
        with pytest.raises(RequestError):
            sources_of(payload_of(body))
    damaged = payload_of(b"\xf5" + bytes((len("junk"),)) + b"junk")
    assert ask(bench, "FUNCTION", "RESTORE", damaged) == "ERR Missing library metadata"
    assert ask(bench, "FUNCTION", "LIST") == []


def test_info_counts_scripts_and_functions(bench: Bench) -> None:
    ask(bench, "FUNCTION", "LOAD", TWO)
    ask(bench, "SCRIPT", "LOAD", "return 1")
    info = ask(bench, "INFO", "memory")
    assert isinstance(info, Verbatim)
    fields = dict(line.split(":", 1) for line in info.text.decode().split("\r\n") if ":" in line)
    assert [fields[f"number_of_{kind}"] for kind in ("cached_scripts", "libraries", "functions")] == ["1", "1", "2"]
    assert int(fields["used_memory_scripts"]) == len(TWO) + len(b"return 1")


def test_function_stats_shows_running_function_and_function_kill_stops_it(bench: Bench) -> None:
    endless = "#!lua name=endless\nredis.register_function('spin', function() while true do end end)"
    ask(bench, "FUNCTION", "LOAD", TWO)
    ask(bench, "FUNCTION", "LOAD", endless)
    bench.replica.router.scripts.is_slice_over = lambda: True
    peer, another = bench.peer(), bench.peer()
    bench.send(peer, "FCALL spin 1 k")
    bench.turn()
    bench.send(another, "FUNCTION STATS", "function kill")
    reply, killed = another.taken()
    assert reply[b"engines"] == {b"LUA": {b"libraries_count": 2, b"functions_count": 3}}
    running = reply[b"running_script"]
    assert (running[b"name"], running[b"command"]) == (b"spin", [b"FCALL", b"spin", b"1", b"k"])
    assert killed == OK
    while bench.replica.router.scripts.is_running:
        bench.fire_timers()
    bench.end_round()
    assert texts(peer.taken()) == ["ERR Script killed by user with FUNCTION KILL."]
    assert ask(bench, "FUNCTION", "KILL") == "NOTBUSY No scripts in execution right now."


LENIENT = "#!lua name=old\nlocal floor = math.floor redis.register_function('f', function() return floor(2.5) end)"


def test_library_accepted_by_older_version_still_runs_and_restores_after_upgrade(bench: Bench) -> None:
    assert ask(bench, "FUNCTION", "LOAD", LENIENT) == b"old"
    assert ask(bench, "FUNCTION", "FLUSH", "sync", "x") == "ERR FUNCTION FLUSH only supports SYNC|ASYNC option"
    bench.machine.tables.of(FeatureLevel).raise_to(3)
    assert "nonexistent global variable 'math'" in ask(bench, "FUNCTION", "LOAD", "REPLACE", LENIENT)
    assert ask(bench, "FCALL", "f", "0") == 2
    assert ask(bench, "FUNCTION", "RESTORE", ask(bench, "FUNCTION", "DUMP"), "FLUSH") == OK
    assert ask(bench, "FCALL", "f", "0") == 2


def test_function_load_times_out_after_500_ms_and_other_writes_continue(bench: Bench) -> None:
    bench.machine.tables.of(FeatureLevel).raise_to(3)
    scheduler, loader, writer = bench.replica.router.scripts, bench.peer(), bench.peer()
    scheduler.is_slice_over, scheduler.pause_seconds = lambda: True, 0.001
    bench.connections.submit(loader, [[b"FUNCTION", b"LOAD", b"#!lua name=z\nwhile true do end"]], None)
    bench.turn()
    bench.send(writer, "SET a 1")
    for now_s, is_running in (0.0, True), (0.25, True), (0.499, True), (0.501, False):
        bench.now_s = now_s
        for _ in range(30):
            bench.fire_timers()
        assert scheduler.is_running == is_running
    bench.turn()
    bench.end_round()
    bench.commit()
    assert texts(loader.taken()) == ["ERR Error registering functions: ERR FUNCTION LOAD timeout"]
    assert writer.taken() == [OK]
    scheduler.is_slice_over = lambda: False
    assert ask(bench, "EVAL", "return 1", "0") == 1


def test_sort_of_set_in_script_is_deterministic_across_nodes(bench: Bench) -> None:
    ask(bench, "SADD", "s", "b", "a", "aa", "c")
    assert ask(bench, "EVAL", "return redis.call('SORT', 's', 'BY', 'nosort')", "0") == [b"a", b"aa", b"b", b"c"]
    assert replica_of(bench).digests.value == bench.machine.digests.value


@pytest.mark.parametrize("level", [2, 3])
def test_script_sees_same_redis_version_as_info(bench: Bench, level: int) -> None:
    bench.machine.reported_level = level
    source = "return redis.call('INFO', 'server'):match('redis_version:([%d.]+)') == redis.REDIS_VERSION"
    assert ask(bench, "EVAL", source, "0") == 1


@pytest.mark.parametrize(
    "command",
    [
        ["EVAL", "#!lua flags=\nreturn 1", "0"],
        ["SCRIPT", "LOAD", "#!lua flags='no-writes'\nreturn 1"],
        ["FUNCTION", "LOAD", ONE.replace(b"=one", b'="one"')],
    ],
)
def test_newer_script_shebang_syntax_requires_feature_level_3(bench: Bench, command: list[str]) -> None:
    assert ask(bench, "EVAL", "#!lua flags=no-writes\nreturn 'a'", "0") == b"a"
    assert "newer version" in ask(bench, *command)
    bench.machine.tables.of(FeatureLevel).raise_to(3)
    assert not isinstance(ask(bench, *command), str)
