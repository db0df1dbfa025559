"""Libraries of functions: what they register, and how they run. Texts of errors are those of redis-server."""

from __future__ import annotations

from typing import Final

import pytest

from kvservice.errors import RequestError
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.scripting.engine import Engine
from kvservice.scripting.task import Task
from kvservice.state_machine.tables.functions import FunctionDetails, Library

NAMED: Final = b"""#!lua name=lib
local function f(keys, args) return {keys[1], args[1]} end
redis.register_function{function_name='f', callback=f, flags={'no-writes', 'ALLOW-OOM'}, description='about f'}
redis.register_function('g', f)
"""
REFUSED: Final = {
    "return 1": "Missing library metadata",
    "#!lua name=lib": "Invalid library metadata",
    "#!lua\nreturn 1": "Library name was not given",
    "#!lua name=a-b\nreturn 1": "Library names can only contain letters, numbers, or underscores(_)",
    "#!lua name=a name=b\nreturn 1": "Invalid metadata value, name argument was given multiple times",
    "#!lua name=a x=b\nreturn 1": "Invalid metadata value given: x=b",
    "#!js name=a\nreturn 1": "Engine 'js' not found",
    "#!lua name=a\nreturn 1": "No functions registered",
    "#!lua name=a\nx x": "Error compiling function: user_function:2: '=' expected near 'x'",
}
REGISTERING: Final = {
    "redis.call('PING')": "user_function:2: Script attempted to access nonexistent global variable 'call'",
    "x = 1": "user_function:2: Attempt to modify a readonly table",
    "return KEYS": "user_function:2: Script attempted to access nonexistent global variable 'KEYS'",
    "redis.register_function('f')": "calling redis.register_function with a single argument is only applicable to Lua",
    "redis.register_function('f', 1)": "second argument to redis.register_function must be a function",
    "redis.register_function('f f', type)": "Library names can only contain letters, numbers, or underscores(_)",
    "for i = 1, 2 do redis.register_function('f', type) end": "Function already exists in the library",
    "redis.register_function{function_name='f', callback=type, flags={'x'}}": "unknown flag given",
    "redis.register_function{function_name='f'}": "redis.register_function must get a callback argument",
}
"""Beginnings of errors that registering ends with."""


def run(engine: Engine, source: bytes, function: bytes, *, keys: tuple[bytes, ...] = (), call: Reply = None) -> Reply:
    return engine.run(Task(source, function, list(keys), [b"a"], seed=1), lambda command, protocol: call)


def test_loading_function_library_returns_its_registered_functions(engine: Engine) -> None:
    flags = frozenset({"no-writes", "allow-oom"})
    functions = [FunctionDetails(b"f", b"about f", flags), FunctionDetails(b"g", None, frozenset())]
    assert engine.load_library(NAMED) == Library(b"lib", functions)


@pytest.mark.parametrize("source", REFUSED)
def test_invalid_function_library_is_rejected_with_redis_error_text(engine: Engine, source: str) -> None:
    with pytest.raises(RequestError) as refused:
        engine.load_library(source.encode())
    assert refused.value.text.startswith(REFUSED[source])


@pytest.mark.parametrize("body", REGISTERING)
def test_error_while_registering_functions_fails_library_load(engine: Engine, body: str) -> None:
    with pytest.raises(RequestError) as refused:
        engine.load_library(b"#!lua name=a\n" + body.encode())
    assert refused.value.text.startswith("Error registering functions: ERR " + REGISTERING[body])


@pytest.mark.parametrize("name", ["math", "string", "cjson", "os", "pairs", "pcall", "_G", "redis.REPL_ALL"])
def test_library_using_globals_at_load_time_is_rejected_unless_it_was_stored_earlier(engine: Engine, name: str) -> None:
    source = b"#!lua name=a\nlocal x = %b redis.register_function('f', function() return x and math.floor(1.5) end)"
    source %= name.encode()
    with pytest.raises(RequestError) as refused:
        engine.load_library(source, is_strict=True)
    assert refused.value.text == (
        "Error registering functions: ERR user_function:2: Script attempted to access nonexistent global variable "
        f"'{name.removeprefix('redis.')}'"
    )
    assert engine.load_library(source).name == b"a"
    assert run(engine, source, b"f") == 1


def test_function_library_may_use_valkey_server_global(engine: Engine) -> None:
    source = b"#!lua name=a\nserver.register_function('f', function() return server.call(string.upper('ping')) end)"
    assert engine.load_library(source, is_strict=True).name == b"a"
    assert run(engine, source, b"f", call=b"v") == b"v"


def test_function_cannot_call_saved_register_function_after_load(engine: Engine) -> None:
    source = b"#!lua name=a\nlocal add = redis.register_function add('f', function() add('g', type) end)"
    reply = run(engine, source, b"f")
    assert reply.text.startswith(b"ERR redis.register_function can only be called on FUNCTION LOAD command")


def test_lua_function_receives_keys_and_arguments_and_can_call_commands(engine: Engine) -> None:
    assert run(engine, NAMED, b"g", keys=(b"k",)) == [b"k", b"a"]
    calling = b"#!lua name=lib\nredis.register_function('f', function(keys) return redis.call('GET', keys[1]) end)"
    assert run(engine, calling, b"f", keys=(b"k",), call=b"v") == b"v"


def test_function_library_local_variables_keep_their_values_between_calls(engine: Engine) -> None:
    counting = b"#!lua name=lib\nlocal n = 0 redis.register_function('f', function() n = n + 1 return n end)"
    assert [run(engine, counting, b"f"), run(engine, counting, b"f")] == [1, 2]


def test_lua_function_error_includes_function_name_and_line(engine: Engine) -> None:
    failing = b"#!lua name=lib\nredis.register_function('f', function()\nerror('x') end)"
    reply = run(engine, failing, b"f")
    assert isinstance(reply, ErrorReply)
    assert reply.text == b"ERR user_function:3: x script: f, on @user_function:3."
    assert run(engine, failing, b"g") == ErrorReply(RequestError("Function not found"))


def test_running_lua_function_cannot_access_register_function_or_keys_global(engine: Engine) -> None:
    source = b"#!lua name=lib\nredis.register_function('f', function() %b end)"
    for body, text in (
        (b"redis.register_function('g', print)", b"ERR user_function:2: Script attempted to access nonexistent global"),
        (
            b"redis.register_function('g', type)",
            b"ERR user_function:2: attempt to call field 'register_function' (a nil value)",
        ),
        (b"return KEYS", b"ERR user_function:2: Script attempted to access nonexistent global variable 'KEYS'"),
    ):
        reply = run(engine, source % body, b"f")
        assert isinstance(reply, ErrorReply)
        assert reply.text.startswith(text)
