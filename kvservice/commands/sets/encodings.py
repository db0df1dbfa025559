"""Tracks the encoding that Redis would use for a set: intset, listpack or hashtable.

A set begins as an intset if its first member is an integer. The first other member turns it into a listpack, in which
the integers are sorted. Beyond a size limit it becomes a hashtable, and stays one.

Guarantees: ``shown`` returns members in the same order as Redis, except for hashtables, and for a listpack of more than
16 members after a removal (kvservice/structures).
Reference: redis/src/t_set.c, setTypeCreate, setTypeAddAux and maybeConvertToIntset.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from kvservice.commands.base.sliced_reads import items_of
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.keyspace.pausing import sum_in_pieces
from kvservice.keyspace.values import compact
from kvservice.structures import Set

INTSET, LISTPACK, HASHTABLE = 0, 1, 2


def are_numbers(names: Iterable[bytes]) -> bool:
    """Return whether all members are 64-bit integers in the form in which Redis writes them."""
    return all(type(compact(name)) is int for name in names)


def is_short(limits: EncodingLimits, names: Sequence[bytes]) -> bool:
    """Return whether members fit into a listpack."""
    return len(names) <= limits.set_max_listpack_entries and max(map(len, names)) <= limits.set_max_listpack_value


def arranged(limits: EncodingLimits, names: list[bytes]) -> tuple[int, list[bytes]]:
    """Return the encoding and order that result from adding distinct members one by one to an empty set."""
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
    """Add the arguments from position ``first`` on as members; return how many are new."""
    if members.encoding == HASHTABLE:
        return sum_in_pieces(members.put_all, args, first)
    size, count = len(members), len(args) - first
    if size == 0 and type(compact(args[first])) is int and count <= limits.set_max_intset_entries:
        members.encoding = INTSET
    elif size == 0 or members.encoding == LISTPACK:
        members.encoding = LISTPACK if count <= limits.set_max_listpack_entries else HASHTABLE
    elif count > limits.set_max_intset_entries:
        members.encoding = HASHTABLE
    if members.encoding == INTSET and not are_numbers(args[first:]):
        form, names = arranged(limits, list(dict.fromkeys([*members.items(), *args[first:]])))
        members.remove_all(members.items(), 0)
        members.extend(names)
        members.encoding = form
        return len(names) - size
    added = sum_in_pieces(members.put_all, args, first)
    if members.encoding == INTSET:
        if len(members) > limits.set_max_intset_entries:
            members.encoding = HASHTABLE
    elif members.encoding == LISTPACK and added and not _stays_short(limits, members, args[first:]):
        members.encoding = HASHTABLE
    return added


def _stays_short(limits: EncodingLimits, members: Set, names: Sequence[bytes]) -> bool:
    return len(members) <= limits.set_max_listpack_entries and is_short(limits, names)


def shown(members: Set) -> list[bytes]:
    """Return all members, in the order in which Redis returns them."""
    return sorted(members.items(), key=int) if members.encoding == INTSET else members.items()


def shown_in_pieces(members: Set) -> Iterator[list[bytes]]:
    """Yield what ``shown`` returns, in pieces. An intset comes in one piece, because a setting limits its size."""
    if members.encoding == INTSET:
        yield shown(members)
    else:
        yield from items_of(members)
