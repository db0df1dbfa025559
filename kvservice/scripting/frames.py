"""What a node and its script process tell each other: frames of a kind and a body.

Layout: length of what follows in 4 bytes, low byte first; the kind in one byte; the body. A body of *values* is as in
protocol/reply_codec. The others are MessagePack, read and checked by one call for all scripts in them.

| kind | from | body |
|---|---|---|
| ``RUN`` | node | each source once; what the declared keys hold, or nil to ask for each command; the tasks |
| ``CHECK``, ``LOAD`` | node | values: source of a script to compile; of a library to load |
| ``ANSWER`` | node | values: the reply to a command |
| ``STATES`` | node | what keys hold (``near_keys.states_of``) |
| ``CALL`` | script process | the writes that ran here so far; a protocol version; a command for the node to run |
| ``LOOK`` | script process | values: keys that the node shall tell of |
| ``ENDED`` | script process | the replies of tasks, or of what else was asked; the writes that ran here for each |
| ``FULL`` | script process | no values: the script has taken all memory, and the process ends |
| ``LOG`` | script process | values: level and text |
| ``READY`` | script process | no values: it has started |

Guarantees: bytes that are no frames raise ValueError.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Annotated, Any, Final, Literal, TypeAlias

from msgspec import DecodeError, Meta
from msgspec.msgpack import Decoder, Encoder

from kvservice.protocol.reply import Reply
from kvservice.protocol.reply_codec import decode_replies, encode_replies
from kvservice.scripting.task import Task

RUN: Final = ord("R")
CHECK: Final = ord("K")
LOAD: Final = ord("F")
ANSWER: Final = ord("A")
STATES: Final = ord("S")
CALL: Final = ord("C")
LOOK: Final = ord("O")
ENDED: Final = ord("E")
FULL: Final = ord("M")
LOG: Final = ord("L")
READY: Final = ord("Y")
_KINDS: Final = frozenset({RUN, CHECK, LOAD, ANSWER, STATES, CALL, LOOK, ENDED, FULL, LOG, READY})

State: TypeAlias = tuple[bytes, int, int, Any, int]
"""A key, its slot, the code of its kind, its frozen value, and its deadline in ms or 0."""
Words: TypeAlias = Annotated[list[bytes], Meta(min_length=1)]
Writes: TypeAlias = list[Words]

_HEAD: Final = Struct("<IB")
HEAD_BYTES: Final = _HEAD.size
_encode: Final = Encoder().encode
_RUN: Final = Decoder(tuple[dict[bytes, bytes], list[State] | None, list[Task]])
_STATES: Final = Decoder(list[State])
_CALL: Final = Decoder(tuple[Writes, Literal[2, 3], Words])
_ENDED: Final = Decoder(tuple[bytes, list[Writes]])


def _framed(kind: int, body: bytes) -> bytes:
    return _HEAD.pack(len(body) + 1, kind) + body


def frame(kind: int, values: Sequence[Reply]) -> bytes:
    """Return a frame of values."""
    return _framed(kind, encode_replies(values))


def take_frame(received: bytearray, start: int) -> tuple[int, bytes, int] | None:
    """Return kind, body and end of the frame that begins at a position, or None while it is not whole."""
    head_end = start + HEAD_BYTES
    if len(received) < head_end:
        return None
    length, kind = _HEAD.unpack_from(received, start)
    if kind not in _KINDS or not length:
        raise ValueError(f"frames of kind {kind} and length {length} are unknown")
    end = head_end + length - 1
    if len(received) < end:
        return None
    return kind, bytes(received[head_end:end]), end


def values_in(body: bytes) -> list[Reply]:
    """Return the values of a frame that has such."""
    return decode_replies(body)


def run_frame(states: list[State] | None, tasks: Sequence[Task]) -> bytes:
    """Return the frame of tasks. Each names its source by a number, because a source may be long."""
    names = {source: b"%d" % at for at, source in enumerate({task.source for task in tasks})}
    named = [
        (names[task.source], task.function, task.keys, task.arguments, task.now_ms, task.seed, task.protocol,
         task.read_only)
        for task in tasks
    ]  # fmt: skip
    return _framed(RUN, _encode(({name: source for source, name in names.items()}, states, named)))


def run_in(body: bytes) -> tuple[list[State] | None, list[Task]]:
    """Return what ``run_frame`` was given."""
    sources, states, tasks = _RUN.decode(body)
    for task in tasks:
        task.source = sources[task.source]
    return states, tasks


def states_frame(states: list[State]) -> bytes:
    """Return the frame that tells of keys."""
    return _framed(STATES, _encode(states))


def states_in(body: bytes) -> list[State]:
    """Return what ``states_frame`` was given."""
    states: list[State] = _STATES.decode(body)
    return states


def call_frame(writes: Writes, protocol: int, command: list[bytes]) -> bytes:
    """Return the frame that asks for a command, which is to run behind some writes."""
    return _framed(CALL, _encode((writes, protocol, command)))


def call_in(body: bytes) -> tuple[Writes, int, list[bytes]]:
    """Return what ``call_frame`` was given."""
    try:
        call: tuple[Writes, int, list[bytes]] = _CALL.decode(body)
    except DecodeError as error:
        raise ValueError(f"no command: {error}") from error
    return call


def ended_frame(replies: Sequence[Reply], writes: Sequence[Writes]) -> bytes:
    """Return the frame of tasks that have ended."""
    return _framed(ENDED, _encode((encode_replies(replies), writes)))


def ended_in(body: bytes) -> tuple[list[Reply], list[Writes]]:
    """Return what ``ended_frame`` was given."""
    try:
        encoded, writes = _ENDED.decode(body)
    except DecodeError as error:
        raise ValueError(f"no replies and writes: {error}") from error
    replies = decode_replies(encoded)
    if len(replies) != len(writes):
        raise ValueError("each task has a reply and its writes")
    return replies, writes
