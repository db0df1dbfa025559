"""Converts the `wait` field of a blocking call to a Redis timeout.

Guarantees: the timeout is finite.
Leaves to the caller: the call's deadline, which also ends the wait.
"""

from __future__ import annotations

from google.protobuf.duration_pb2 import Duration

from kvservice.grpc.commands import ttl_ms


def seconds_of(wait: Duration) -> bytes:
    """Return a wait as the time-out of a command, in seconds. Raise InvalidField unless it is greater than zero."""
    milliseconds = ttl_ms(wait, "wait")
    return b"%d.%03d" % divmod(milliseconds, 1000)
