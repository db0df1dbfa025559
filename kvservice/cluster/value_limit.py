"""Warns when `value_bytes_max` is set higher than a cluster can replicate before all its members are upgraded.

Guarantees: one warning each time the condition becomes true.
Leaves to the caller: calling ``check`` periodically. dispatch/entry_sizes refuses commands that are too long.
"""

from __future__ import annotations

from kvservice.dispatch.entry_sizes import OLD_CLUSTER_VALUE_BYTES_MAX, UNTIL_UPGRADED
from kvservice.dispatch.status import ReplicaStatus
from kvservice.observability.logs import Event, Log
from kvservice.settings.config import Config
from kvservice.settings.values import format_size
from kvservice.state_machine.machine import Machine
from replication.feature_level import LEVEL_5

log = Log("server")


class ValueLimit:
    """Compares this node's `value_bytes_max` with the cluster's limit."""

    def __init__(self, config: Config, machine: Machine, status: ReplicaStatus) -> None:
        self._config = config
        self._machine, self._status = machine, status
        self._is_said = False

    def check(self) -> None:
        """Warn if the setting has become too large."""
        is_too_large = (
            self._machine.level < LEVEL_5
            and "value_bytes_max" in self._config.model_fields_set
            and self._config.value_bytes_max > OLD_CLUSTER_VALUE_BYTES_MAX
            and not self._status.node.is_sole_voter
        )
        if is_too_large and not self._is_said:
            log.warning(
                Event.VALUE_LIMIT_NOT_CARRIED,
                text=f"value_bytes_max is {format_size(self._config.value_bytes_max)}, but a cluster of several voters "
                f"refuses values of more than {format_size(OLD_CLUSTER_VALUE_BYTES_MAX)} {UNTIL_UPGRADED}",
            )
        self._is_said = is_too_large
