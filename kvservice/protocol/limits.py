"""Limits on the memory that one connection can make the parser hold.

Guarantees: a connection holds at most one incomplete command: ``query_buffer_bytes_max`` of arguments (each counted
with ``ARGUMENT_OVERHEAD_BYTES``) plus one header line of ``INLINE_BYTES_MAX``.
Leaves to the caller: the key size limit (dispatch); ``maxclients``, the idle timeout and output buffers (gateway); and
the limit for all connections together (node/client_buffers).
Reference: redis/src/networking.c and server.h (PROTO_INLINE_MAX_SIZE, proto-max-bulk-len, client-query-buffer-limit).
"""

from __future__ import annotations

from typing import Final

INLINE_BYTES_MAX: Final = 64 * 1024
"""Longest inline command and longest header line; Redis's PROTO_INLINE_MAX_SIZE."""

MULTIBULK_LENGTH_MAX: Final = 1024 * 1024
"""The maximum number of arguments, as in Redis before 7.0. Later versions allow 2^31 - 1, in effect no limit."""

UNAUTHENTICATED_ARGUMENTS_MAX: Final = 10
UNAUTHENTICATED_BULK_BYTES_MAX: Final = 16_384
"""Limits for a connection that has not authenticated, the same as in Redis."""

BULK_LENGTH_MAX: Final = 2**31 - 1
"""A greater length is malformed, and not merely above the configured limit."""

BULK_BYTES_FLOOR: Final = 1024
"""``bulk_bytes_max`` is never below this, so that shorter chunks need no check of their arguments."""

ARGUMENT_OVERHEAD_BYTES: Final = 48
"""Memory overhead of a short ``bytes``: a 33-byte object header, the allocator's rounding and a list slot."""

HELD_PER_RECEIVED_MAX: Final = 9
"""The worst-case memory per received byte: an empty argument is six bytes on the wire and counts as 48."""


class Limits:
    """The configurable limits. All connections share one object, so that CONFIG SET takes effect immediately."""

    __slots__ = ("bulk_bytes_max", "query_buffer_bytes_max")

    def __init__(
        self, bulk_bytes_max: int = 16 * 1024 * 1024, query_buffer_bytes_max: int = 1024 * 1024 * 1024
    ) -> None:
        """Raises ValueError if ``bulk_bytes_max`` is below ``BULK_BYTES_FLOOR``."""
        if bulk_bytes_max < BULK_BYTES_FLOOR:
            raise ValueError(f"bulk_bytes_max is {bulk_bytes_max}, the minimum is {BULK_BYTES_FLOOR}")
        self.bulk_bytes_max = bulk_bytes_max
        self.query_buffer_bytes_max = query_buffer_bytes_max
