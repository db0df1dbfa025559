"""Request-id deduplication for gRPC calls: wraps a write so that retries with the same id apply it only once.

A retry carries the age of its first attempt (state_machine/tables/retries). The client has measured that before the
retry set out, so its time on the way is added: the call's timeout, and at least DELAY_MS_MIN.

Guarantees: reads, and commands that dispatch will refuse, are left unchanged.
Leaves to the caller: nothing; a remembered reply looks the same as the first one.
Reference: commands/internal/request_ids, commands/internal/blocked_request_ids, state_machine/tables/request_ids;
google.aip.dev/155 (request identification).
"""

from __future__ import annotations

from functools import lru_cache
from math import ceil, inf
from typing import Final, Literal, NamedTuple, Protocol

from google.protobuf.duration_pb2 import Duration

from kvservice.commands.internal import blocked_request_ids
from kvservice.commands.internal.request_ids import wrapped
from kvservice.errors import RequestError
from kvservice.grpc.status import InvalidField
from kvservice.protocol.table import Args, CommandTable, leaf
from kvservice.state_machine.tables.request_ids import ID_BYTES_MAX, prefix_for
from kvservice.state_machine.tables.retries import as_retry

DELAY_MS_MIN: Final = 5000
"""Several retransmissions of TCP. With more, a cluster that forgets ids within seconds would refuse every retry."""


class Retriable(Protocol):
    """A request that may be a retry."""

    @property
    def request_age(self) -> Duration:
        """The time since the first attempt was sent."""

    def HasField(self, field_name: Literal["request_age"], /) -> bool:  # noqa: N802 - protobuf's name
        """Return whether the request is a retry."""


class Retry(NamedTuple):
    """A retry, at the moment at which this node has received it."""

    age_ms: int
    """As the client has measured it."""
    timeout_s: float
    """What is left of the call's timeout; infinite if it has none."""
    now_ms: int
    """The log's time."""

    def logged_id(self, request_id: bytes) -> bytes:
        """Return the id with the retry's age."""
        delay_ms = DELAY_MS_MIN if self.timeout_s == inf else max(DELAY_MS_MIN, ceil(self.timeout_s * 1000))
        return as_retry(request_id, self.age_ms + delay_ms, self.now_ms)


def age_ms_of(request: Retriable) -> int:
    """Return the time since a retry's first attempt was sent; 0 for a first attempt. Raise InvalidField."""
    if not request.HasField("request_age"):
        return 0
    age = request.request_age
    if age.seconds < 0 or age.nanos < 0:
        raise InvalidField("request_age", "must not be negative")
    return age.seconds * 1000 + age.nanos // 1_000_000 + 1


@lru_cache(maxsize=1024)
def owner_prefix(user: bytes) -> bytes:
    """Return what makes a request id that of one user."""
    return prefix_for(user)


def once(
    table: CommandTable,
    command: Args,
    request_id: str,
    field: str = "request_id",
    owner: bytes = b"",
    retry: Retry | None = None,
) -> Args:
    """Wrap a write for deduplication; return any other command as it is. Raise InvalidField."""
    if not request_id:
        return command
    encoded = request_id.encode()
    if len(encoded) > ID_BYTES_MAX:
        raise InvalidField(field, f"must be at most {ID_BYTES_MAX} bytes long, got {len(encoded)}")
    spec = table.find_any(command[0])
    if spec is None:
        return command
    try:
        spec = leaf(spec, command)
    except RequestError:
        return command
    if not (spec.is_write and spec.is_data):
        return command
    logged_id = owner + encoded if retry is None else retry.logged_id(owner + encoded)
    if spec.blocking is not None and spec.blocking.may_wait(command):
        return blocked_request_ids.wrapped(logged_id, spec, command)
    return wrapped(table, logged_id, command, spec)
