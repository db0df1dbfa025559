"""The warning that `value_bytes_max` promises more than a cluster carries.

A new cluster refuses such a setting (cluster/opening), and so does CONFIG SET on a member. A node of a cluster that
exists only warns: an upgrade or a new disk must not keep it from starting.

Guarantees: the node says it once each time it becomes true: at the start, or with a second voter.
Leaves to the caller: calling ``look`` now and then. Commands that are too long are refused in dispatch/admission.
"""

from __future__ import annotations

from kvservice.dispatch.service import Service
from kvservice.observability.logs import Event, Log
from kvservice.protocol.limits import CLUSTER_VALUE_BYTES_MAX
from kvservice.settings.config import Config
from kvservice.settings.values import format_size

log = Log("server")


class ValueLimit:
    """Compares the setting of one node with what its cluster carries."""

    def __init__(self, config: Config, service: Service) -> None:
        self._config = config
        self._service = service
        self._is_said = False

    def look(self) -> None:
        """Warn if the setting has become too large."""
        is_too_large = self._config.value_bytes_max > CLUSTER_VALUE_BYTES_MAX and not self._service.node.is_sole_voter
        if is_too_large and not self._is_said:
            log.warning(
                Event.VALUE_LIMIT_NOT_CARRIED,
                text=f"value_bytes_max is {format_size(self._config.value_bytes_max)}, but a cluster of several voters "
                f"refuses values of more than {format_size(CLUSTER_VALUE_BYTES_MAX)}",
            )
        self._is_said = is_too_large
