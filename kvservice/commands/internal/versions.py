"""Internal commands for key versions (state_machine/tables/versions).

As a read::

    REDAN.VERSION <key>        answers the version and the type; the version is null if a log entry is needed

In the log::

    REDAN.VERSION.GIVE <key>   answers the same, and gives the key a version if it has none

Guarantees: a missing key has the version 0, which takes no memory.
Leaves to the caller: sending REDAN.VERSION.GIVE if REDAN.VERSION answers null (grpc/versions).
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.hashes.expired_fields import opened_hash, without_expired
from kvservice.keyspace.value_types import type_of
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import ONE_KEY, Args, CheckedAs, no_keys
from kvservice.state_machine.context import Context
from kvservice.state_machine.journal import Journal
from kvservice.state_machine.tables.versions import RENEWED_MS, KeyVersion, VersionTable

LOOK: Final = b"REDAN.VERSION"
GIVE: Final = b"REDAN.VERSION.GIVE"
NO_KEY: Final = 0
NO_TYPE: Final = b"none"

command = CommandGroup()


def _noted(context: Context, key: bytes) -> KeyVersion | None:
    db = context.db
    # A draft shares the table of versions with the state, so its own writes have not dropped any.
    if isinstance(db.watches, Journal) and db.watches.has_changed(db.index, key):
        return None
    # The hash has changed already, although its version is dropped only when an entry removes the field.
    if db.has_expired_fields(key):
        return None
    return context.tables.of(VersionTable).keys_in(db.index).get(key)


def has_version(context: Context, key: bytes, version: int) -> bool:
    """Return whether a key has this version. An existing key without a version matches none."""
    if context.db.get(key) is None:
        return version == NO_KEY
    noted = _noted(context, key)
    return noted is not None and noted.version == version


@command.internal(
    LOOK, 2, "readonly", positions=ONE_KEY, checked_as=CheckedAs("get", 1), changes=no_keys,
    shows_time=True,
)  # fmt: skip
def look(context: Context, args: Args) -> Reply:
    """Return a key's version, or null if a log entry must assign or renew it, and the key's type."""
    value = context.db.get(args[1])
    if value is None:
        return [NO_KEY, NO_TYPE]
    noted = _noted(context, args[1])
    is_kept = noted is not None and context.clock.now_ms <= noted.noted_ms + RENEWED_MS
    return [noted.version if noted is not None and is_kept else None, type_of(value).type_name]


@command.internal(GIVE, 2, "write", positions=ONE_KEY, checked_as=CheckedAs("get", 1), changes=lambda args: args[1:2])
def give(context: Context, args: Args) -> Reply:
    """Return a key's version, assigning one if needed, and the key's type."""
    assert context.applying, "versions are not given beside scripts"
    if context.db.get(args[1]) is not None and context.db.has_expired_fields(args[1]):
        without_expired(context, args[1], opened_hash(context, args[1]))
    value = context.db.get(args[1])
    if value is None:
        return [NO_KEY, NO_TYPE]
    version = context.tables.of(VersionTable).give(context.db.index, bytes(args[1]), context.clock.stamp_ms)
    return [version, type_of(value).type_name]
