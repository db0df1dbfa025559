"""Normalizes replies for the history, so that a command has the same result alone, in MULTI and in a script.

A script returns replies as Lua sees them: a map becomes a flat array, and a float becomes a string. So does an integer
that Lua would round (simulation/scripters).
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from typing import cast

from kvservice.protocol.reply import ErrorReply, NullArray, Reply, Status
from kvservice.simulation.collection_models import ERROR, UNORDERED
from kvservice.simulation.history import Answer


def answer_of(command: Sequence[bytes], reply: Reply) -> Answer:
    """Convert a command's reply to the form that the models (simulation/models) return."""
    if isinstance(reply, dict):
        reply = [*chain.from_iterable(reply.items())]
    if not isinstance(reply, list):
        return int(reply) if command[0] == b"INCR" and isinstance(reply, bytes) else _plain(reply)
    parts = [cast("bytes | None", _plain(part)) for part in reply]
    width = UNORDERED.get(command[0], 0)
    if width:
        return tuple(chain.from_iterable(sorted(zip(*[iter(parts)] * width, strict=True))))
    return tuple(parts)


def _plain(reply: Reply) -> bytes | int | None:
    if isinstance(reply, Status):
        return reply.text
    if isinstance(reply, ErrorReply):
        return ERROR
    if isinstance(reply, float):
        return b"%.17g" % reply
    if isinstance(reply, NullArray):
        return None
    assert reply is None or isinstance(reply, (bytes, int)), f"a command answers {reply!r}"
    return reply


def answers_of(commands: Sequence[Sequence[bytes]], reply: Reply) -> list[Answer]:
    """Return one result per single-key command. MGET and MSET count as several such commands."""
    if len(commands) == 1:
        return [answer_of(commands[0], reply)]
    if isinstance(reply, list):
        return [answer_of(command, part) for command, part in zip(commands, reply, strict=True)]
    return [answer_of(commands[0], reply)] * len(commands)
