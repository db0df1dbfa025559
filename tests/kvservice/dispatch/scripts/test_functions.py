"""Functions are loaded once, kept by every node, and called by name; their payloads are those of redis-server."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from kvservice.commands.generic.dump import payload_of
from kvservice.commands.scripting.functions import OPCODE_BEFORE_7, sources_of
from kvservice.errors import RequestError
from kvservice.protocol.encoding import decode_commands
from kvservice.protocol.reply import OK, ErrorReply, Reply, Verbatim
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.libraries import Libraries
from kvservice.state_machine.tables.registry import FeatureLevel, StateTables
from tests.harness.oracle import REDIS_SERVER, Oracle
from tests.harness.resp2 import bulk_of
from tests.kvservice.fake_node import FakeNode, Peer, resp, texts

ONE = b"#!lua name=one\nredis.register_function('up', function(keys) return redis.call('INCR', keys[1]) end)"
TWO = b"""#!lua name=two
local function get(keys) return redis.call('GET', keys[1]) end
redis.register_function{function_name='get', callback=get, flags={'no-writes'}, description='reads a key'}
redis.register_function('write', function(keys) return redis.call('SET', keys[1], 1) end)
"""


@pytest.fixture
def node() -> FakeNode:
    return FakeNode()


@pytest.fixture
def redis() -> Iterator[Oracle]:
    if REDIS_SERVER is None:
        pytest.skip("redis-server is not installed")
    with Oracle() as server:
        yield server


def ask(node: FakeNode, *words: bytes | str, peer: Peer | None = None) -> Reply:
    """Send one command, let everything happen, and return its reply, with errors as text."""
    peer = peer or node.peer()
    node.connections.submit(peer, [[word.encode() if isinstance(word, str) else word for word in words]], None)
    for _ in range(5):
        node.turn()
        node.end_round()
        node.commit()
    [reply] = peer.taken()
    return reply.text.decode() if isinstance(reply, ErrorReply) else reply


def replica_of(node: FakeNode) -> Machine:
    """Return a machine that has applied the log."""
    mirror = Machine(node.machine.table, 16, node.machine.context._random_source_for)
    for entry in node.driver.log:
        mirror.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        mirror.replay(entry.payload)
        mirror.end_entry()
    return mirror


def test_fcall_is_case_insensitive_and_logs_only_its_writes(node: FakeNode) -> None:
    assert ask(node, "FUNCTION", "LOAD", ONE) == b"one"
    node.driver.log.clear()
    node.driver.applied_index = 0
    assert ask(node, "FCALL", "UP", "1", "n") == 1
    assert node.payloads() == [resp("INCR n")]


def test_function_libraries_are_replicated_and_included_in_snapshots(node: FakeNode) -> None:
    for source in (ONE, TWO):
        ask(node, "FUNCTION", "LOAD", source)
    ask(node, "FUNCTION", "DELETE", "one")
    ask(node, "FUNCTION", "LOAD", "REPLACE", TWO)
    mirror, ours = replica_of(node).tables, node.machine.tables
    copied = StateTables()
    for code, records in ours.records():
        for record in records:
            copied.load(code, record)
    assert mirror.digest == ours.digest == copied.digest != 0
    assert mirror.of(Libraries).all() == ours.of(Libraries).all() == copied.of(Libraries).all()
    ask(node, "FUNCTION", "FLUSH")
    assert node.machine.tables.digest == 0


def test_malformed_function_library_snapshot_record_is_rejected() -> None:
    for record in ([b"source"], "ab", [b"source", b"name", b"f", None, b""]):
        with pytest.raises(ValueError, match="a library record must have"):
            Libraries().load(record)


def test_function_load_rejects_duplicate_library_or_function_name(node: FakeNode) -> None:
    ask(node, "FUNCTION", "LOAD", ONE)
    assert ask(node, "FUNCTION", "LOAD", ONE) == "ERR Library 'one' already exists"
    assert ask(node, "FUNCTION", "LOAD", ONE.replace(b"name=one", b"name=three")) == "ERR Function up already exists"
    assert ask(node, "FUNCTION", "LOAD", "REPLACE", ONE.replace(b"'up'", b"'down'")) == b"one"
    assert ask(node, "FCALL", "up", "1", "n") == "ERR Function not found"


def test_fcall_ro_and_eval_ro_reject_scripts_lacking_no_writes_flag(node: FakeNode) -> None:
    ask(node, "FUNCTION", "LOAD", TWO)
    assert ask(node, "FCALL_RO", "get", "1", "k") is None
    refusal = "ERR Can not execute a script with write flag using *_ro command."
    assert ask(node, "FCALL_RO", "write", "1", "k") == refusal
    assert ask(node, "EVAL_RO", "#!lua\nreturn 1", "0") == refusal
    assert ask(node, "EVAL_RO", "#!lua flags=no-writes\nreturn 1", "0") == 1


def test_script_flags_decide_whether_script_runs_over_maxmemory(node: FakeNode) -> None:
    ask(node, "SET", "k", "v" * 100)
    ask(node, "CONFIG", "SET", "maxmemory", "1")
    said = "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'"
    writing = "\nreturn redis.call('SET', 'x', 1)"
    assert ask(node, "EVAL", "#!lua" + writing, "0") == said
    assert str(ask(node, "EVAL", writing, "0")).startswith("OOM command not allowed when used memory > 'maxmemory'.")
    assert ask(node, "EVAL", "redis.call('DEL', 'k')" + writing, "0") == OK, "it does not stop in between"
    assert ask(node, "EVAL", "#!lua flags=allow-oom" + writing, "0") == OK
    assert ask(node, "EVAL", "#!lua flags=no-writes\nreturn redis.call('GET', 'x')", "0") == b"1"


def test_script_with_no_cluster_flag_is_rejected_in_cluster_mode() -> None:
    node = FakeNode(cluster_enabled=True)
    source = "#!lua flags=no-cluster\nreturn 1"
    assert ask(node, "EVAL", source, "0") == "ERR Can not run script on cluster, 'no-cluster' flag is set."
    assert ask(FakeNode(), "EVAL", source, "0") == 1


def test_redis_and_redan_restore_each_others_function_dumps(node: FakeNode, redis: Oracle) -> None:
    long = b"#!lua name=long\n" + b"-- a comment that repeats\n" * 100 + b"redis.register_function('l', function() end)"
    for source in (ONE, TWO, long):
        ask(node, "FUNCTION", "LOAD", source)
    ours = ask(node, "FUNCTION", "DUMP")
    assert isinstance(ours, bytes)
    assert redis.send([[b"FUNCTION", b"RESTORE", ours, b"FLUSH"]]) == [b"+OK\r\n"]
    theirs = bulk_of(redis.send([[b"FUNCTION", b"DUMP"]])[0])
    assert sorted(sources_of(theirs)) == sorted((ONE, TWO, long))
    # Which of the libraries is named is a matter of chance there.
    for refusal in (
        redis.send([[b"FUNCTION", b"RESTORE", theirs]])[0][1:-2].decode(),
        str(ask(node, "FUNCTION", "RESTORE", theirs)),
    ):
        assert re.fullmatch(r"ERR Library \w+ already exists", refusal)
    assert ask(node, "FUNCTION", "RESTORE", theirs, "REPLACE") == OK
    assert ask(node, "FUNCTION", "RESTORE", theirs, "FLUSH") == OK
    assert ask(node, "FCALL", "up", "1", "n") == 1


def test_function_restore_rejects_malformed_payload(node: FakeNode) -> None:
    empty = payload_of(b"")
    assert ask(node, "FUNCTION", "RESTORE", empty) == OK
    for body in (b"\x00\x01a", bytes((OPCODE_BEFORE_7,)), b"\xf5\x09a", b"\xf5"):
        with pytest.raises(RequestError):
            sources_of(payload_of(body))
    damaged = payload_of(b"\xf5" + bytes((len("junk"),)) + b"junk")
    assert ask(node, "FUNCTION", "RESTORE", damaged) == "ERR Missing library metadata"
    assert ask(node, "FUNCTION", "LIST") == []


def test_info_counts_scripts_and_functions(node: FakeNode) -> None:
    ask(node, "FUNCTION", "LOAD", TWO)
    ask(node, "SCRIPT", "LOAD", "return 1")
    info = ask(node, "INFO", "memory")
    assert isinstance(info, Verbatim)
    fields = dict(line.split(":", 1) for line in info.text.decode().split("\r\n") if ":" in line)
    assert [fields[f"number_of_{kind}"] for kind in ("cached_scripts", "libraries", "functions")] == ["1", "1", "2"]
    assert int(fields["used_memory_scripts"]) == len(TWO) + len(b"return 1")


def test_function_stats_shows_running_function_and_function_kill_stops_it(node: FakeNode) -> None:
    endless = "#!lua name=endless\nredis.register_function('spin', function() while true do end end)"
    ask(node, "FUNCTION", "LOAD", TWO)
    ask(node, "FUNCTION", "LOAD", endless)
    node.replica.router.scripts.is_slice_over = lambda: True
    peer, another = node.peer(), node.peer()
    node.send(peer, "FCALL spin 1 k")
    node.turn()
    node.send(another, "FUNCTION STATS", "function kill")
    reply, killed = another.taken()
    assert reply[b"engines"] == {b"LUA": {b"libraries_count": 2, b"functions_count": 3}}
    running = reply[b"running_script"]
    assert (running[b"name"], running[b"command"]) == (b"spin", [b"FCALL", b"spin", b"1", b"k"])
    assert killed == OK
    while node.replica.router.scripts.is_running:
        node.fire_timers()
    node.end_round()
    assert texts(peer.taken()) == ["ERR Script killed by user with FUNCTION KILL."]
    assert ask(node, "FUNCTION", "KILL") == "NOTBUSY No scripts in execution right now."


LENIENT = "#!lua name=old\nlocal floor = math.floor redis.register_function('f', function() return floor(2.5) end)"


def test_function_library_loaded_by_older_release_still_works_after_upgrade(node: FakeNode) -> None:
    strict = LENIENT.replace("math.floor", "nil")
    assert ask(node, "FUNCTION", "LOAD", strict) == b"old"
    # An older leader logged the lenient source in the same way.
    [_audit_header, kept] = decode_commands(node.payloads()[-1])
    node.replica.client.ask(0, [[LENIENT.encode() if word == strict.encode() else word for word in kept]], list)
    assert ask(node, "FUNCTION", "FLUSH", "sync", "x") == "ERR FUNCTION FLUSH only supports SYNC|ASYNC option"
    node.machine.tables.of(FeatureLevel).raise_to(3)
    assert "nonexistent global variable 'math'" in ask(node, "FUNCTION", "LOAD", "REPLACE", LENIENT)
    assert ask(node, "FCALL", "f", "0") == 2
    assert ask(node, "FUNCTION", "RESTORE", ask(node, "FUNCTION", "DUMP"), "FLUSH") == OK
    assert ask(node, "FCALL", "f", "0") == 2


def test_function_load_times_out_after_500_ms_and_other_writes_continue(node: FakeNode) -> None:
    node.machine.tables.of(FeatureLevel).raise_to(3)
    scheduler, loader, writer = node.replica.router.scripts, node.peer(), node.peer()
    scheduler.is_slice_over, scheduler.pause_seconds = lambda: True, 0.001
    node.connections.submit(loader, [[b"FUNCTION", b"LOAD", b"#!lua name=z\nwhile true do end"]], None)
    node.turn()
    node.send(writer, "SET a 1")
    for now_s, is_running in (0.0, True), (0.25, True), (0.499, True), (0.501, False):
        node.now_s = now_s
        for _ in range(30):
            node.fire_timers()
        assert scheduler.is_running == is_running
    node.turn()
    node.end_round()
    node.commit()
    assert texts(loader.taken()) == ["ERR Error registering functions: ERR FUNCTION LOAD timeout"]
    assert writer.taken() == [OK]
    scheduler.is_slice_over = lambda: False
    assert ask(node, "EVAL", "return 1", "0") == 1


def test_sort_of_set_in_script_is_deterministic_across_nodes(node: FakeNode) -> None:
    ask(node, "SADD", "s", "b", "a", "aa", "c")
    assert ask(node, "EVAL", "return redis.call('SORT', 's', 'BY', 'nosort')", "0") == [b"a", b"aa", b"b", b"c"]
    assert replica_of(node).digests.value == node.machine.digests.value


def test_script_sees_same_redis_version_as_info(node: FakeNode) -> None:
    source = "return redis.call('INFO', 'server'):match('redis_version:([%d.]+)') == redis.REDIS_VERSION"
    assert ask(node, "EVAL", source, "0") == 1


@pytest.mark.parametrize(
    "command",
    [
        ["EVAL", "#!lua flags=\nreturn 1", "0"],
        ["SCRIPT", "LOAD", "#!lua flags='no-writes'\nreturn 1"],
        ["FUNCTION", "LOAD", ONE.replace(b"=one", b'="one"')],
    ],
)
def test_shebang_may_have_quotes_or_an_empty_list_of_flags(node: FakeNode, command: list[str]) -> None:
    assert not isinstance(ask(node, *command), str)
