# cython: nonecheck=True
"""XREAD: reads the entries of some streams after given ids, and may block until there are some.

``Reading`` parses the arguments of XREADGROUP as well.

Guarantees: the errors of Redis, in the same order. A new entry goes to all clients that are blocked on it. Below
feature level 3, CLAIM and the id ``+`` are unknown words.
Leaves to the caller: blocking clients and timing them out (state_machine/tables/blocked_clients).
Reference: redis/src/t_stream.c, xreadCommand.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, TypeAlias

import cython

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer, upper
from kvservice.commands.base.blocking import TIMEOUT_MS_MAX
from kvservice.commands.base.collections import found, read
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.streams.ids import id_of, shown
from kvservice.commands.streams.repeats import check_repeats, read_again
from kvservice.errors import RequestError
from kvservice.keyspace.pausing import PIECE, pause
from kvservice.protocol.reply import NULL_ARRAY, MapReply, Reply
from kvservice.protocol.table import Args, Blocking, KeysAfter
from kvservice.state_machine.behaviour_levels import STREAMS_HAVE_REDIS_8_OPTIONS
from kvservice.state_machine.context import Context
from kvservice.structures import Stream
from kvservice.structures.entries import answered_after
from kvservice.structures.id_map import ALL
from replication.feature_level import NEWEST_LEVEL

NEW_IN_GROUP: Final = (
    "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
)
LAST: Final = b"$"
LAST_ENTRY: Final = b"+"

Word: TypeAlias = bytes
"""Unlike ``bytes``, it is no C type, and so allows the subclass that key finders get."""

command = CommandGroup("stream")


class Reading:
    """The parsed arguments of XREAD or XREADGROUP."""

    def __init__(self, args: Args, level: int = NEWEST_LEVEL) -> None:
        self.block_ms: int | None = None
        """How long it blocks; 0 means for ever, and None not at all."""
        self.claim_ms: int | None = None
        """With CLAIM, how long a pending entry must have been idle."""
        self.count = ALL
        """The most entries to return from each stream."""
        self.group: bytes | None = None
        self.consumer = b""
        self.keeps_pending = True
        """Whether delivered entries become pending; False with NOACK."""
        self.keys: Sequence[bytes] = ()
        self.ids_at = 0
        """Where the ids begin, one for each key."""
        of_group: cython.bint = upper(args[0]) == b"XREADGROUP"
        self._read(args, of_group, level)

    def _read(self, args: Args, of_group: cython.bint, level: cython.int) -> None:
        at: cython.Py_ssize_t = 1
        last: cython.Py_ssize_t = len(args) - 1
        while at <= last:
            word: bytes = upper(args[at])
            if word == b"STREAMS" and at < last:
                self._read_streams(args, at + 1, of_group)
                break
            if word == b"COUNT" and at < last:
                at += 1
                self.count = max(0, integer(args[at])) or ALL
            elif word == b"BLOCK" and at < last:
                at += 1
                self.block_ms = _block_ms_of(args[at])
            elif word == b"GROUP" and at + 1 < last:
                _check_option(word, of_group)
                self.group, self.consumer = args[at + 1], args[at + 2]
                at += 2
            elif word == b"NOACK":
                _check_option(word, of_group)
                self.keeps_pending = False
            elif word == b"CLAIM" and at < last and level >= STREAMS_HAVE_REDIS_8_OPTIONS:
                _check_option(word, of_group)
                at += 1
                self.claim_ms = _claim_ms_of(args[at])
            else:
                raise RequestError(SYNTAX_ERROR)
            at += 1
        if not self.keys:
            raise RequestError(SYNTAX_ERROR)
        if of_group and self.group is None:
            raise RequestError("Missing GROUP option for XREADGROUP")

    def _read_streams(self, args: Args, first: cython.Py_ssize_t, of_group: cython.bint) -> None:
        count: cython.Py_ssize_t = len(args) - first
        if count % 2:
            name, mark = ("xreadgroup", ">") if of_group else ("xread", "$")
            raise RequestError(
                f"Unbalanced '{name}' list of streams: for each stream key an ID or '{mark}' must be specified."
            )
        self.ids_at = first + count // 2
        self.keys = args[first : self.ids_at]


@cython.cfunc
def _check_option(word: bytes, of_group: cython.bint) -> None:
    if not of_group:
        option = word.decode()
        raise RequestError(f"The {option} option is only supported by XREADGROUP. You called XREAD instead.")


@cython.cfunc
def _block_ms_of(text: Word) -> int:
    milliseconds = integer(text, "timeout is not an integer or out of range")
    if milliseconds < 0:
        raise RequestError("timeout is negative")
    if milliseconds > TIMEOUT_MS_MAX:
        raise RequestError("timeout is out of range")
    return milliseconds


@cython.cfunc
def _claim_ms_of(text: Word) -> int:
    milliseconds = integer(text, "min-idle-time is not an integer or out of range")
    if milliseconds < 0:
        raise RequestError("min-idle-time must be a positive integer")
    return milliseconds


def keys_after_streams(args: Args) -> Sequence[bytes]:
    """Return the keys of an XREAD or XREADGROUP; none if its arguments are invalid."""
    try:
        return Reading(args).keys
    except RequestError:
        return ()


def block_ms_of(args: Args) -> int:
    """Return how long an XREAD or XREADGROUP waits; 0 = for ever."""
    return Reading(args).block_ms or 0


def waits(args: Args) -> bool:
    """Return whether an XREAD or XREADGROUP has BLOCK and valid arguments."""
    try:
        return Reading(args).block_ms is not None
    except RequestError:
        return False


def _with_ids(ctx: Context, args: Args) -> Args:
    """Return an XREAD with the last id of each stream in place of ``$``."""
    reading = Reading(args)
    ids = [*args[reading.ids_at :]]
    for position, key in enumerate(reading.keys):
        if ids[position] == LAST:
            stream = found(ctx, key, Stream)
            ids[position] = b"0-0" if stream is None else shown(stream.last_id)
    return [*args[: reading.ids_at], *ids]


@command(
    "xread [COUNT=count:integer] [BLOCK=milliseconds:integer] STREAMS=streams(key:0+ id+)", "readonly blocking",
    keys="RO access", since="5.0.0", complexity="O(N) where N is the number of entries returned",
    find_keys=keys_after_streams,
    blocking=Blocking(b"stream", block_ms_of, keys_after_streams, waits=waits, fixed=_with_ids),
    more_keys=(KeysAfter("STREAMS", 1, last=-1, limit=2),),
)  # fmt: skip
def xread(ctx: Context, args: Args) -> Reply:
    """Returns new entries of streams, and can block until there are some."""
    level = ctx.level
    reading: Reading = Reading(args, level)
    with_new: list[tuple[bytes, Stream, int]] = []
    at: cython.Py_ssize_t
    for at, key in enumerate(reading.keys):
        text = args[reading.ids_at + at]
        stream = read(ctx, key, Stream)
        if text == b">":
            raise RequestError(NEW_IN_GROUP)
        if text == LAST_ENTRY and level >= STREAMS_HAVE_REDIS_8_OPTIONS:
            if stream is not None and (last_id := stream.entries.last) is not None:
                with_new.append((key, stream, last_id - 1))
        elif text != LAST:
            known = id_of(text)
            if stream is not None and (stream.entries.last or 0) > known:
                with_new.append((key, stream, known))
    if len(with_new) > 1:
        check_repeats(ctx, read_again(with_new, reading.count))
    reply = MapReply()
    for key, stream, known in with_new:
        reply += (key, entries_after(ctx, stream, known, reading.count))
    return reply or NULL_ARRAY


def entries_after(ctx: Context, stream: Stream, known: int, count: int) -> list[Reply]:
    """Return up to ``count`` entries after an id, for a read-only command. Hot path."""
    return in_pieces(partial(answered_after, stream.entries), known, count, ctx)


def in_pieces(
    read_after: Callable[[int, int], list[Reply]], after_id: int, count: int, ctx: Context | None = None
) -> list[Reply]:
    """Return ``read_after(after_id, count)``, the entries after an id, reading them in pieces with pauses between.

    With a ``ctx``, the number of entries so far is announced to it before each pause.
    """
    entries = read_after(after_id, min(count, PIECE))
    got = len(entries)
    while got == PIECE and len(entries) < count:
        if ctx is not None:
            ctx.expect(len(entries))
        pause()
        last: Any = entries[-1]
        piece = read_after(id_of(last[0]), min(count - len(entries), PIECE))
        entries += piece
        got = len(piece)
    return entries
