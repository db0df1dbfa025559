"""Gives the cluster the cluster-wide settings that have changed on this node since its last start.

The entry is that of CONFIG SET, so the newer of the two wins. cluster/settings_record decides what has changed. The
founders of a cluster also give it those of their settings of which only the cluster's value counts.

Guarantees: until the cluster has a changed setting, this node goes by its own value, so it evicts nothing under an
older limit or policy. The entry is submitted ahead of every command of this node's clients, and again if it fails.
Leaves to the caller: calling ``start`` as soon as the node accepts data commands.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from kvservice.cluster.settings_record import SettingsRecord
from kvservice.dispatch.status import Timers
from kvservice.errors import OutcomeUnknownError, RedanError
from kvservice.node.audit import Change
from kvservice.node.cluster_wide import CLUSTER_WIDE, change_for_cluster, has_values
from kvservice.node.config_names import REPLICATED_ONLY
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.protocol.auditing import State
from kvservice.settings.config import Config
from kvservice.state_machine.shard_plan import HOME

RETRY_SECONDS: Final = 0.5

log = Log("cluster")


class ChangedSettings:
    """The changed settings of one start."""

    def __init__(
        self,
        config: Config,
        this_node: ThisNode,
        timers: Timers,
        record: SettingsRecord,
        in_thread: Callable[[Callable[[], None]], object],
    ) -> None:
        self._config = config
        self._this_node = this_node
        self._timers = timers
        self._record = record
        self._in_thread = in_thread
        this_node.prefer_settings(self._values())

    def _values(self) -> dict[str, str]:
        return {name: self._record.given[name] or "" for name in self._record.changed if name in CLUSTER_WIDE}

    def start(self) -> None:
        """Submit the changed settings, if there are any."""
        given = self._record.given
        unusual = [name for name, default in REPLICATED_ONLY.items() if given[name] not in (None, "", default)]
        # Any other shard joins a cluster that exists already.
        self._record.begin_serving(unusual if self._config.shard == HOME else ())
        self._in_thread(self._record.write)
        self._submit()

    def _submit(self) -> None:
        node, after = self._this_node, self._timers.after
        values = self._values()
        node.prefer_settings(values)

        def ended(change: Change, error: RedanError | None) -> None:
            change.end(error)
            # While a shard is down, the outcome stays unknown. Each further try could undo a later CONFIG SET.
            if error is None or (isinstance(error, OutcomeUnknownError) and has_values(node, values)):
                self._record.note_applied(values)
                self._in_thread(self._record.write)
                log.info(Event.SETTINGS_APPLIED, settings=sorted(values))
                self._submit()
            else:
                after(RETRY_SECONDS, self._submit)

        if values:
            shown = [text.encode() for pair in values.items() for text in pair]
            change = node.audit.begin_own("ApplySettings", shown, State.SETTINGS)
            change_for_cluster(node, values, after, partial(ended, change))
