"""What scripts get beyond the API of Redis 7.0. The expected replies are those of Redis 8.8 or Valkey 9.1."""

from __future__ import annotations

import pytest

from kvservice.protocol.reply import ErrorReply
from tests.kvservice.scripting.engines import evaluate

TOO_MANY = b"ERR user_script:1: too many results to unpack"
ANSWERS = {
    "return server == redis": 1,
    "return {server.call('a', 'b'), server.sha1hex('') == redis.sha1hex('')}": [2, 1],
    "return {type(server.SERVER_NAME), type(server.VALKEY_VERSION_NUM)}": [b"string", b"number"],
    "local t = {} for name in pairs(os) do t[#t + 1] = name end return t": [b"clock"],
    "local began = os.clock() while os.clock() - began < 0.002 do end return os.clock() > 0": 1,
    "return os.time()": b"ERR user_script:1: attempt to call field 'time' (a nil value)",
    "return #string.dump(function() return 1 end)": 102,
    "return string.dump(tostring)": b"ERR user_script:1: unable to dump given function",
    "return string.dump(1)": b"ERR user_script:1: bad argument #1 to 'dump' (function expected, got number)",
    "local c = cjson.new() c.encode_max_depth(1) return {cjson.encode({{1}}), pcall(c.encode, {{1}})}": [
        b"[[1]]", None, b"Cannot serialise, excessive nesting (2)",
    ],
    "cjson.encode_max_depth(5) return cjson.new().new().encode_max_depth()": 1000,
    "local c = cjson.new() c.x = 1 return {c.x, c.decode('[null]')[1] == cjson.null, c._NAME}": [1, 1, b"cjson"],
    "return unpack({}, 'x')": b"ERR user_script:1: bad argument #2 to 'unpack' (number expected, got string)",
    "return unpack({}, nil, false)": b"ERR user_script:1: bad argument #3 to 'unpack' (number expected, got boolean)",
    "return collectgarbage('step', {})":
        b"ERR user_script:1: bad argument #2 to 'collectgarbage' (number expected, got table)",
}  # fmt: skip


def answer(engine, source, call=lambda command, _protocol: len(command)):
    reply = evaluate(engine, source, call=call)
    return reply.text.partition(b" script: ")[0] if isinstance(reply, ErrorReply) else reply


def test_lua_globals_added_after_redis_7_behave_as_in_redis_8_or_valkey_9(engine):
    assert {source: answer(engine, source) for source in ANSWERS} == ANSWERS


@pytest.mark.parametrize(("range_", "count_max"), [("", 7999), (", 1", 7998), (", 1, #t", 7997)])
def test_lua_unpack_has_same_argument_limit_as_redis(engine, range_, count_max):
    source = "local t = {} for i = 1, %d do t[i] = i end return redis.call('MGET', unpack(t" + range_ + "))"
    echo = lambda command, _protocol: command[1:]  # noqa: E731
    for count in 3999, 4000, 4001, count_max:
        assert answer(engine, source % count, echo) == [b"%d" % (number + 1) for number in range(count)]
    assert answer(engine, source % (count_max + 1), echo) == TOO_MANY


def test_lua_scripts_see_the_redis_version(engine):
    assert answer(engine, "return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}") == [b"7.4.5", 0x070405]


def test_lua_double_reply_preserves_negative_zero(engine):
    assert repr(answer(engine, "return {{double = 0}, {double = 1 / -math.huge}}")) == "[0.0, -0.0]"
    assert repr(answer(engine, "redis.setresp(3) return redis.call('ZSCORE')", lambda *_call: -0.0)) == "-0.0"
