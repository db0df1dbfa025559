"""The C code of the Lua host gives the results of stock Lua, of the libraries written in Lua, and of plain models."""

from __future__ import annotations

import json
import operator
import random
import re
import struct
from functools import reduce
from itertools import takewhile
from unittest.mock import patch

import pytest
from lupa.lua51 import LuaRuntime

from kvservice.errors import RequestError
from kvservice.protocol.reply import (
    NULL_ARRAY,
    OK,
    ByProtocol,
    Coordinate,
    ErrorReply,
    MapReply,
    PairsReply,
    SetReply,
    Status,
    Verbatim,
)
from kvservice.scripting import engine as engine_module
from kvservice.scripting.host import IS_LUA_STATIC
from kvservice.scripting.values import as_tables, error_reply_of
from tests.harness.sizes import sized
from tests.kvservice.scripting.engines import evaluate, small_engine

SHOW = """
local function show(value)
  if type(value) == 'number' then return string.format('%.17g', value) end
  if type(value) == 'string' then return '"' .. value .. '"' end
  if type(value) == 'function' or type(value) == 'thread' then return type(value) end
  if type(value) ~= 'table' then return tostring(value) end
  local parts = {'#' .. #value}
  for key, element in pairs(value) do parts[#parts + 1] = show(key) .. '=' .. show(element) end
  return '{' .. table.concat(parts, ',') .. '}'
end
local function all(...) return select('#', ...) .. show({...}) end
local function try(f) return all(pcall(f)) end
"""
"""Shows values exactly, tables in the order of ``pairs``."""


WITHOUT_FAST_PATHS = {
    b"sandbox": {
        b"host.json_functions": b"function() return function() end, function() end end",
        b"host.msgpack_pack": b"function() end",
        b"host.msgpack_unpack": b"function() end",
        b"host.struct_functions": b"function(...) return ... end",
    },
    b"struct": {b"LEVEL_OF_SCRIPT = 4": b"LEVEL_OF_SCRIPT = 3"},
}


@pytest.fixture(scope="module")
def engines():
    """An engine as it is, and one in which cjson, cmsgpack and struct do all their work in Lua."""
    sources = dict(engine_module._sources())
    for name, replacements in WITHOUT_FAST_PATHS.items():
        for old, new in replacements.items():
            assert old in sources[name]
            sources[name] = sources[name].replace(old, new)
    in_lua = small_engine()
    # An engine opens a new state from time to time.
    in_lua._new_host = lambda opened=in_lua._new_host: with_sources(sources, opened)
    in_lua._close_host(may_pause=False)
    return small_engine(), in_lua


def with_sources(sources, open_host):
    with patch.object(engine_module, "_sources", lambda: sources):
        return open_host()


def in_plain_lua(source):
    function = LuaRuntime(encoding=None).compile(source.encode("latin-1"), name=b"@user_script")
    return lambda *arguments: function(*arguments)


PATTERN_PARTS = [
    *"aab1 .....^$()()[]%-*+?", "%a", "%d",
    "%s", "%W", "%p", "%x", "%u", "%l", "%c", "%z", "%.", "%1", "%2", "%0", "%b()",
    "%baa", "%f[a]", "%f[%W]", "%f", "%b",
    "[ab]", "[^a]", "[a-c%d]", "[]]", "[^]]", "[a-]", "[%]-]", "(a*)", "(.-)", "()",
    "a*", "b+", ".-", ".?", "\0", "\xe9",
]  # fmt: skip
PATTERN_CALLS = """
local s, p, r, n = ...
n = tonumber(n)
return table.concat({
  try(function() return all(s:find(p, n)) end), try(function() return all(s:find(p, n, true)) end),
  try(function() return all(string.match(s, p, n)) end), try(function() return all(s:gsub(p, r, n)) end),
  try(function() return all(s:gsub(p, {a = 1, b = false, [1] = 'one', ['1'] = {}})) end),
  try(function() return all(s:gsub(p, function(...) return ... ~= 'a' and all(...) end)) end),
  try(function() local t = {} for a, b in s:gmatch(p) do t[#t + 1] = all(a, b) end return t end),
}, '\\n')
"""


@pytest.mark.slow
def test_lua_string_pattern_functions_match_stock_lua(engine):
    rng = random.Random(1)
    lua = in_plain_lua(SHOW + PATTERN_CALLS)
    source = SHOW + PATTERN_CALLS.replace("= ...", "= unpack(ARGV)")
    for _ in range(sized(1250, 2500)):
        texts = (
            "".join(rng.choices("aaabb1 ().]-A\0\n\xe9", k=rng.randrange(9))),
            "".join(rng.choices(PATTERN_PARTS, k=rng.randrange(5))),
            "".join(rng.choices(["x", "%0", "%1", "%2", "%%", "%"], k=rng.randrange(3))),
            rng.choice(["", "", "", "0", "1", "2", "-2", "2.7", "-1.5", "20", "-20"]),
        )
        arguments = [text.encode("latin-1") for text in texts]
        assert evaluate(engine, source, *arguments) == lua(*arguments), texts


LIBRARY_CALLS = [
    "string.find()", "('x'):find()", "('x'):find('x', {})",
    "string.match('x', {})", "string.gmatch('x')", "('x'):gmatch()",
    "string.gsub('x', 'x')", "('x'):gsub('x', 'y', 'z')", "string.gsub(123, 2, 5)", "string.find(123, 2)",
    "('x'):rep(40):match(('(x)'):rep(33))", "('ab'):rep(9000):find(('ab'):rep(4000) .. 'c', 1, true)",
    "(('ab'):rep(9000) .. 'c'):find(('ab'):rep(4000) .. 'c', 3, true)", "('k:'):rep(900):match('(.*):(.*):(.*)x?$')",
    "string.rep()", "(''):rep(5)", "(''):rep('x')", "('ab'):rep(2)", "string.gfind('a b', '%a')()",
    "table.insert()", "table.insert(t)", "table.insert(t, 4)", "table.insert(t, 1, 4)", "table.insert(t, 9, 4)",
    "table.insert(t, -1, 4)", "table.insert(t, 'x', 4)", "table.insert(t, 1, 2, 3)", "table.insert(t, -20000, 4)",
    "table.insert(setmetatable(t, {}), 2, 4)", "table.remove()", "table.remove(t)", "table.remove(t, 1)",
    "table.remove(t, 0)", "table.remove(t, 4)", "table.remove({})", "table.remove(t, 'x')",
    "(function() local u = {} for i = 1, 2e4 do u[i] = i % 3 > 0 and i end "
    "return table.remove(u, 2), #u, u[2], u[3] end)()",
    "table.sort()", "table.sort(t)", "table.sort(t, 1)", "table.sort(t, function(a, b) return a > b end)",
    "table.sort({1, 'x'})", "table.sort({{}, {}})",
    "table.sort(t, rawequal)", "table.sort(t, function() error('x') end)",
    "table.sort({1, 2, 3, 4, 5}, function() return true end)",
    "table.foreach(t, math.max)", "table.foreachi(t, math.max)",
    "table.foreach(t)", "table.foreachi(t, function() end)", "table.foreach(1, type)",
    "coroutine.resume()", "coroutine.wrap()", "coroutine.wrap(type)", "coroutine.wrap(function() error('x') end)()",
    "coroutine.wrap(function() error({1}) end)()",
    "coroutine.wrap(function(...) coroutine.yield(...) end)(1, nil, 3, nil)",
    "coroutine.resume(coroutine.create(function(...) return ... end), 1, nil)",
    "coroutine.resume(coroutine.create(function() error('x') end))",
    "coroutine.wrap(function() return all(coroutine.resume(coroutine.running())) end)()",
    "coroutine.wrap(function() local o = coroutine.running() "
    "return coroutine.wrap(function() return all(coroutine.resume(o)) end)() end)()",
    "(function() local f = coroutine.wrap(function() end) f() f() end)()",
    "xpcall()", "xpcall(type)", "xpcall(function() return 1, nil end, type)", "xpcall(error, type)", "xpcall(error, 1)",
    "xpcall(function() error('x') end, function(e) return e, 2 end)", "xpcall(nil, tostring)",
    "unpack(t, 2)", "unpack(t, -1, 1)", "unpack(t, 3, 2)", "unpack(t, 2^31 - 1, 2^31 - 1)", "t[-2^31]",
]  # fmt: skip


def test_sandboxed_lua_library_functions_match_stock_lua(engine):
    different = []
    for call in LIBRARY_CALLS:
        source = f"{SHOW} local t = {{3, 1, 2}} return try(function() return (all({call})) end) .. show(t)"
        if (reply := evaluate(engine, source)) != (expected := in_plain_lua(source)()):
            different.append((call, reply, expected))
    assert different == []


NUMBERS = [
    *(sign * 2**power + offset
      for sign in (1, -1) for power in (0, 5, 7, 8, 15, 16, 31, 32, 53, 63) for offset in (-1, 0, 1)),
    0.5, -0.1, 1 / 3, 1e14, 1e14 - 1, -1e15, 1e-7, 1e300, 3.5e38, 5e-324, 1700000000123, -0.0,
]  # fmt: skip


def any_text(rng):
    length = rng.choice([0, 1, 3, 3, 8, 8, 31, 32, 255, 256, 1500])
    return "".join(rng.choices('abcdef "\\/\b\t\n\f\r\0\x01\x7f\xe9\u20ac\U0001f600', k=length))


def any_value(rng, depth=0):
    kind = rng.randrange(7 if depth < 3 else 4)
    if kind < 4:
        return [any_text(rng), rng.choice(NUMBERS), rng.random(), rng.choice([None, True, False])][kind]
    elements = [any_value(rng, depth + 1) for _ in range(rng.choice([0, 1, 2, 3, 5] if depth else [2, 15, 17]))]
    return elements if kind == 4 else {any_text(rng)[:5]: each for each in elements}


def damaged(rng, data, alphabet):
    """Return the data, in half of the cases with a byte changed, added or removed."""
    at = rng.randrange(len(data) + 1)
    if rng.random() < 0.5:
        return data
    return data[:at] + bytes(rng.choices(alphabet, k=rng.randrange(2))) + data[at + rng.randrange(2) :]


def packed(rng, value):
    """Encode as MessagePack, not always in the shortest form."""
    if value is None or isinstance(value, bool):
        return {None: b"\xc0", False: b"\xc2", True: b"\xc3"}[value]
    if isinstance(value, (int, float)):
        tag = rng.choice([*range(0xCA, 0xD4), 0x05, 0xF0])
        if tag == 0xCB and rng.random() < 0.8:
            return struct.pack(">Bd", tag, value)
        return bytes([tag]) + rng.randbytes({0xCA: 4, 0xCB: 8, 0x05: 0, 0xF0: 0}.get(tag, 1 << (tag & 3)))
    if isinstance(value, str):
        body, short, tag = value.encode(), 0xA0, 0xDA
        length = len(body)
    elif isinstance(value, list):
        body, short, tag, length = b"".join(packed(rng, each) for each in value), 0x90, 0xDC, len(value)
    else:
        body = b"".join(packed(rng, key or 1) + packed(rng, each) for key, each in value.items())
        short, tag, length = 0x80, 0xDE, len(value)
    heads = [struct.pack(">BH", tag, length), struct.pack(">BI", tag + 1, length)]
    heads += [bytes([short + length])] if length < 16 else []
    heads += [bytes([0xD9, length])] if tag == 0xDA and length < 256 else []
    return rng.choice(heads) + body


CODEC_CALLS = """
local ok, value = pcall(ARGV[1] == 'json' and cjson.decode or cmsgpack.unpack, ARGV[2])
return {all(ok, value), try(function() return (cjson.encode(value)) end), cmsgpack.pack(value)}
"""


@pytest.mark.slow
def test_cjson_and_cmsgpack_in_c_match_their_lua_versions_on_random_input(engines):
    rng = random.Random(2)
    decoded = 0
    for _ in range(400):
        value = any_value(rng)
        text = json.dumps(value, ensure_ascii=rng.random() < 0.5, indent=rng.choice([None, 1]))
        for arguments in (
            (b"json", damaged(rng, text.encode(), b'{}[],:"\\u0x1.eE+- tn\0')),
            (b"msgpack", damaged(rng, packed(rng, value), range(256))),
        ):
            compiled, in_lua = (evaluate(engine, SHOW + CODEC_CALLS, *arguments) for engine in engines)
            # Where damage has made a table a key, the order depends on its address.
            assert compiled == in_lua or (b"}=" in compiled[0] and b"}=" in in_lua[0]), arguments
            decoded += b"1=true" in compiled[0][:12]
    assert decoded > 400


@pytest.mark.slow
@pytest.mark.parametrize(
    "value",
    [
        "{1, nil, 3}", "{[20] = 1}", "{1, x = 2}",
        "{[1.5] = 1}", "{[true] = 1}", "{[1/0] = 1}", "type", "0/0", "1/0", "nil",
        "-1/(1/0)", "nested(16)", "nested(17)",
        "nested(63)", "nested(70)", "cjson.null", "('x'):rep(70000)", "long(70000)",
        "cjson.encode_number_precision(3) / 9",
        "cjson.encode_max_depth(2) and nested(3)", "setmetatable({1}, {__index = type})",
    ],
)  # fmt: skip
def test_cjson_and_cmsgpack_in_c_match_their_lua_versions_on_unusual_values(engines, value):
    source = f"""{SHOW}
        local function nested(depth) return depth == 0 and 1 or {{nested(depth - 1)}} end
        local function long(length) local t = {{}} for i = 1, length do t[i] = i % 7 end return t end
        local value = {value}
        return {{
          try(function() return (cjson.encode(cjson.decode(cjson.encode(value)))) end),
          cmsgpack.pack(value), cmsgpack.pack(cmsgpack.unpack(cmsgpack.pack(value))),
        }}"""
    compiled, in_lua = (evaluate(engine, source) for engine in engines)
    assert compiled == in_lua
    assert isinstance(compiled, list)


def any_reply(rng, depth=0):
    if depth > 2 or rng.random() < 0.5:
        return rng.choice([
            b"", b"text", 0, -5, 2**63 - 1, 2**64, 1.5, float("inf"),
            Coordinate(0.1), True, False, None, NULL_ARRAY, OK,
            Status(b"PONG"), ErrorReply(RequestError("no")), Verbatim(b"text"),
        ])  # fmt: skip
    elements = [any_reply(rng, depth + 1) for _ in range(rng.randrange(4))]
    names = [b"name%d" % number for number in range(len(elements))]
    flat = [each for pair in zip(names, elements, strict=True) for each in pair]
    return rng.choice(
        [elements, dict(zip(names, elements, strict=True)), SetReply(names), PairsReply(flat), MapReply(flat)]
    )


def returned(value, protocol):
    """Model the reply of a script that returns a value of ``as_tables``."""
    match value:
        case bool():
            return value if protocol == 3 else 1 if value else None
        case int() | float():
            return int(float(value)) if abs(float(value)) < 2**63 else -(2**63)
        case list():
            return [returned(each, protocol) for each in takewhile(lambda each: each is not None, value)]
        case {b"ok": text}:
            return Status(text)
        case {b"err": text}:
            return error_reply_of(text)
        case {b"double": number}:
            return float(number)
        case {b"verbatim_string": {b"string": text}}:
            return Verbatim(text)
        case {b"set": members}:
            return SetReply(members)
        case {b"map": pairs}:
            return {key: returned(each, protocol) for key, each in pairs.items() if each is not None}
    return value


def exactly(reply):
    """Return a reply in a form that compares types too, but not the order of maps and sets."""
    if isinstance(reply, dict):
        return {key: exactly(value) for key, value in reply.items()}
    if isinstance(reply, list):
        return type(reply), [*map(exactly, sorted(reply) if type(reply) is SetReply else reply)]
    return type(reply), reply.text if isinstance(reply, Verbatim) else repr(reply)


def test_replies_reach_a_script_as_as_tables_gives_them_and_return_as_modelled(engine):
    rng = random.Random(3)
    source = SHOW + "redis.setresp(ARGV[1] + 0) local reply = redis.pcall('X') return {show(reply), reply}"
    for _ in range(sized(750, 1500)):
        reply, protocol = [any_reply(rng)], rng.choice([2, 3])
        # The C code leaves all of a ByProtocol to as_tables.
        in_c, in_python = (
            evaluate(engine, source, b"%d" % protocol, call=lambda *_, given=given: given)
            for given in (reply, ByProtocol(reply, reply))
        )
        assert in_c[0] == in_python[0], (reply, protocol)
        assert exactly(in_c[1]) == exactly(returned(as_tables(reply, protocol), protocol)), (reply, protocol)


OPERANDS = ["0", "1", "-1", "7", "31", "32", "-33", "2.5", "-3.5", "255", "2^31", "-2^31", "2^32+5", "2^53", "-2^63"]
OPERANDS += ["2^63", "1e30", "1e300", "1/0", "0x12345678", "1e-42", "'12'"]


def bits_of(number):
    """Model how BitOp reads a number: it adds 2^52 + 2^51, and takes the low 32 bits of that double."""
    return struct.unpack("<II", struct.pack("<d", number + 2.0**52 + 2.0**51))[0]


def signed(bits):
    return (bits + 2**31) % 2**32 - 2**31


def hex_of(bits, count=8, *_):
    digits = (b"%08X" if signed(count) < 0 else b"%08x") % bits
    return digits[8 - min(abs(signed(count)), 8) :]


BIT_MODELS = {
    "band": lambda *each: reduce(operator.and_, each),
    "bor": lambda *each: reduce(operator.or_, each),
    "bxor": lambda *each: reduce(operator.xor, each),
    "lshift": lambda bits, count, *_: bits << count % 32,
    "rshift": lambda bits, count, *_: bits >> count % 32,
    "arshift": lambda bits, count, *_: signed(bits) >> count % 32,
    "rol": lambda bits, count, *_: (bits << 32 | bits) >> 32 - count % 32,
    "ror": lambda bits, count, *_: (bits << 32 | bits) >> count % 32,
    "tobit": lambda bits, *_: bits,
    "bnot": lambda bits, *_: ~bits,
    "bswap": lambda bits, *_: int.from_bytes(bits.to_bytes(4, "little"), "big"),
    "tohex": hex_of,
}


def test_lua_bit_library_matches_a_model(engine):
    rng = random.Random(4)
    bits = {operand: bits_of(in_plain_lua(f"return {operand} + 0")()) for operand in OPERANDS}
    for name, model in BIT_MODELS.items():
        calls = [rng.choices(OPERANDS, k=rng.choice([2, 2, 3])) for _ in range(150)]
        source = "return {" + ", ".join(f"bit.{name}({', '.join(call)})" for call in calls) + "}"
        for call, result in zip(calls, evaluate(engine, source), strict=True):
            expected = model(*map(bits.get, call))
            assert result == (expected if name == "tohex" else signed(expected)), (name, call)
    assert evaluate(engine, "return bit.tohex(-2)") == b"fffffffe"


@pytest.mark.slow
def test_struct_in_c_matches_its_lua_version(engines):
    rng, packed_count = random.Random(5), 0
    options = [*"bBhHiIlLTfdxs<> ", "i3", "I7", "i8", "I1", "c", "c2", "Bc0", "c0", *"bd" * 3]
    options += ["i9", "i0", "!4", "?"]
    for _ in range(3000):
        chosen = rng.choices(options, k=rng.randrange(5))
        texts = ["'ab'", "'abcd'", "''", "'a\\0b'", "5"]
        letters = re.sub(r"[^a-zA-Z]|x", "", "".join(chosen))
        values = [rng.choice(texts if letter in "sc" else [*OPERANDS, "2", "nil"]) for letter in letters]
        data = rng.choice([rng.randbytes(rng.randrange(30)), bytes(rng.choices(b"\0\2\xff", k=30))])
        source = f"""{SHOW} local format = ARGV[1] return {{
          try(function() return all(struct.pack({", ".join(["format", *values])})) end),
          try(function() return all(struct.unpack(format, ARGV[2], {rng.choice(["nil", "nil", 0, 2, 31, 99])})) end),
        }}"""
        compiled, in_lua = (evaluate(engine, source, "".join(chosen).encode(), data) for engine in engines)
        assert compiled == in_lua, (source[len(SHOW) :], chosen, data)
        packed_count += b"1=true" in compiled[0]
    assert packed_count > 1500


@pytest.mark.slow
@pytest.mark.skipif(not IS_LUA_STATIC, reason="only the linker can replace the string hash, and not in the Lua of lupa")
@pytest.mark.parametrize("size", [100, 3000])
def test_similar_long_lua_strings_rarely_collide_as_table_keys(engine, size):
    """`pairs` lists keys that share a hash in the reverse of the order in which they were added."""
    source = f"""
        local set, previous, reversed = {{}}, 0, 0
        for n = 100, 163 do set[('a'):rep({size}) .. n % 100 + 10 .. 'a'] = n end
        for _, n in pairs(set) do previous, reversed = n, reversed + (n == previous - 1 and 1 or 0) end
        return reversed"""
    assert evaluate(engine, source) < 15 < 25 < in_plain_lua(source)()


@pytest.mark.slow
def test_long_lua_strings_stay_interned_across_garbage_collection():
    source = """
        local kept, padding = {}, ('x'):rep(ARGV[1])
        for step = 1, 60000 do
          local n = step * 7919 % 3001
          local text = padding .. n
          if kept[n % 50] and kept[n % 50][1] == n and kept[n % 50][2] ~= text then return step end
          if step % 3 == 0 then kept[n % 50] = {n, text} end
          if text:sub(#padding + 1) ~= tostring(n) or text ~= padding .. n then return step end
        end
        return 0"""
    assert [evaluate(small_engine(), source, size) for size in (b"29", b"254", b"700")] == [0] * 3


def test_strings_convert_to_the_same_numbers_as_in_stock_lua(engine):
    source = "return string.format('%.17g %.17g', tonumber(ARGV[1]) or -1, tonumber(ARGV[1]) and ARGV[1] + 0 or -1)"
    expected = in_plain_lua("local ARGV = {...} " + source)
    rng = random.Random(1)
    for _ in range(sized(1000, 2000)):
        digits = "".join(rng.choices("0123456789", k=rng.randrange(22)))
        before, after = rng.choice(["", "", "", " ", "-", "0x"]), rng.choice(["", "", "", " ", ".5", "e3", "x"])
        text = (before + digits + after).encode()
        assert evaluate(engine, source, text) == expected(text), text
