"""Reads a key together with its version, for the gRPC and HTTP APIs.

Guarantees: the version and the content are read atomically. Reading a version that was read recently writes nothing to
the log. The content is read with the standard command for its type, so the caller's ACL must allow that command.
Leaves to the caller: providing a session with the right database, and validating the key.
Reference: commands/internal/versions.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from kvservice.commands.internal.txn import composed
from kvservice.commands.internal.versions import GIVE, LOOK, NO_KEY
from kvservice.errors import Overloaded
from kvservice.grpc.commands import list_of, succeeded
from kvservice.grpc.session import ApiSession, Steps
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
    return await session.follow(version_steps(key, lambda: session.answered_index))


def version_steps(key: bytes, last_index: Callable[[], int]) -> Steps[Versioned]:
    """The commands of ``read_version``. ``last_index`` returns the log index of the last reply."""
    version, type_name = list_of((yield [LOOK, key]))
    log_index = last_index()
    if version is None:
        version, type_name = list_of((yield [GIVE, key]))
    return Versioned(version, type_name, None, log_index)


def content_steps(table: CommandTable, key: bytes, last_index: Callable[[], int]) -> Steps[Versioned]:
    """Return a key of any type with its version. Raise Overloaded if its type changes all the time."""
    version, type_name = list_of((yield [LOOK, key]))
    log_index = last_index()
    ask = LOOK
    for _ in range(TRIES_MAX):
        if version == NO_KEY:
            return Versioned(version, type_name, None, log_index)
        ask = GIVE if version is None else ask
        read_as = type_name
        name, *rest = READS[read_as]
        commands: list[Args] = [[ask, key], [name, key, *rest]]
        _has_held, (found, content) = list_of((yield composed([], [*map(table.spec_for, commands)], commands, [])))
        version, type_name = list_of(found)
        if version is not None and type_name == read_as:
            return Versioned(version, type_name, succeeded(content), log_index)
    raise Overloaded("the type of the key changed during every attempt to read it")
