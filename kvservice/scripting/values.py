"""Converts replies to Lua values, and what a script returns to a reply.

lua_host.h does the common conversions in C, and calls the functions here for the others.

Guarantees: no Python object reaches Lua except numbers, strings, booleans and tables of them.
Reference: the tables of "Data type conversion" in the Redis manual of scripts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from itertools import chain
from typing import Any, Final, TypeAlias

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

Call: TypeAlias = Callable[[list[bytes], int], Reply]
"""Runs a command of a script, and returns the reply that a client with this RESP version would get."""
LuaValue = Any
"""Bytes, a number, a boolean, None, or a table that ``MakeTable`` has made of a list or a dict."""
MakeTable = Callable[[object], LuaValue]

NO_ARGUMENTS: Final = ErrorReply(RequestError("Please specify at least one argument for this redis lib call"))
BAD_ARGUMENTS: Final = ErrorReply(RequestError("Lua redis lib command arguments must be strings or integers"))

_EXACT_BELOW: Final = 1 << 53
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


def command_of(arguments: Sequence[LuaValue]) -> list[bytes] | ErrorReply:
    """Return the arguments of redis.call as a command, or the reason why they are none."""
    if not arguments:
        return NO_ARGUMENTS
    if not set(map(type, arguments)) <= {bytes, int, float}:
        return BAD_ARGUMENTS
    return [each if type(each) is bytes else _text_of_number(each) for each in arguments]


def _text_of_number(value: float) -> bytes:
    if type(value) is int and -_EXACT_BELOW < value < _EXACT_BELOW:
        return b"%d" % value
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


def as_tables(reply: Reply, protocol: int) -> LuaValue:
    """Return a reply as a script sees it, with lists and dicts in place of tables."""
    return to_lua(reply, protocol, lambda table: table)


def to_lua(reply: Reply, protocol: int, make_table: MakeTable) -> LuaValue:
    """Return a reply as a script sees it."""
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
            return to_lua(reply.form(protocol), protocol, make_table)
        case _:
            return _structured(reply, protocol, make_table)


def _structured(reply: Reply, protocol: int, make_table: MakeTable) -> LuaValue:
    """Convert a reply that is a table in at least one of the protocol versions."""

    def elements(replies: list[Reply]) -> LuaValue:
        return make_table([each if type(each) is bytes else to_lua(each, protocol, make_table) for each in replies])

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
            members = {to_lua(each, protocol, make_table): True for each in reply}
            return make_table({b"set": make_table(members)})
        case dict() if protocol == 3:
            pairs = {
                to_lua(key, protocol, make_table): to_lua(value, protocol, make_table) for key, value in reply.items()
            }
            return make_table({b"map": make_table(pairs)})
        case dict():
            return elements(list(chain.from_iterable(reply.items())))
        case MapReply() if protocol == 3:
            return to_lua(dict(reply.pairs()), protocol, make_table)  # type: ignore[arg-type]  # two in each
        case MapReply():
            return elements(reply.pairs())
        case PairsReply() if protocol == 3:
            return elements(reply.pairs())
        case list() if type(reply) not in ENCODED_LISTS:
            return elements(reply)
        case _:
            raise TypeError(f"{type(reply).__name__} cannot be passed to a script")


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
            return error_reply_of(content)
        case b"double":
            return float(content)
        case b"verbatim":
            return Verbatim(content)
        case b"set":
            return SetReply([reply_of_parts(parts) for _ in range(content)])
        case _:
            return map_of([reply_of_parts(parts) for _ in range(2 * content)])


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
