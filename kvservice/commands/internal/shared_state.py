"""The state that all shards share: users and cluster-wide settings. It is part of each version of the plan.

Guarantees: only shard 0 changes it, and each change raises the plan's version. Without a plan nothing is added.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import msgpack
from msgspec.structs import replace

from kvservice.errors import PlanRefused
from kvservice.keyspace.events import NOTIFY
from kvservice.state_machine.behaviour_levels import PASSWORD_IS_REPLICATED
from kvservice.state_machine.context import Context
from kvservice.state_machine.shard_plan import HOME
from kvservice.state_machine.tables.cluster_settings import ClusterSettings
from kvservice.state_machine.tables.notifications import NotificationTable
from kvservice.state_machine.tables.registry import StateTables
from kvservice.state_machine.tables.shards import ShardTable
from kvservice.state_machine.tables.users import UserTable


def check_is_home(context: Context) -> None:
    """Raise PlanRefused on a shard that only copies the shared state."""
    if context.tables.of(ShardTable).number != HOME:
        raise PlanRefused(f"users and settings are changed on shard {HOME}")


def note_change(context: Context) -> None:
    """Raise the version of the plan, if there is one, so that the other shards copy the shared state."""
    table = context.tables.of(ShardTable)
    if table.plan is not None:
        table.plan = replace(table.plan, version=table.plan.version + 1)
        table.changed()


def change_settings(context: Context, pairs: Sequence[bytes]) -> None:
    """Apply alternating names and values."""
    settings, listening = context.tables.of(ClusterSettings), context.tables.of(NotificationTable)
    settings.change(pairs)
    letters = settings.values.get(NOTIFY, "")
    if letters != listening.letters:
        listening.notify(letters, context.clock.stamp_ms)


def encode_shared(tables: StateTables) -> bytes:
    """Return the shared state for ``copy_shared``."""
    return msgpack.encode((tables.of(UserTable).records(), tables.of(ClusterSettings).values))


def copy_shared(context: Context, encoded: bytes) -> None:
    """Replace the shared state with that of shard 0."""
    records, values = msgpack.decode(encoded)
    ours, theirs = context.tables.of(UserTable), UserTable()
    for record in records:
        theirs.load(record)
    if theirs.required and context.tables.level < PASSWORD_IS_REPLICATED:
        raise PlanRefused(f"the cluster's password needs feature level {PASSWORD_IS_REPLICATED} on this shard too")
    if (ours.revision, ours.rules, ours.required) != (theirs.revision, theirs.rules, theirs.required):
        ours.take(theirs)
    if values != (present := context.tables.of(ClusterSettings).values):
        pairs = (dict.fromkeys(present, "") | values).items()
        change_settings(context, [text.encode() for pair in pairs for text in pair])
