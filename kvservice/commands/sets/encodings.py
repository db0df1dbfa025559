"""How Redis would store a set: as numbers in order, as few short members behind each other, or as a hash table.

A set begins as numbers if its first member is one. The first member that is no number makes it a listpack, in which
the numbers stand in order. Beyond a limit it becomes a hash table, and stays one.

Guarantees: ``shown`` returns members in the order in which Redis shows them, except for hash tables, and for members of
a listpack after a removal among more than 16 (kvservice/structures).
Reference: redis/src/t_set.c, setTypeCreate, setTypeAddAux and maybeConvertToIntset.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from kvservice.commands.base.sliced_reads import items_of
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.keyspace.pausing import summed
from kvservice.keyspace.values import compact
from kvservice.structures import Set

INTSET, LISTPACK, HASHTABLE = 0, 1, 2


def are_numbers(names: Iterable[bytes]) -> bool:
    """Tell whether all members are 64-bit integers in the form in which Redis writes them."""
    return all(type(compact(name)) is int for name in names)


def is_short(limits: EncodingLimits, names: Sequence[bytes]) -> bool:
    """Tell whether members fit into a listpack."""
    return len(names) <= limits.set_max_listpack_entries and max(map(len, names)) <= limits.set_max_listpack_value


def arranged(limits: EncodingLimits, names: list[bytes]) -> tuple[int, list[bytes]]:
    """Return the form and order of members, all different, that were added one by one to an empty set."""
    if len(names) > max(limits.set_max_intset_entries, limits.set_max_listpack_entries):
        return HASHTABLE, names
    word = next((i for i, name in enumerate(names) if type(compact(name)) is not int), len(names))
    if word > limits.set_max_intset_entries:
        return HASHTABLE, names
    names = sorted(names[:word], key=int) + names[word:]
    if word == len(names):
        return INTSET, names
    return LISTPACK if is_short(limits, names) else HASHTABLE, names


def add(limits: EncodingLimits, members: Set, args: Sequence[bytes], first: int) -> int:
    """Add the members that a command names from one argument on; return how many are new."""
    if members.form == HASHTABLE:
        return summed(members.put_all, args, first)
    size, count = len(members), len(args) - first
    if size == 0 and type(compact(args[first])) is int and count <= limits.set_max_intset_entries:
        members.form = INTSET
    elif size == 0 or members.form == LISTPACK:
        members.form = LISTPACK if count <= limits.set_max_listpack_entries else HASHTABLE
    elif count > limits.set_max_intset_entries:
        members.form = HASHTABLE
    if members.form == INTSET and not are_numbers(args[first:]):
        form, names = arranged(limits, list(dict.fromkeys([*members.items(), *args[first:]])))
        members.remove_all(members.items(), 0)
        members.extend(names)
        members.form = form
        return len(names) - size
    added = summed(members.put_all, args, first)
    if members.form == INTSET:
        if len(members) > limits.set_max_intset_entries:
            members.form = HASHTABLE
    elif members.form == LISTPACK and added and not _stays_short(limits, members, args[first:]):
        members.form = HASHTABLE
    return added


def _stays_short(limits: EncodingLimits, members: Set, names: Sequence[bytes]) -> bool:
    return len(members) <= limits.set_max_listpack_entries and is_short(limits, names)


def shown(members: Set) -> list[bytes]:
    """Return all members as Redis shows them."""
    return sorted(members.items(), key=int) if members.form == INTSET else members.items()


def shown_in_pieces(members: Set) -> Iterator[list[bytes]]:
    """Yield what ``shown`` returns, some members at a time. Numbers come at once: a setting bounds how many."""
    if members.form == INTSET:
        yield shown(members)
    else:
        yield from items_of(members)
