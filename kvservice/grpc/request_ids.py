"""Request-id deduplication for gRPC calls: wraps a write so that retries with the same id apply it only once.

Guarantees: reads, and commands that dispatch will refuse, are left unchanged.
Leaves to the caller: nothing; a remembered reply looks the same as the first one.
Reference: commands/internal/request_ids, commands/internal/blocked_request_ids, state_machine/tables/request_ids;
google.aip.dev/155 (request identification).
"""

from __future__ import annotations

from functools import lru_cache

from kvservice.commands.internal import blocked_request_ids
from kvservice.commands.internal.request_ids import wrapped
from kvservice.errors import RequestError
from kvservice.grpc.status import InvalidField
from kvservice.protocol.table import Args, CommandTable, leaf
from kvservice.state_machine.tables.request_ids import ID_BYTES_MAX, prefix_for
from replication.feature_level import LEVEL_5


@lru_cache(maxsize=1024)
def owner_prefix(user: bytes, level: int) -> bytes:
    """Return what makes a request id that of one user; empty while some member would not understand it."""
    return prefix_for(user) if level >= LEVEL_5 else b""


def once(table: CommandTable, command: Args, request_id: str, field: str = "request_id", owner: bytes = b"") -> Args:
    """Wrap a write for deduplication by ``request_id``; return any other command as it is. Raise InvalidField."""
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
    if spec.blocking is not None and spec.blocking.may_wait(command):
        return blocked_request_ids.wrapped(owner + encoded, spec, command)
    return wrapped(table, owner + encoded, command)
