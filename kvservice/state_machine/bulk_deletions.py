"""Finds the deletions in bulk that a script or a transaction makes with many small commands, for the audit trail.

Guarantees: a DEL or UNLINK that has enough keys by itself is left out, because it has an event of its own.
Leaves to the caller: reporting each result like one DEL of all its keys (node/audit).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from kvservice.keyspace.pausing import each
from kvservice.protocol.auditing import MANY_KEYS
from kvservice.protocol.payload import logged_database
from kvservice.protocol.table import NAME_OF, Args

_ALL: Final = slice(1, None)
_FIRST: Final = slice(1, 2)
KEYS_DELETED_BY: Final = {b"DEL": _ALL, b"UNLINK": _ALL, b"GETDEL": _FIRST, b"DELEX": _FIRST, b"DELIFEQ": _FIRST}
"""The commands whose purpose is to delete whole keys, and where they have those keys."""


class BulkDeletion(NamedTuple):
    """The small deletions in one database."""

    db: int
    as_one: list[bytes]
    """A DEL of all their keys."""
    first: Args
    """The first of the commands."""


def bulk_deletions(commands: Sequence[Args], db: int) -> Iterator[BulkDeletion]:
    """Yield the deletions of MANY_KEYS or more among commands that begin in a database. It may pause."""
    if not any(name.upper() in KEYS_DELETED_BY for name in set(map(NAME_OF, commands))):
        return
    found: dict[int, BulkDeletion] = {}
    for args in each(commands):
        name = args[0].upper()
        if name == b"SELECT":
            db = logged_database(args)
        elif name in KEYS_DELETED_BY and len(args) <= MANY_KEYS:
            if db not in found:
                found[db] = BulkDeletion(db, [b"DEL"], args)
            found[db].as_one.extend(args[KEYS_DELETED_BY[name]])
    yield from (deletion for deletion in found.values() if len(deletion.as_one) > MANY_KEYS)
