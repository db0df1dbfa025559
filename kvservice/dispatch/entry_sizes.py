"""How much one command or script may put into the log, by the node's settings and the cluster's feature level.

Before feature level 5, a member may be one that receives an entry whole, so that a long one delays its heartbeats and
causes an election. The limits of version 0.2.0 apply until then.

Guarantees: the limits decide only what is proposed. What an entry does never depends on them.
"""

from __future__ import annotations

from typing import Final

from kvservice.errors import RequestError
from kvservice.protocol.table import Args, CommandSpec
from kvservice.settings.config import Config
from kvservice.settings.size_limits import COMMAND_OVERHEAD_BYTES, MIB, SMALL_VALUE_BYTES
from replication.feature_level import LEVEL_5

OLD_CLUSTER_VALUE_BYTES_MAX: Final = 32 * MIB
"""The largest value that a cluster can replicate before feature level 5."""
CARRIED_BYTES_MAX: Final = OLD_CLUSTER_VALUE_BYTES_MAX + COMMAND_OVERHEAD_BYTES
"""Every cluster takes a command of this size, whatever its settings and its level."""
ALONE_BYTES_MAX: Final = 960 * MIB
"""Longest command on a single voter. A member that joins later must receive it in one message of at most 1 GiB."""
UNTIL_UPGRADED: Final = "until every member is upgraded"


def too_long(spec: CommandSpec, args: Args, config: Config, level: int, *, is_alone: bool) -> RequestError | None:
    """Return the error for a command that is too long to replicate, or None. ``is_alone``: this is the only voter."""
    size = sum(map(len, args))
    if size <= CARRIED_BYTES_MAX:
        return None
    if is_alone:
        nodes, allowed, cause = "one node", ALONE_BYTES_MAX, ""
    elif level < LEVEL_5:
        nodes, allowed, cause = "a cluster", CARRIED_BYTES_MAX, f" {UNTIL_UPGRADED}"
    else:
        allowed = max(CARRIED_BYTES_MAX, config.value_bytes_max + COMMAND_OVERHEAD_BYTES)
        nodes, cause = "a cluster", " (value-bytes-max)"
    if size <= allowed:
        return None
    name = spec.name if spec.counts_as is None else spec.counts_as.name
    return RequestError(f"'{name}' is {size} bytes long, and {nodes} takes commands of at most {allowed} bytes{cause}")


def script_write_bytes_max(config: Config, level: int) -> int:
    """Return what the scripts of an entry may write together, and so one of them alone."""
    return config.script_write_bytes_max if level >= LEVEL_5 else min(config.script_write_bytes_max, SMALL_VALUE_BYTES)
