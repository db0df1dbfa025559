"""Checks that files can be imported together, or that their commands can be divided between shards.

The primaries of a Redis Cluster have no slot in common. Files that do are those of a primary and its replica, or were
written while the slot moved. Together they could bring back a deleted key or an old value. And the commands that moved
a key out of one append-only file would delete it after another file has brought it.

Guarantees: if the check passes, no file can change the keys of another, and every command has one shard to go to,
except FUNCTION LOAD, which goes to all.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cache
from itertools import pairwise
from typing import Final

from kvservice.errors import CrossSlot, NotWithShards, RequestError
from kvservice.keyspace.slots import NO_SLOT, SLOTS, slot_of
from kvservice.migration.errors import MigrationError
from kvservice.migration.files import Files
from kvservice.migration.rdb_reader import Keys, Piece
from kvservice.migration.rewriting import Command, rewritten
from kvservice.protocol.table import CommandTable
from kvservice.rdb.file import keys_in
from kvservice.settings.printable import quoted
from kvservice.state_machine.slot_check import slot_of_command

OF_WHOLE_SLOTS: Final = frozenset({b"SFLUSH", b"TRIMSLOTS"})
"""Commands of Redis 8 that Redan lacks, and whose first argument is not a key."""
GAP_SLOTS_MIN: Final = 256
GAP_PROBABILITY_MAX: Final = 1e-9
"""A range counts as missing if keys that hash evenly would all miss it with less than this probability."""
SAVE_INSTEAD: Final = (
    "run SAVE on each primary, and import the dump.rdb files instead (for a server that has stopped, first start one "
    "on its directory with `appendonly yes`)"
)


def check_slots(sources: Sequence[Files], advance: Callable[[int], None], *, replays: bool) -> list[int]:
    """Return the slots in use, sorted. Raise MigrationError if two files share one, or a command is not within one."""
    first_with: dict[int, Files] = {}
    for files in sources:
        for slot in _slots_in(files, advance):
            if (other := first_with.setdefault(slot, files)) is not files:
                advice = f"To leave out the history of moved slots, {SAVE_INSTEAD}" if replays else ""
                raise MigrationError(
                    f"{other.path} and {files.path} both have keys of slot {slot}, so together they may hold deleted "
                    "keys or old values. Leave out the files of replicas, and let a resharding finish before you save. "
                    + (advice or "To merge the files of unrelated servers, import them one at a time")
                )
    return sorted(first_with)


def missing_range(slots: Sequence[int]) -> range | None:
    """Return the longest range of unused slots, if it is so long that the file of its primary must be missing."""
    gap = max((range(low + 1, high) for low, high in pairwise([-1, *slots, SLOTS])), key=len)
    probability = len(slots) * (1 - len(gap) / SLOTS) ** len(slots)
    return gap if slots and len(gap) >= GAP_SLOTS_MIN and probability < GAP_PROBABILITY_MAX else None


def _slots_in(files: Files, advance: Callable[[int], None]) -> Iterator[int]:
    for part in files.read(advance):
        match part:
            case Keys():
                # With these limits no value is decoded.
                for keys in keys_in(part.records, part.key_count, -1, 0):
                    yield from {slot_of(key) for _expiry_ms, key, _body in keys}
            case Piece():
                yield slot_of(part.key)
            case list():
                for _database, args in part:
                    if (slot := slot_of_write(args)) != NO_SLOT:
                        yield slot
                    elif [word.upper() for word in args[:2]] != [b"FUNCTION", b"LOAD"]:
                        raise MigrationError(
                            f"{files.path}: its command {quoted(args[0][:100])} is not within one slot, so it cannot "
                            f"be replayed beside other files or into several shards; {SAVE_INSTEAD}"
                        )


def slot_of_write(args: Command) -> int:
    """Return the slot of a command of Redis; NO_SLOT if it has no keys, or keys in several slots."""
    try:
        slots = {slot_of_command(_table().spec_for(each), each) for each in rewritten(args, 0)}
    except CrossSlot, NotWithShards:
        return NO_SLOT
    except RequestError:
        slots = set()
    if not slots and len(args) > 1 and args[0] not in OF_WHOLE_SLOTS:
        # It will change nothing. If Redan does not know it, the shard of its first argument lists it.
        return slot_of(args[1])
    return slots.pop() if len(slots) == 1 else NO_SLOT


@cache
def _table() -> CommandTable:
    # Most imports never need it, and it takes long to load.
    from kvservice.node.commands.registry import TABLE

    return TABLE
