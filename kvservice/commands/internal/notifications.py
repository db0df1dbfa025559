"""Internal commands for expiry, eviction and the change feed (state_machine/tables/notifications).

In the log::

    REDAN.EXPIRED <key> …    removes each of these keys that has expired by the entry's timestamp
    REDAN.EVICTED <key>      evicts a key
    REDAN.EVICTED.IF <key> <volatile or allkeys> <digest of the cluster's settings>
                             the same, unless the settings have changed since the leader chose the key, or a volatile
                             policy chose it and it has lost its expiry time since
    REDAN.WATCHED            a gRPC client uses the change feed, so the history of changes is kept
    REDAN.UNWATCHED          stops keeping that history if no REDAN.WATCHED came for an hour

If notifications are off by the time REDAN.EXPIRED is applied, each node removes the expired keys on its own.

Guarantees: every node removes the same keys in the same entry, and sends one notification for each.
Leaves to the caller: choosing the keys.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.keyspace.events import EVICTED
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import ALL_KEYS, ONE_KEY, Args, no_keys
from kvservice.state_machine.behaviour_levels import EVICTIONS_ARE_COUNTED
from kvservice.state_machine.context import Context
from kvservice.state_machine.slot_check import in_any_slots
from kvservice.state_machine.tables.cluster_settings import ClusterSettings
from kvservice.state_machine.tables.imports import ImportTable
from kvservice.state_machine.tables.notifications import NotificationTable

EXPIRE: Final = b"REDAN.EXPIRED"
EVICT: Final = b"REDAN.EVICTED"
EVICT_IF: Final = b"REDAN.EVICTED.IF"
WATCH: Final = b"REDAN.WATCHED"
UNWATCH: Final = b"REDAN.UNWATCHED"
KEPT_MS: Final = 3_600_000
"""How long a client of the change feed may stay disconnected and still resume."""

command = CommandGroup()


@command.internal(EXPIRE, -2, "write", positions=ALL_KEYS, slot_keys=in_any_slots, changes=lambda args: args[1:])
def _expired(context: Context, args: Args) -> Reply:
    db, stamp_ms = context.db, context.clock.expired_ms
    for key in args[1:]:
        expiry_ms = db.stored_expiry(key)
        if db.notifications is not None and expiry_ms is not None and expiry_ms <= stamp_ms:
            db.notifications.remove_expired(db, key)
    return OK


@command.internal(EVICT, 2, "write", positions=ONE_KEY, slot_keys=in_any_slots, changes=lambda args: args[1:2])
def _evicted(context: Context, args: Args) -> Reply:
    if not context.db.delete(args[1]):
        return 0
    if context.tables.level >= EVICTIONS_ARE_COUNTED:
        context.tables.of(ImportTable).evicted += 1
    if context.on_event is not None:
        context.on_event(EVICTED, b"evicted", args[1])
    return 1


@command.internal(EVICT_IF, 4, "write", positions=ONE_KEY, slot_keys=in_any_slots, changes=lambda args: args[1:2])
def _evicted_if(context: Context, args: Args) -> Reply:
    _, key, among, settings_digest = args
    if int(settings_digest) != context.tables.of(ClusterSettings).digest:
        return 0
    if among == b"volatile" and context.db.expiry_of(key) is None:
        return 0
    return _evicted(context, args)


@command.internal(WATCH, 1, "write", changes=no_keys)
def _watched(context: Context, _args: Args) -> Reply:
    stamp_ms = context.clock.stamp_ms
    context.tables.of(NotificationTable).watch(stamp_ms, stamp_ms)
    return OK


@command.internal(UNWATCH, 1, "write")
def _unwatched(context: Context, _args: Args) -> Reply:
    table, stamp_ms = context.tables.of(NotificationTable), context.clock.stamp_ms
    if is_unwatched(table, stamp_ms):
        table.watch(0, stamp_ms)
    return OK


def is_unwatched(table: NotificationTable, now_ms: int) -> bool:
    """Return whether the history of changes is kept although no client has used it for ``KEPT_MS``."""
    return 0 < table.watched_ms <= now_ms - KEPT_MS
