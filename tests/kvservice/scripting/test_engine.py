"""The Lua engine's interface: calling commands, pausing, killing, exceptions, and the cache of compiled scripts."""

from __future__ import annotations

import sys

import pytest

from kvservice.errors import RequestError, ScriptStopped
from kvservice.keyspace.pausing import Sliced
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK, ErrorReply, SetReply, Status
from kvservice.scripting.engine import is_stopped
from kvservice.scripting.task import Task
from tests.kvservice.scripting.engines import MEMORY_BYTES_MAX, evaluate, small_engine

KILLED = ScriptStopped("killed")
NO_MEMORY = ErrorReply(ScriptStopped("not enough memory"))
LIBRARY = b"#!lua name=lib\nredis.register_function('f', function(keys, args) return keys[1] .. args[1] end)"
STUBBORN = (
    "while true do pcall(redis.call, 'PING') coroutine.resume(coroutine.create(function() redis.call('X') end)) end"
)


def test_redis_call_passes_arguments_as_strings_and_uses_resp_version_chosen_by_script(engine):
    calls = []
    source = "redis.call('SET', ARGV[1], -12, 0.1, 2^53, -0.0) redis.setresp(3) return redis.call('GET', '')"
    assert evaluate(engine, source, b"\0\xff", call=lambda *given: calls.append(given) or OK) == OK
    assert calls == [([b"SET", b"\0\xff", b"-12", b"0.1", b"9007199254740992", b"0"], 2), ([b"GET", b""], 3)]


@pytest.mark.parametrize(
    ("reply", "of_key", "expected"),
    [
        (SetReply([Status(b"b"), Status(b"a")]), "key.ok", [b"a", b"b"]),
        (SetReply([1.5, 2.5]), "tostring(key.double)", [b"1.5", b"2.5"]),
        (SetReply([[b"a"], [b"a"]]), "key[1]", [b"a", b"a"]),
        (SetReply([{b"name": b"a"}]), "key.map.name", [b"a"]),
        ({Status(b"a"): 1, Status(b"b"): 2}, "key.ok .. value", [b"a1", b"b2"]),
    ],
)
def test_script_with_resp3_gets_sets_and_maps_whose_keys_are_tables(engine, reply, of_key, expected):
    source = f"""
        redis.setresp(3)
        local reply, found = redis.call('X'), {{}}
        for key, value in pairs(reply.set or reply.map) do found[#found + 1] = {of_key} end
        table.sort(found)
        return found
    """
    assert evaluate(engine, source, call=lambda *_: reply) == expected


def test_redis_log_in_script_reaches_node_logger():
    lines = []
    evaluate(small_engine(log=lambda *line: lines.append(line)), "redis.log(redis.LOG_WARNING, 'a', 2)")
    assert lines == [(3, b"a 2")]


def test_paused_lua_script_resumes_with_correct_result(engine):
    source = """
        local sum = 0
        coroutine.wrap(function() for i = 1, 1e6 do sum = sum + i end end)()
        return {sum, #('ab'):rep(3e4):gsub('b', function() return 'cc' end)}
    """
    replies = []
    slices = Sliced(lambda: True)
    assert slices.begin(lambda: replies.append(evaluate(engine, source)))
    while slices.resume():
        pass
    assert replies == [[500000500000, 90000]]


def test_script_killed_during_redis_call_runs_no_further_commands(engine):
    calls = []

    def call(command, protocol):
        calls.append(command)
        engine.kill(KILLED)

    assert evaluate(engine, STUBBORN, call=call) == ErrorReply(KILLED)
    assert calls == [[b"PING"]]
    assert evaluate(engine, "return 1") == 1


def test_killing_idle_lua_engine_does_not_affect_next_script(engine):
    engine.kill(KILLED)
    assert evaluate(engine, "return 1") == 1


@pytest.mark.parametrize("kind", [ZeroDivisionError, KeyboardInterrupt, RuntimeError])
def test_python_exception_in_redis_call_bypasses_pcall_and_reaches_caller(engine, kind):
    def call(command, protocol):
        raise kind(command)

    with pytest.raises(kind, match="PING"):
        evaluate(engine, STUBBORN, call=call)
    assert evaluate(engine, "return 1") == 1


def test_lua_engine_stays_usable_after_paused_script_is_abandoned(engine):
    slices = Sliced(lambda: True)
    assert slices.begin(lambda: evaluate(engine, "while true do pcall(function() while true do end end) end"))
    slices.abandon()
    assert evaluate(engine, "return 1") == 1


def test_function_library_that_loops_forever_while_loading_can_be_killed(engine):
    slices = Sliced(lambda: True)
    assert slices.begin(lambda: engine.load_library(b"#!lua name=lib\nwhile true do end"))
    engine.kill(KILLED)

    def finish():
        while slices.resume():
            pass

    with pytest.raises(ScriptStopped, match="killed"):
        finish()


def test_lua_garbage_does_not_count_toward_script_memory_limit(engine):
    source = (
        "local kept = {} for i = 1, 1000 do kept[i] = ARGV[1] .. i end for i = 1, 5000 do local s = ARGV[1] .. i end"
    )
    assert evaluate(engine, source + " return #kept", b"x" * (MEMORY_BYTES_MAX * 6 // 10_000)) == 1000


@pytest.mark.parametrize(
    "source",
    [
        "return redis.call('MGET')",
        "local t = {} for i = 1, 100 do t[i] = ARGV[1] end return t",
        "local t = {} for i = 1, 100 do t[i] = ARGV[1] end return redis.call('SET', unpack(t))",
    ],
)
def test_lua_string_referenced_many_times_counts_toward_memory_limit_each_time(engine, source):
    large = b"x" * (1 << 20)
    reply = evaluate(engine, source, large, call=lambda command, protocol: [large] * 100 if len(command) == 1 else 1)
    assert reply == NO_MEMORY
    assert is_stopped(reply)


def test_script_raising_not_enough_memory_itself_is_not_treated_as_exceeding_memory_limit(engine):
    assert not is_stopped(evaluate(engine, "error('not enough memory')"))


@pytest.mark.parametrize("count", [999, 1000, 1001])
def test_function_library_loads_when_compiled_script_cache_is_full(engine, count):
    for number in range(count):
        engine.check(b"return %d" % number)
    assert engine.load_library(LIBRARY).name == b"lib"
    assert engine.run(Task(LIBRARY, b"f", [b"k"], [b"a"]), lambda *_: None) == b"ka"
    assert evaluate(engine, "return 5") == 5


def test_lua_syntax_check_rejects_source_that_does_not_compile(engine):
    with pytest.raises(RequestError, match=r"Error compiling script \(new function\): user_script:1: '=' expected"):
        engine.check(b"x x")


def test_lua_engine_leaks_no_references_to_replies(engine):
    text = b"a text of its own %d" % 1
    replies = [[text, Status(text), {text: 1.5}], ErrorReply(RequestError("no")), [text] * 1_000_000]
    before = [sys.getrefcount(each) for each in (text, *replies)]
    for position in range(len(replies)):
        for source in ("return redis.call('X')", "redis.setresp(3) return redis.call('X')"):
            evaluate(engine, source, text, call=lambda *_, position=position: replies[position])
    assert [sys.getrefcount(each) for each in (text, *replies)] == before


def test_acl_category_scripting_contains_every_command_that_runs_lua():
    specs = [leaf for spec in TABLE.by_name.values() for leaf in (spec.subcommands or {b"": spec}).values()]
    running_lua = [spec for spec in specs if spec.is_script and not spec.name.startswith("redan.")]
    assert {"eval", "fcall_ro", "function|load"} <= {spec.name for spec in running_lua}
    assert [
        spec.name for spec in running_lua if "scripting" not in {name.lstrip("@") for name in spec.categories}
    ] == []


def test_strings_and_tables_of_every_small_size_stay_intact_while_their_blocks_are_reused(engine):
    source = """
        local kept, wrong = {}, 0
        for round = 1, 30 do
            for size = 0, 400 do
                local letter, old = string.char(97 + (round + size) % 26), kept[size]
                if old and (old.text ~= old.letter:rep(size) or table.concat(old.items) ~= old.text:sub(1, 40)) then
                    wrong = wrong + 1
                end
                local items = {}
                for at = 1, math.min(size, 40) do items[at] = letter end
                kept[size] = {letter = letter, text = letter:rep(size), items = items}
            end
        end
        return wrong
    """
    assert [evaluate(engine, source) for _ in range(2)] == [0, 0]
