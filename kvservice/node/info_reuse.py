"""What INFO keeps for its further calls in the same turn of the event loop."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import NamedTuple

from kvservice.protocol.session import SESSION_BYTES, Session


@dataclass
class Printed:
    """The values of an INFO."""

    state: tuple[object, ...]
    """Its sections, and what else must be unchanged for another call to use the values."""
    commands: int
    """How many commands had run before the last call that used the values."""
    values: list[int | float | str | None]
    format: str = ""
    """The text without the fields that each call reads itself; made for the second call."""


class Footprint(NamedTuple):
    """The memory of the process and of its clients. Redis samples these ten times a second."""

    turn: int
    """The turn of the event loop in which it was measured; 0 if turns are not counted."""
    clients: int
    input_bytes_max: int
    output_bytes_max: int
    client_bytes: int
    resident_bytes: int


def footprint_of(turn: int, sessions: Collection[Session], resident_bytes: int) -> Footprint:
    """Measure the buffers of all clients."""
    inputs = [session.input_bytes for session in sessions]
    outputs = [session.output_buffer_bytes for session in sessions]
    total = SESSION_BYTES * len(sessions) + sum(inputs) + sum(outputs)
    return Footprint(turn, len(sessions), max(inputs, default=0), max(outputs, default=0), total, resident_bytes)
