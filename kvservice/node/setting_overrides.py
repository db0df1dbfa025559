"""Puts the cluster's values of settings in place of a node's own, and restores those when the cluster drops its values.

Guarantees: the node's settings stay valid. Size limits that conflict with its other ones are left as they are.
Leaves to the caller: acting on the changed fields (node/this_node).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from pydantic import ValidationError

from kvservice.node.config_names import DECIDED_BY_LEADER
from kvservice.observability.logs import Event, Log
from kvservice.settings.config import Config
from kvservice.settings.redis_names import REDIS_SETTINGS
from kvservice.settings.size_limits import DERIVED_SETTINGS

PERCENTILES: Final = "latency-tracking-info-percentiles"
"""CONFIG SET changes it on all nodes too, but it is no field of ``Config``."""
OUTPUT_LIMITS: Final = "client-output-buffer-limit"
APPLIED_BY_EACH_NODE: Final = frozenset(
    {
        "acllog-max-len", OUTPUT_LIMITS, "client-query-buffer-limit", "flow-control", "latency-monitor-threshold",
        "latency-tracking", "maxclients", "proto-max-bulk-len", "shutdown-timeout", "slowlog-log-slower-than",
        "slowlog-max-len", "tcp-keepalive", "timeout", "tracking-table-max-keys",
    }
)  # fmt: skip
"""Settings that may differ between nodes. CONFIG SET changes them on all, because a client may reach any node."""
NEVER_STORED: Final = frozenset({"loglevel", "protected-mode"})
"""Settings that CONFIG SET changes on the nodes that are up, until they restart.

The log level must be adjustable without a leader. A stored ``protected-mode no`` would open every machine that joins
the cluster or restores its backup.
"""
_PUBSUB_FIELDS: Final = ("pubsub_buffer_bytes_max", "pubsub_buffer_bytes_soft", "pubsub_buffer_seconds")
_SIZE_FIELDS: Final = frozenset({"value_bytes_max", "query_buffer_bytes_max"})
"""The only ones that can conflict with another setting."""

log = Log("server")


def fields_of(name: str) -> tuple[str, ...]:
    """Return the fields of ``Config`` that CONFIG SET changes under a name."""
    return _PUBSUB_FIELDS if name == OUTPUT_LIMITS else (REDIS_SETTINGS[name].field,)


def stored_value(name: str, config: Config) -> str:
    """Return a setting as the cluster stores it: one word for each of its fields."""
    if name == OUTPUT_LIMITS:
        return " ".join(str(getattr(config, field)) for field in _PUBSUB_FIELDS)
    return REDIS_SETTINGS[name].write(config)


class SettingOverrides:
    """The settings of one node that the cluster overrides."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._own: dict[str, object] = {}
        """The node's own value of each overridden field."""
        self._derived: set[str] = set()
        """Those among them that followed from other settings, and are to do so again."""

    def follow(self, decided: Mapping[str, str]) -> frozenset[str]:
        """Apply the cluster's values, given by their Redis names. Return the fields that have changed."""
        config = self._config
        wanted: dict[str, object] = {}
        for name in sorted(decided.keys() & (DECIDED_BY_LEADER | APPLIED_BY_EACH_NODE)):
            wanted.update(zip(fields_of(name), decided[name].split(), strict=True))
        for field in wanted.keys() - self._own.keys():
            self._own[field] = getattr(config, field)
            if field in DERIVED_SETTINGS - config.model_fields_set:
                self._derived.add(field)
        changes = self._own | wanted
        if not changes:
            return frozenset()
        before = {field: getattr(config, field) for field in changes}
        derived_again = self._derived - wanted.keys()
        config.model_fields_set.difference_update(derived_again)
        try:
            config.change({field: value for field, value in changes.items() if field not in derived_again})
        except ValidationError as conflict:
            log.warning(Event.SETTINGS_CONFLICT, error=conflict.errors()[0]["msg"])
            config.model_fields_set.update(derived_again)
            changes = {field: value for field, value in changes.items() if field not in _SIZE_FIELDS}
            config.change(changes)
        for field in changes.keys() - wanted.keys():
            del self._own[field]
            self._derived.discard(field)
        return frozenset(field for field, old in before.items() if getattr(config, field) != old)
