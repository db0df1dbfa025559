"""A script cannot escape the Lua sandbox, leave state behind, or harm other clients beyond delaying them."""

from __future__ import annotations

import itertools
from typing import Final

import pytest

from kvservice.errors import ScriptStopped
from kvservice.keyspace.pausing import Sliced
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.scripting.engine import Engine, is_stopped
from tests.kvservice.scripting.engines import evaluate

KILLED: Final = ScriptStopped("killed")

WAYS_OUT: Final = (
    "python",
    "python.eval('1')",
    "python.builtins",
    "io.open('/etc/passwd')",
    "os.execute('true')",
    "os.exit()",
    "os.getenv('PATH')",
    "require('os')",
    "package.loadlib",
    "package.loaded",
    "module('x')",
    "dofile('/etc/passwd')",
    "loadfile('/etc/passwd')",
    "debug.getregistry()",
    "debug.getupvalue(redis.call, 1)",
    "debug.sethook()",
    "getfenv(0)",
    "getfenv(redis.call).python",
    "setfenv(1, {})",
    "newproxy(true)",
    "string.dump(redis.call)",
    "string.dump(pairs)",
    "string.dump(cjson.new().encode)",
    "assert(loadstring(string.dump(function() end)))",
    "assert(load(string.dump(function() end):gmatch('.')))",
    "assert(loadstring('#!lua\\n' .. string.dump(function() end)))",
    "os.remove('x')",
    "os.setlocale('C')",
    "loadstring('\\27Lua')()",
    "load(('\\27Lua'):gmatch('.*'))()",
    "redis.call.__globals__",
    "redis.call.__self__",
    "cjson.null.__class__",
    "cjson.null.x",
    "print('x')",
)
"""Each of these is an error; in a Lua without a sandbox, most are a way to files, processes or Python."""

LEAVES_BEHIND: Final = (
    ("x = 1", "return x"),
    ("rawset(_G, 'x', 1)", "return x"),
    ("getmetatable(_G).__index = function() return 1 end", "return x"),
    ("redis.call = function() return 'mine' end", "return redis.call('PING')"),
    ("table.insert(redis, 'mine')", "return redis[1]"),
    ("rawset(getmetatable(_G), 1, 'mine')", "return getmetatable(_G)[1]"),
    ("rawset(getmetatable(''), 1, 'mine')", "return getmetatable('')[1]"),
    ("table.insert(string, 1, 'mine')", "return string[1]"),
    ("table.insert(_G, 'mine')", "return _G[1]"),
    ("table.insert(getmetatable(_G), 'mine')", "return getmetatable(_G)[1]"),
    ("getmetatable('').__index = function() return 'mine' end", "return ('x').y"),
    ("table.insert(getmetatable(''), 'mine')", "return getmetatable('')[1]"),
    ("for _, t in pairs(_G) do if type(t) == 'table' then t.x = 'mine' end end", "return string.x"),
    ("local s = pairs(redis) local _, t = pairs(redis) t.call = 'mine'", "return type(redis.call)"),
    ("cjson.encode_sparse_array(true)", "return cjson.encode({[1000] = 1})"),
    ("cjson.encode_number_precision(3)", "return cjson.encode(1 / 3)"),
    ("cjson.new().encode_number_precision(3)", "return cjson.encode(1 / 3) .. cjson.new().encode(1 / 3)"),
    ("cjson.new().encode = function() return 'mine' end", "return cjson.new().encode(1)"),
    ("os.clock = 'mine'", "return type(os.clock)"),
    ("rawset(server, 'x', 'mine')", "return redis.x"),
    ("math.randomseed(99)", "return tostring(math.random())"),
    ("redis.setresp(3)", "return {true, false}"),
    ("collectgarbage('stop')", "return collectgarbage('step') and 1"),
    ("KEYS = nil ARGV = nil", "return {#KEYS, #ARGV}"),
    ("table.insert(KEYS, 'x') ARGV.x = 1", "return {#KEYS, ARGV.x}"),
    ("string.gmatch = nil", "return type(string.gmatch)"),
    ("coroutine.wrap(function() coroutine.yield() end)()", "return tostring(coroutine.running())"),
)

SPARSE: Final = "local t = {1, 2, 3, 4, " + ", ".join(f"[{5 << power}] = 1" for power in range(28)) + "} "
"""A small table whose length is huge."""
NEVER_END: Final = (
    "while true do end",
    "while true do pcall(function() while true do end end) end",
    "coroutine.wrap(function() while true do end end)()",
    "xpcall(function() while true do end end, function() while true do end end)",
    "xpcall(error, function() while true do end end)",
    "return setmetatable({}, {__index = function() while true do end end}).x",
    "table.sort({3, 2, 1}, function() while true do end end)",
    "('x'):gsub('x', function() while true do end end)",
    "('a'):rep(100000):find(('.-'):rep(9) .. 'b')",
    "while true do redis.pcall('PING') end",
    "while true do redis.log(3, 'x') end",
    "('a'):rep(100000):gsub(('a*'):rep(9) .. 'b', '')",
    "('a'):rep(60):match(('a?'):rep(60) .. ('a'):rep(60) .. 'b')",
    "for _ in ('a'):rep(100000):gmatch('(.*)(.*)%1%2b') do end",
    "('('):rep(2e6):find('%b()')",
    "('a'):rep(2e6):find(('a'):rep(1e6) .. 'b', 1, true)",
    "while true do (''):rep(2^31 - 1) end",
    "table.insert({}, -2^31, 1)",
    SPARSE + "while true do table.remove(t, 1) end",
    SPARSE + "while true do table.foreachi(t, math.randomseed) end",
    "local t = {} for i = 1, 1e5 do t[i] = -i end while true do table.sort(t) table.sort(t, rawequal) end",
    "local a, b = ('\\0'):rep(2e5) .. 'a', ('\\0'):rep(2e5) .. 'b' while a < b do end",
    "while true do collectgarbage() end",
    "local function f(n) for i = 1, n > 0 and 9 or 0 do coroutine.wrap(f)(n - 1) end end f(50)",
    "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
    "local function f() f() end xpcall(f, function() while true do end end) while true do end",
    "local function f() while true do pcall(f) end end f()",
    "local function f() while true do xpcall(f, f) end end f()",
    "load(function() while true do end end)",
    "while true do loadstring('return 1') end",
)

TOO_DEEP: Final = (
    "local function f() return 1 + f() end return f()",
    "local function f() return f() end return f()",
    "local t = setmetatable({}, {__index = function(t, k) return t[k] end}) return t.x",
    "local function f() return (('x'):gsub('x', f)) end return f()",
    "local function f() return coroutine.wrap(f)() end return f()",
    "local function f() table.sort({1, 2}, f) end f()",
    "return ('x'):rep(1e5):match(('x?'):rep(1e5))",
    "return cjson.decode(('['):rep(1e6))",
    "return cmsgpack.unpack(('\\145'):rep(1e6))",
    "local t = {} t[1] = t return cjson.encode(t)",
    "return assert(loadstring('return ' .. ('('):rep(1e6)))",
    "return unpack({}, -2^31, 2^31 - 1)",
    "return unpack({}, 2^31, 2^31 - 1)",
    "return unpack({}, 0/0, 2^31 - 1)",
    "return struct.pack('i99999999999', 1)",
)
"""Each of these overflows a stack or an integer unless something checks it."""

FILL: Final = "local t = {} local function fill() while true do t[#t + 1] = {1, 2, 3, 4} end end "
"""Long texts would take longer: Lua looks at some letters only when it tells them apart."""
TAKE_ALL_MEMORY: Final = (
    FILL + "fill()",
    FILL + "pcall(fill) while true do redis.pcall('SHORT') end",
    FILL + "pcall(fill) t[1], t[2], t[3] = nil while true do t[#t + 1] = redis.pcall('SHORT', #t) end",
    FILL + "pcall(fill) return t",
    FILL + "pcall(fill) return redis.sha1hex('x')",
    FILL + "pcall(fill) while true do loadstring('return 1') end",
    "local s = 'x' while true do s = s .. s end",
    "return ('x'):rep(1e9)",
    "local t = {} while true do t[#t + 1] = redis.call('LONG', #t) end",
    "local t = {} while true do t[#t + 1] = redis.pcall('LONG', #t) end",
    "local function f(...) return f(1, ...) end f()",
    "local t = {} while true do pcall(function() while true do t[#t + 1] = {1, 2, 3} end end) end",
    FILL + "while true do xpcall(fill, fill) end",
    FILL + "while true do coroutine.resume(coroutine.create(fill)) end",
    "local t = {} while true do t[#t + 1] = coroutine.wrap(function() coroutine.yield() end) "
    "t[#t](('x'):rep(5000):byte(1, -1)) end",
    "local t = {} t[1], t[2] = t, t return t",
    "local t = {1} for i = 1, 50 do t = {t, t} end return cjson.encode(t)",
    "local t = {('x'):rep(1e4)} for i = 2, 100 do t[i] = t end return cmsgpack.pack(t)",
)


def answer(command: list[bytes], protocol: int) -> Reply:
    """Reply with the last argument, padded to 5 MB for LONG and to 50 bytes otherwise, so that replies can differ."""
    return b"%-*b" % (5_000_000 if command[0] == b"LONG" else 50, command[-1])


def run(engine: Engine, *sources: str) -> list[Reply]:
    return [evaluate(engine, source, call=answer) for source in sources]


def test_lua_sandbox_blocks_access_to_files_processes_python_and_bytecode(engine: Engine) -> None:
    replies = run(engine, *(f"return {way}" for way in WAYS_OUT))
    assert [way for way, reply in zip(WAYS_OUT, replies, strict=True) if not isinstance(reply, ErrorReply)] == []
    assert not any(map(is_stopped, replies))
    assert run(engine, "\x1bLua")[0].text == b"ERR a script is text, not bytecode"


def test_failed_redis_call_raises_plain_lua_table_not_python_object(engine: Engine) -> None:
    kinds = "local ok, e = xpcall({}, function(e) return e end) return type(e)"
    assert run(engine, kinds.format("redis.call"), kinds.format("function() redis.call({}) end")) == [b"table"] * 2


def test_lua_script_cannot_leave_state_behind_for_next_script(engine: Engine) -> None:
    alone = [run(engine, look)[0] for _, look in LEAVES_BEHIND]
    after = [run(engine, change, look)[1] for change, look in LEAVES_BEHIND]
    assert after == alone
    assert not [reply for reply in after if reply == b"mine"]


@pytest.mark.slow
@pytest.mark.parametrize("source", NEVER_END, ids=itertools.count())
def test_endless_lua_script_yields_and_can_be_killed(engine: Engine, source: str) -> None:
    begun, replies = [], []
    slices = Sliced(lambda: bool(begun))
    call = lambda command, protocol: begun.append(command)  # noqa: E731
    assert slices.begin(lambda: replies.append(evaluate(engine, "redis.call('BEGUN'); " + source, call=call))), replies
    # Run enough slices to get past the script's setup code.
    for _ in range(60):
        assert slices.resume(), replies
    engine.kill(KILLED)
    while slices.resume():
        pass
    assert replies == [ErrorReply(KILLED)]
    assert run(engine, "return 3") == [3]


@pytest.mark.parametrize("source", TAKE_ALL_MEMORY, ids=itertools.count())
@pytest.mark.slow
def test_lua_script_exceeding_memory_limit_is_stopped_and_next_script_runs(engine: Engine, source: str) -> None:
    reply, following = run(engine, source, "return 2")
    assert is_stopped(reply), reply
    assert (reply.text, following) == (b"ERR not enough memory", 2)


@pytest.mark.parametrize("source", TOO_DEEP, ids=itertools.count())
def test_lua_stack_or_integer_overflow_is_an_ordinary_script_error(engine: Engine, source: str) -> None:
    reply, following = run(engine, source, "return 2")
    assert isinstance(reply, ErrorReply)
    assert following == 2


def test_too_deeply_nested_lua_reply_is_cut_off_with_stack_limit_error(engine: Engine) -> None:
    [reply] = run(engine, "local t = {} t[1] = t return t")
    for _ in range(350):
        [reply] = reply
    assert reply.text == b"ERR reached lua stack limit"


def test_loadstring_chunk_name_survives_lua_garbage_collection(engine: Engine) -> None:
    source = """
        for i = 1, 300 do
          local _, problem = loadstring(('local a = "' .. i .. '" '):rep(150) .. 'x x', '=name' .. i .. '\\0rest')
          if problem ~= 'name' .. i .. ":1: '=' expected near 'x'" then return problem end
          collectgarbage('step', i)
        end
    """
    assert run(engine, source) == [None]
