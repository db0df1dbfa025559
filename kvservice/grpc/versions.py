"""Reads a key together with its version, for the gRPC and HTTP APIs.

Guarantees: the version and the content are read atomically. Reading a version that was read recently writes nothing to
the log. The content is read with the standard command for its type, so the caller's ACL must allow that command.
Leaves to the caller: providing a session with the right database, and validating the key.
Reference: commands/internal/versions.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from kvservice.commands.internal.txn import composed
from kvservice.commands.internal.versions import GIVE, LOOK, NO_KEY
from kvservice.errors import Overloaded
from kvservice.grpc.commands import list_of, succeeded
from kvservice.grpc.session import ApiSession
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, CommandTable

READS: Final[dict[bytes, list[bytes]]] = {
    b"string": [b"GET"],
    b"hash": [b"HGETALL"],
    b"list": [b"LRANGE", b"0", b"-1"],
    b"set": [b"SMEMBERS"],
    b"zset": [b"ZRANGE", b"0", b"-1", b"WITHSCORES"],
    b"stream": [b"XRANGE", b"-", b"+"],
    b"ReJSON-RL": [b"JSON.GET"],
}
"""For each type, the command that reads the whole value, and the arguments that follow the key."""
TRIES_MAX: Final = 8
"""One attempt may find that the key has lost its version. The others are for a key whose type changes meanwhile."""


class Versioned(NamedTuple):
    """A key's version, type and content at one point in time."""

    version: int
    type_name: bytes
    content: Reply
    log_index: int
    """Where the first look at the key ran. A later step may write a version, and so run in the middle of an entry."""


async def read_version(session: ApiSession, key: bytes) -> Versioned:
    """Return the version and the type of a key, without its content."""
    version, type_name = await _run(session, [LOOK, key])
    log_index = session.answered_index
    if version is None:
        version, type_name = await _run(session, [GIVE, key])
    return Versioned(version, type_name, None, log_index)


async def read_with_version(session: ApiSession, table: CommandTable, key: bytes) -> Versioned:
    """Return a key of any type with its version. Raise Overloaded if its type changes all the time."""
    version, type_name = await _run(session, [LOOK, key])
    log_index = session.answered_index
    ask = LOOK
    for _ in range(TRIES_MAX):
        if version == NO_KEY:
            return Versioned(version, type_name, None, log_index)
        ask = GIVE if version is None else ask
        read_as = type_name
        name, *rest = READS[read_as]
        commands: list[Args] = [[ask, key], [name, key, *rest]]
        _has_held, (found, content) = await _run(session, composed([], [*map(table.spec_for, commands)], commands, []))
        version, type_name = list_of(found)
        if version is not None and type_name == read_as:
            return Versioned(version, type_name, succeeded(content), log_index)
    raise Overloaded("the type of the key changed during every attempt to read it")


async def _run(session: ApiSession, command: Args) -> list[Any]:
    [reply] = await session.run([command])
    return list_of(reply)
