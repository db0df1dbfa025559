"""Replies of commands as values of Lua, and what a script returned as a reply.

Guarantees: no object of Python reaches Lua but numbers, texts, truth values and tables of them.
Leaves to the caller: calling Lua.
Reference: the tables of "Data type conversion" in the Redis manual of scripts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from itertools import chain
from typing import Any, Final

from kvservice import errors
from kvservice.errors import RedanError, RequestError
from kvservice.protocol.encoding import format_double
from kvservice.protocol.reply import ErrorReply, MapReply, NullArray, PairsReply, Reply, SetReply, Status, Verbatim

LuaValue = Any
"""Bytes, numbers, truth values, None, and tables that lupa made."""
MakeTable = Callable[[object], LuaValue]

EXACT_BELOW: Final = 1 << 53
"""Lua has doubles only."""
_INTEGER_LIMIT: Final = 1 << 63
_VALUE_BYTES: Final = 80
"""A small table, or the head of a string and its place in one."""
_PREFIXES_MAX: Final = 256
_KNOWN: Final = {
    kind.resp_prefix: kind
    for kind in vars(errors).values()
    if isinstance(kind, type) and issubclass(kind, RequestError) and kind.resp_prefix != RequestError.resp_prefix
}


def command_of(arguments: Sequence[LuaValue]) -> list[bytes]:
    """Return what a script gave to redis.call as a command; raises RequestError."""
    if not arguments:
        raise RequestError("Please specify at least one argument for this redis lib call")
    for each in arguments:
        if type(each) is not bytes:
            return [each if type(each) is bytes else _text_of_number(each) for each in arguments]
    return [*arguments]


def _text_of_number(value: LuaValue) -> bytes:
    if type(value) is int and -EXACT_BELOW < value < EXACT_BELOW:
        return b"%d" % value
    if type(value) not in (int, float):
        raise RequestError("Lua redis lib command arguments must be strings or integers")
    return format_double(float(value))


def bytes_in_lua(reply: Reply) -> int:
    """Return about how much memory Lua needs for a reply."""
    if isinstance(reply, bytes):
        return len(reply) + _VALUE_BYTES
    if isinstance(reply, list):
        return _VALUE_BYTES + sum(map(bytes_in_lua, reply))
    if isinstance(reply, dict):
        return _VALUE_BYTES + sum(map(bytes_in_lua, chain.from_iterable(reply.items())))
    return len(reply.text) + _VALUE_BYTES if isinstance(reply, (Status, ErrorReply, Verbatim)) else _VALUE_BYTES


def to_lua(reply: Reply, protocol: int, make_table: MakeTable) -> LuaValue:
    """Return a reply as a script sees it, or for a status or an error its text and which of both it is."""
    if type(reply) is list:
        return _element(reply, protocol, make_table)
    match reply:
        case bytes():
            return reply
        case bool():
            return reply if protocol == 3 else int(reply)
        case int():
            return reply if -_INTEGER_LIMIT <= reply < _INTEGER_LIMIT else float(reply)
        case None | NullArray():
            # In a table nil would be a hole: with version 3 it is one, as in Redis.
            return None if protocol == 3 else False
        case Status():
            return reply.text, b"status"
        case ErrorReply():
            return reply.text, b"error"
        case _:
            return _element(reply, protocol, make_table)


def _element(reply: Reply, protocol: int, make_table: MakeTable) -> LuaValue:
    """Return a reply as it stands inside a table."""

    def elements(replies: list[Reply]) -> LuaValue:
        return make_table([each if type(each) is bytes else _element(each, protocol, make_table) for each in replies])

    match reply:
        case Status():
            return make_table({b"ok": reply.text})
        case ErrorReply():
            return make_table({b"err": reply.text})
        case float():
            return make_table({b"double": reply}) if protocol == 3 else format_double(reply)
        case Verbatim():
            if protocol == 2:
                return reply.text
            return make_table({b"verbatim_string": make_table({b"format": b"txt", b"string": reply.text})})
        case SetReply() if protocol == 3:
            members = {_element(each, protocol, make_table): True for each in reply}
            return make_table({b"set": make_table(members)})
        case dict() if protocol == 3:
            pairs = {
                _element(key, protocol, make_table): _element(value, protocol, make_table)
                for key, value in reply.items()
            }
            return make_table({b"map": make_table(pairs)})
        case dict():
            return elements(list(chain.from_iterable(reply.items())))
        case MapReply() if protocol == 3:
            return _element(dict(reply.pairs()), protocol, make_table)  # type: ignore[arg-type]  # two in each
        case MapReply():
            return elements(reply.pairs())
        case PairsReply() if protocol == 3:
            return elements(reply.pairs())
        case list():
            return elements(reply)
        case _:
            return to_lua(reply, protocol, make_table)


def from_lua(value: LuaValue) -> Reply:
    """Return a text or a number, as a script returned it, as a reply."""
    if type(value) is bytes:
        return value
    if type(value) is bool:
        return value
    # A number is cut to its whole part, and one that has none in 64 bits becomes the least, as on x86.
    return int(value) if -_INTEGER_LIMIT <= value < _INTEGER_LIMIT - 1 else -_INTEGER_LIMIT


def reply_of_parts(parts: Iterator[LuaValue]) -> Reply:
    """Return the reply that the next parts describe: a kind, and its content or how many follow."""
    kind, content = next(parts), next(parts)
    match kind:
        case b"value":
            return from_lua(content)
        case b"null":
            return None
        case b"array":
            return [reply_of_parts(parts) for _ in range(content)]
        case b"status":
            return Status(content)
        case b"error":
            return ErrorReply(error_of(content))
        case b"double":
            return float(content)
        case b"verbatim":
            return Verbatim(content)
        case b"set":
            return SetReply([reply_of_parts(parts) for _ in range(content)])
        case _:
            return {_hashable(reply_of_parts(parts)): reply_of_parts(parts) for _ in range(content)}


def _hashable(key: Reply) -> Reply:
    """Return the key of a map; tables of Lua may have tables as keys, which no client could look up."""
    return key if isinstance(key, (bytes, int, float, Status)) else None


def error_of(line: bytes) -> RedanError:
    """Return the error that is answered with a line: its first word is the prefix."""
    prefix, _, text = line.decode("utf-8", "surrogateescape").partition(" ")
    return _class_of(prefix)(text)


@lru_cache(_PREFIXES_MAX)
def _class_of(prefix: str) -> type[RedanError]:
    known = RequestError if prefix == RequestError.resp_prefix else _KNOWN.get(prefix)
    return known or type("ScriptError", (RequestError,), {"resp_prefix": prefix, "reason": "SCRIPT_ERROR"})
