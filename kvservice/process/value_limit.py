"""Warns when `value_bytes_max` is larger than the values that a cluster can replicate.

A new cluster refuses such a setting (cluster/opening), and so does CONFIG SET on a member. A node of an existing
cluster only warns, because an upgrade or a new disk must not keep it from starting.

Guarantees: one warning each time the condition becomes true: at startup, or when a second voter is added.
Leaves to the caller: calling ``check`` periodically. dispatch/admission refuses commands that are too long.
"""

from __future__ import annotations

from kvservice.dispatch.replica import Replica
from kvservice.observability.logs import Event, Log
from kvservice.protocol.limits import CLUSTER_VALUE_BYTES_MAX
from kvservice.settings.config import Config
from kvservice.settings.values import format_size

log = Log("server")


class ValueLimit:
    """Compares this node's `value_bytes_max` with the cluster's limit."""

    def __init__(self, config: Config, replica: Replica) -> None:
        self._config = config
        self._replica = replica
        self._is_said = False

    def check(self) -> None:
        """Warn if the setting has become too large."""
        is_too_large = self._config.value_bytes_max > CLUSTER_VALUE_BYTES_MAX and not self._replica.node.is_sole_voter
        if is_too_large and not self._is_said:
            log.warning(
                Event.VALUE_LIMIT_NOT_CARRIED,
                text=f"value_bytes_max is {format_size(self._config.value_bytes_max)}, but a cluster of several voters "
                f"refuses values of more than {format_size(CLUSTER_VALUE_BYTES_MAX)}",
            )
        self._is_said = is_too_large
