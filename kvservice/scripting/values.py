"""Converts replies to Lua values, and what a script returns to a reply.

lua_host.h does the common conversions in C, and calls the functions here for the others.

Guarantees: no Python object reaches Lua except numbers, strings, booleans and tables of them.
Reference: the tables of "Data type conversion" in the Redis manual of scripts.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from itertools import chain
from typing import Any, Final

from kvservice import errors
from kvservice.errors import RedanError, RequestError
from kvservice.protocol.encoding import format_double
from kvservice.protocol.long_reply import ENCODED_LISTS
from kvservice.protocol.reply import (
    ByProtocol,
    ErrorReply,
    MapReply,
    NullArray,
    PairsReply,
    Reply,
    SetReply,
    Status,
    Verbatim,
)

type Call = Callable[[list[bytes], int], Reply]
"""Runs a command of a script, and returns the reply that a client with this RESP version would get."""
LuaValue = Any
"""Bytes, a number, a boolean, None, or a list or a dict that stands for a table."""

NO_ARGUMENTS: Final = ErrorReply(RequestError("Please specify at least one argument for this redis lib call"))
BAD_ARGUMENTS: Final = ErrorReply(RequestError("Lua redis lib command arguments must be strings or integers"))

_INTEGER_LIMIT: Final = 1 << 63
_PREFIXES_MAX: Final = 256
_KNOWN: Final = {
    kind.resp_prefix: kind
    for kind in vars(errors).values()
    if isinstance(kind, type) and issubclass(kind, RequestError) and kind.resp_prefix != RequestError.resp_prefix
}


class _ListKey(list[LuaValue]):
    """A list as the key of a table. As in Lua, only its identity counts."""

    __slots__ = ()
    __hash__ = object.__hash__  # type: ignore[assignment]
    __eq__ = object.__eq__


class _DictKey(dict[LuaValue, LuaValue]):
    """Likewise a dict."""

    __slots__ = ()
    __hash__ = object.__hash__  # type: ignore[assignment]
    __eq__ = object.__eq__


def as_tables(reply: Reply, protocol: int) -> LuaValue:
    """Return a reply as a script sees it, with lists and dicts in place of tables."""
    match reply:
        case bytes() if type(reply) is bytes:
            return reply
        case bool():
            return reply if protocol == 3 else int(reply)
        case int():
            return reply if -_INTEGER_LIMIT <= reply < _INTEGER_LIMIT else float(reply)
        case None | NullArray():
            # In a table nil would be a hole: with version 3 it is one, as in Redis.
            return None if protocol == 3 else False
        case ByProtocol():
            return as_tables(reply.form(protocol), protocol)
        case _:
            return _structured(reply, protocol)


def _structured(reply: Reply, protocol: int) -> LuaValue:
    """Convert a reply that is a table in at least one of the protocol versions."""

    def elements(replies: list[Reply]) -> LuaValue:
        return [each if type(each) is bytes else as_tables(each, protocol) for each in replies]

    match reply:
        case Status():
            return {b"ok": reply.text}
        case ErrorReply():
            return {b"err": reply.text}
        case float():
            return {b"double": reply} if protocol == 3 else format_double(reply)
        case Verbatim():
            if protocol == 2:
                return reply.text
            return {b"verbatim_string": {b"format": b"txt", b"string": reply.text}}
        case SetReply() if protocol == 3:
            members = {_as_key(each): True for each in reply}
            return {b"set": members}
        case dict() if protocol == 3:
            pairs = {_as_key(key): as_tables(value, protocol) for key, value in reply.items()}
            return {b"map": pairs}
        case dict():
            return elements(list(chain.from_iterable(reply.items())))
        case MapReply() if protocol == 3:
            return as_tables(dict(reply.pairs()), protocol)  # type: ignore[arg-type]  # two in each
        case MapReply():
            return elements(reply.pairs())
        case PairsReply() if protocol == 3:
            return elements(reply.pairs())
        case list() if type(reply) not in ENCODED_LISTS:
            return elements(reply)
        case _:
            raise TypeError(f"{type(reply).__name__} cannot be passed to a script")


def _as_key(reply: Reply) -> LuaValue:
    """Convert a member of a set or a key of a map, which only RESP3 has. Some are tables, such as a status."""
    value = as_tables(reply, 3)
    if isinstance(value, dict):
        return _DictKey(value)
    return _ListKey(value) if isinstance(value, list) else value


def map_of(flat: list[Reply]) -> Reply:
    """Return alternating keys and values as a map."""
    return dict(zip(map(_hashable, flat[::2]), flat[1::2], strict=True))


def _hashable(key: Reply) -> Reply:
    """Return the key of a map; tables of Lua may have tables as keys, which no client could look up."""
    return key if isinstance(key, (bytes, int, float, Status)) else None


def error_reply_of(line: bytes) -> ErrorReply:
    """Return the error reply with this line, whose first word is the prefix."""
    prefix, _, text = line.decode("utf-8", "surrogateescape").partition(" ")
    return ErrorReply(_class_of(prefix)(text))


@lru_cache(_PREFIXES_MAX)
def _class_of(prefix: str) -> type[RedanError]:
    known = RequestError if prefix == RequestError.resp_prefix else _KNOWN.get(prefix)
    return known or type("ScriptError", (RequestError,), {"resp_prefix": prefix, "reason": "SCRIPT_ERROR"})
