"""How much one command may put into the log, by the node's settings.

Guarantees: the limits decide only what is proposed. What an entry does never depends on them.
"""

from __future__ import annotations

from typing import Final

from kvservice.errors import RequestError
from kvservice.protocol.table import Args, CommandSpec
from kvservice.settings.config import Config
from kvservice.settings.size_limits import COMMAND_OVERHEAD_BYTES, MIB

CARRIED_BYTES_MAX: Final = 32 * MIB + COMMAND_OVERHEAD_BYTES
"""Every cluster takes a command of this size, so that a low ``value_bytes_max`` does not limit many small values."""
ALONE_BYTES_MAX: Final = 960 * MIB
"""Longest command on a single voter. A member that joins later must receive it in one message of at most 1 GiB."""


def too_long(spec: CommandSpec, args: Args, config: Config, *, is_alone: bool) -> RequestError | None:
    """Return the error for a command that is too long to replicate, or None. ``is_alone``: this is the only voter."""
    size = sum(map(len, args))
    if size <= CARRIED_BYTES_MAX:
        return None
    if is_alone:
        nodes, allowed, cause = "one node", ALONE_BYTES_MAX, ""
    else:
        allowed = max(CARRIED_BYTES_MAX, config.value_bytes_max + COMMAND_OVERHEAD_BYTES)
        nodes, cause = "a cluster", " (value-bytes-max)"
    if size <= allowed:
        return None
    name = spec.name if spec.counts_as is None else spec.counts_as.name
    return RequestError(f"'{name}' is {size} bytes long, and {nodes} takes commands of at most {allowed} bytes{cause}")
