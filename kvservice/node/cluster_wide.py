"""The settings that are equal on all nodes, by their Redis names, and how a node changes them for its cluster.

The leader applies some of them for all, and goes by its own settings while the cluster has no value. The others decide
what an entry does or a query answers, so only the cluster's value counts (state_machine/tables/cluster_settings).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from kvservice.commands.internal.settings import CHANGE
from kvservice.errors import RedanError
from kvservice.keyspace.events import NOTIFY, letters_of
from kvservice.node.config_names import DECIDED_BY_LEADER, REPLICATED_ONLY
from kvservice.node.setting_overrides import APPLIED_BY_EACH_NODE, PERCENTILES
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.search.defaults import SEARCH_DEFAULTS, parse_default
from kvservice.settings.config import Config
from replication.feature_level import LEVEL_3, LEVEL_7, LEVEL_8

CLUSTER_WIDE: Final[Mapping[str, str]] = {
    name: name.replace("-", "_") for name in sorted({*DECIDED_BY_LEADER, *REPLICATED_ONLY})
}
"""Each setting with its field of ``Config``."""
SHARED_LEVEL: Final = 2
"""The feature level from which cluster-wide settings are part of the replicated state."""
POLL_SECONDS: Final = 0.002
POLLS_MAX: Final = 500
"""A node that has not applied the change after this many polls goes on without waiting longer."""


def given_values(config: Config) -> dict[str, str | None]:
    """Return each setting as the cluster would store it; None if no flag, variable or file has given it."""
    return {
        name: _stored(name, getattr(config, field)) if field in config.model_fields_set else None
        for name, field in CLUSTER_WIDE.items()
    }


def _stored(name: str, value: object) -> str:
    text = "" if value is None else str(value)
    if name in SEARCH_DEFAULTS:
        return parse_default(name, text)
    return letters_of(text) if name == NOTIFY else text


def level_needed(name: str, value: str) -> int:
    """Return the feature level below which a member would fail to apply a value, or would ignore it."""
    if name in APPLIED_BY_EACH_NODE or name == PERCENTILES:
        return LEVEL_8
    if name in SEARCH_DEFAULTS:
        return LEVEL_7
    return LEVEL_3 if (name, value) == ("busy-reply-threshold", "0") else SHARED_LEVEL


def has_values(node: ThisNode, values: Mapping[str, str]) -> bool:
    """Return whether these are the cluster's values, as far as this node has applied the log."""
    here = node.cluster_settings.values
    return all(here.get(name, "") == value for name, value in values.items())


def change_for_cluster(
    node: ThisNode,
    values: Mapping[str, str],
    after: Callable[[float, Callable[[], None]], object],
    then: Callable[[RedanError | None], None],
) -> None:
    """Change valid settings through the log; an empty value removes the cluster's.

    ``then`` gets the error, or None once this node has the values or somebody has changed them again.
    """

    def answered(replies: list[Reply]) -> None:
        if isinstance(replies[0], ErrorReply):
            then(replies[0].cause)
        else:
            settle(POLLS_MAX)

    def settle(polls_left: int) -> None:
        if polls_left and not has_values(node, values):
            after(POLL_SECONDS, partial(settle, polls_left - 1))
        else:
            then(None)

    node.shards.change_shared([CHANGE, *(text.encode() for pair in values.items() for text in pair)], answered)
