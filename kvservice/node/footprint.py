"""The memory of the process and of its clients at one moment, for INFO. Redis samples these ten times a second."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from kvservice.protocol.session import SESSION_BYTES, Session


class Footprint(NamedTuple):
    """One measurement."""

    turn: int
    """The turn of the event loop in which it was made; 0 if turns are not counted."""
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
