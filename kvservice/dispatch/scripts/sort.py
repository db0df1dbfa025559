"""SORT in a script: as in Redis, the members of a set are never returned unsorted.

The command is rewritten, and logged in that form, so every node computes the same reply.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.generic.sort import SortOptions, options_in
from kvservice.errors import RequestError
from kvservice.keyspace.database import Database
from kvservice.protocol.table import Args
from kvservice.structures import Set

SORTS: Final = ("sort", "sort_ro")


def sort_in_script(db: Database, args: Args) -> Args:
    """Return the command to run: with ALPHA in place of a BY that would leave a set unsorted."""
    try:
        options = SortOptions(args, may_store=True)
    except RequestError:
        return args
    if options.is_sorted or options.target is not None or type(db.get(args[1])) is not Set:
        return args
    kept = [args[0], args[1], b"ALPHA"]
    for word, arguments in options_in(args, may_store=True):
        if word != b"BY":
            kept += (word, *arguments)
    return kept
