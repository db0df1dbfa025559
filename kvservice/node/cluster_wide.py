"""The settings that the cluster can store, by their Redis names, and how a node changes them for its cluster.

The leader applies some of them for all, and each node applies some for itself. They go by their own settings while the
cluster has no value. The others decide what an entry does or a query answers, so only the cluster's value counts
(state_machine/tables/cluster_settings).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from kvservice.commands.internal.settings import CHANGE, ONLY_STORED
from kvservice.errors import RedanError
from kvservice.keyspace.events import NOTIFY, letters_of
from kvservice.node.config_names import DECIDED_BY_LEADER, REPLICATED_ONLY
from kvservice.node.setting_overrides import APPLIED_BY_EACH_NODE, fields_of, stored_value
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.search.defaults import SEARCH_DEFAULTS, parse_default
from kvservice.settings.config import Config

CLUSTER_WIDE: Final[Mapping[str, str]] = {
    name: name.replace("-", "_") for name in sorted({*DECIDED_BY_LEADER, *REPLICATED_ONLY})
} | {name: fields_of(name)[0] for name in sorted(APPLIED_BY_EACH_NODE)}
"""Each setting with its field of ``Config``, or the first of several."""
POLL_SECONDS: Final = 0.002
POLLS_MAX: Final = 500
"""A node that has not applied the change after this many polls goes on without waiting longer."""


def given_values(config: Config) -> dict[str, str | None]:
    """Return each setting as the cluster would store it; None if no flag, variable or file has given it."""
    return {name: _given(name, config) for name in CLUSTER_WIDE}


def _given(name: str, config: Config) -> str | None:
    if name in APPLIED_BY_EACH_NODE:
        return None if config.model_fields_set.isdisjoint(fields_of(name)) else stored_value(name, config)
    field = CLUSTER_WIDE[name]
    return _stored(name, getattr(config, field)) if field in config.model_fields_set else None


def _stored(name: str, value: object) -> str:
    text = "" if value is None else str(value)
    if name in SEARCH_DEFAULTS:
        return parse_default(name, text)
    return letters_of(text) if name == NOTIFY else text


def has_values(node: ThisNode, values: Mapping[str, str], *, stores_all: bool = False) -> bool:
    """Return whether ``change_for_cluster`` has taken effect, as far as this node has applied the log."""
    here = node.cluster_settings.values
    skipped = set() if stores_all else APPLIED_BY_EACH_NODE - here.keys()
    return all(here.get(name, "") == value for name, value in values.items() if name not in skipped)


def change_for_cluster(
    node: ThisNode,
    values: Mapping[str, str],
    after: Callable[[float, Callable[[], None]], object],
    then: Callable[[RedanError | None], None],
    *,
    stores_all: bool = False,
) -> None:
    """Change valid settings through the log; an empty value removes the cluster's.

    A setting that may differ between nodes only replaces a value that the cluster has, unless ``stores_all``.
    ``then`` gets the error, or None once this node has the values or somebody has changed them again.
    """
    replacing = {} if stores_all else {name: values[name] for name in values if name in APPLIED_BY_EACH_NODE}
    storing = {name: values[name] for name in values if name not in replacing}
    commands = [
        [CHANGE, *(text.encode() for pair in part.items() for text in pair), *option]
        for part, option in ((storing, []), (replacing, [ONLY_STORED]))
        if part
    ]
    found: list[Reply] = []

    def answered(replies: list[Reply]) -> None:
        found.append(replies[0])
        if len(found) < len(commands):
            return
        if errors := [reply.cause for reply in found if isinstance(reply, ErrorReply)]:
            then(errors[0])
        else:
            settle(POLLS_MAX)

    def settle(polls_left: int) -> None:
        if polls_left and not has_values(node, values, stores_all=stores_all):
            after(POLL_SECONDS, partial(settle, polls_left - 1))
        else:
            then(None)

    for command in commands:
        node.shards.change_shared(command, answered)
