"""Carries a restricted user's permissions with a search command, which names an index and no keys.

Admission cannot check such a command, because the name may stand for other keys by the time that it runs. Nor can the
command look up its user, because a node that replays it has none. So admission replaces the first argument with
``MARK`` and the msgpack of that argument and of the *scope*: the key prefixes that the user may access. The command
then checks the prefixes of the index against them.

Guarantees: a client that writes a scope itself gains nothing, because admission replaces that of a restricted user.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from msgspec import DecodeError, msgpack

MARK: Final = b"\0redan.scope\0"
Scope = tuple[bytes, ...]
ALL_KEYS: Final[Scope] = (b"",)
SCOPED_BYTES_MAX: Final = 256 * 1024
"""Room for thousands of prefixes. A client may write a scope itself, and decoding one cannot pause."""


def without_scope(argument: bytes) -> tuple[bytes, Scope]:
    """Return the first argument of a search command as the client sent it, and its scope."""
    if argument.startswith(MARK):
        if len(argument) > SCOPED_BYTES_MAX:
            return MARK, ()
        with suppress(DecodeError):
            return msgpack.decode(argument[len(MARK) :], type=tuple[bytes, Scope])
    return bytes(argument), ALL_KEYS


def with_scope(argument: bytes, scope: Sequence[bytes]) -> bytes:
    """Return the first argument with this scope, in place of any that it has."""
    return MARK + msgpack.encode((without_scope(argument)[0], scope))
