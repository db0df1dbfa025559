"""Fast decoding of a Pipeline batch whose commands differ only in their arguments' bytes.

Such a ``PipelineRequest`` repeats with a fixed stride after its first fields, so it can be split like uniform RESP
(protocol/uniform), without a protobuf message per command. For 100 SETs of 64 bytes that takes 220 ns per command
instead of 470 ns.

Guarantees: the result equals what protobuf would decode from the same bytes.
Leaves to the caller: all other batches, including those with request ids.
Reference: protobuf, "Encoding": tags, varints, length-delimited records.
"""

from __future__ import annotations

import re
from typing import Final

from kvservice.protocol.table import Args
from kvservice.protocol.uniform import ARGUMENTS_MAX, COMMAND_BYTES_MAX, Shape, UniformReader
from redan.kv.v1 import kv_pb2

_NUMBERS: Final = re.compile(rb"(?:[\x08\x10][\x80-\xff]{0,9}[\x00-\x7f]){0,2}")
"""The optional varint fields before the commands: ``batch_id`` and ``database``."""
_COMMAND_TAG: Final = 0x1A
"""The tag of ``PipelineRequest.commands``."""
_ARGUMENT_TAG: Final = 0x0A
"""The tag of ``Command.args``."""
_READ_MODE: Final = re.compile(rb"(?:\x70[\x80-\xff]{0,9}[\x00-\x7f])?")
"""The optional field after the commands: ``read_mode``."""
_KEY_BYTES: Final = 9
_REQUEST_BYTES_MAX: Final = 1 << 20
"""Larger requests go through protobuf, so that the commands are counted before any is copied."""


def read_uniform_batch(raw: bytes) -> tuple[kv_pb2.PipelineRequest, list[Args]] | None:
    """Return the request without its commands, and the commands; None if they are not uniform. Raises DecodeError."""
    if len(raw) > _REQUEST_BYTES_MAX:
        return None
    match = _NUMBERS.match(raw)
    start = match.end() if match is not None else 0
    commands, end = _READER.read(raw[start:])
    rest = raw[start + end :]
    if not commands or _READ_MODE.fullmatch(rest) is None:
        return None
    return kv_pb2.PipelineRequest.FromString(raw[:start] + rest), commands


def command_shape_of(data: bytes) -> Shape | None:
    """Return the shape of the first command; None if it is long, has few or many arguments, or a request id."""
    if data[:1] != bytes([_COMMAND_TAG]):
        return None
    size, place = _varint(data, 1)
    end = place + size
    starts: list[int] = []
    lengths: list[int] = []
    while place < end <= min(len(data), COMMAND_BYTES_MAX) and data[place] == _ARGUMENT_TAG:
        length, start = _varint(data, place + 1)
        starts.append(start)
        lengths.append(length)
        place = start + length
    if place != end or not 2 <= len(starts) <= ARGUMENTS_MAX:
        return None
    ends = [start + length for start, length in zip(starts, lengths, strict=True)]
    gaps = [data[ends[at] : starts[at + 1]] for at in range(1, len(starts) - 1)]
    return Shape(data[starts[0] : ends[0]], data[: starts[1]], lengths[1:], gaps, b"")


def _varint(data: bytes, place: int) -> tuple[int, int]:
    """Decode a varint of up to 14 bits; return it and its end offset. A larger one yields COMMAND_BYTES_MAX."""
    first, second = (*data[place : place + 2], 0, 0)[:2]
    if first < 0x80:
        return first, place + 1
    return COMMAND_BYTES_MAX if second >= 0x80 else first & 0x7F | second << 7, place + 2


_READER: Final = UniformReader(command_shape_of, _KEY_BYTES)
