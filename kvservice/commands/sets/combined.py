"""Intersections, unions and differences of sets.

Members are looked up and collected in C. The order of the result depends on the positions of the members and never on a
Python hash, so it is the same on every node.

Guarantees: errors are raised before anything has changed; storing an empty result deletes the target key.
Reference: the Redis command pages of SINTER, SUNION and SDIFF; redis/src/t_set.c, sinterGenericCommand and
sunionDiffGenericCommand.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, filterfalse, islice
from typing import Final, cast

from kvservice.commands.base.arguments import SYNTAX_ERROR, at_least
from kvservice.commands.base.collections import dropped, read
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.sliced_reads import LONG_FROM, free, part_of, spans
from kvservice.commands.generic.scan_members import in_their_places
from kvservice.commands.sets import long_combined
from kvservice.commands.sets.encodings import HASHTABLE, INTSET, LISTPACK, are_numbers, arranged, is_short, shown
from kvservice.errors import RequestError
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.keyspace.events import SET
from kvservice.keyspace.pausing import paced
from kvservice.protocol.long_reply import LongReply
from kvservice.protocol.reply import Reply, SetReply
from kvservice.protocol.table import Args, Handler
from kvservice.state_machine.context import Context
from kvservice.structures import Set
from kvservice.structures.packed import extend_from

Combined = tuple[int, list[bytes]]
"""The encoding in which Redis would store a result, and its members."""
Combine = Callable[[EncodingLimits, Sequence[Set | None]], Combined]
Begin = Callable[[EncodingLimits, Sequence[Set | None]], LongReply | None]
"""Starts the same operation in slices (long_combined); returns None if the sets are not large."""
Gather = Callable[[EncodingLimits, Sequence[Set | None]], Set]
"""Builds the result as a set, with pauses."""
TABLE_SHARE: Final = 4
"""A set is copied into a Python set if it has at most this many members for each lookup, because that is faster."""
_OF_SMALLEST: Final = "O(N*M) where N is the size of the smallest set and M the number of sets"
_OF_ALL: Final = "O(N) where N is the number of members of all sets"

command = CommandGroup("set")


def sets_at(ctx: Context, keys: Sequence[bytes]) -> list[Set | None]:
    """Return the sets at some keys. Raise WrongType."""
    return [read(ctx, key, Set) for key in keys]


def shared(sets: Sequence[Set | None]) -> Iterator[bytes]:
    """Return an iterator over the members that all sets have."""
    if None in sets:
        return iter(())
    smallest, *others = sorted(filter(None, sets), key=len)
    names: Iterator[bytes] = iter(shown(smallest))
    for other in others:
        if other is not smallest:
            names = filter(_test_of(other, len(smallest)), names)
    return names


def _test_of(members: Set, asked: int) -> Callable[[bytes], bool]:
    """Return the fastest membership test of a set for a given number of lookups."""
    return frozenset(members.items()).__contains__ if len(members) <= asked * TABLE_SHARE else members.get


def intersection(limits: EncodingLimits, sets: Sequence[Set | None]) -> Combined:
    """Return the members that all sets have."""
    names = list(shared(sets))
    if len(names) <= limits.set_max_intset_entries and are_numbers(names):
        return INTSET, names
    return LISTPACK if is_short(limits, names) else HASHTABLE, names


def union(limits: EncodingLimits, sets: Sequence[Set | None]) -> Combined:
    """Return the members that any set has."""
    return arranged(limits, list(dict.fromkeys(chain.from_iterable(map(shown, filter(None, sets))))))


def difference(limits: EncodingLimits, sets: Sequence[Set | None]) -> Combined:
    """Return the members of the first set that no other one has."""
    first, *others = sets
    if first is None or first in others:
        return INTSET, []
    names = shown(first)
    there = list(filter(None, others))
    if len(first) * (1 + len(there)) // 2 <= len(first) + sum(map(len, there)):
        # As in Redis: each member is looked up in each other set.
        left: Iterable[bytes] = names
        for other in sorted(there, key=len, reverse=True):
            left = filterfalse(_test_of(other, len(first)), left)
        return arranged(limits, list(left))
    # Redis's other algorithm: copy the first set and remove the others' members, which keeps the first one's encoding.
    form, names = arranged(limits, names)
    gone = frozenset(chain.from_iterable([other.items() for other in there]))
    return form, list(filterfalse(gone.__contains__, names))


def answering(combine: Combine, begin: Begin) -> Handler:
    """Return the command that answers what ``combine`` makes of its keys, or ``begin`` if the sets are large."""

    def run(ctx: Context, args: Args) -> Reply:
        limits, sets = ctx.thresholds, sets_at(ctx, args[1:])
        if sum(map(len, filter(None, sets))) >= LONG_FROM and (reply := begin(limits, sets)):
            return reply
        return SetReply(combine(limits, sets)[1])

    return run


def storing(gather: Gather, event: bytes) -> Handler:
    """Return the command that stores at its first key what the others answer, and answers how many members it has."""

    def run(ctx: Context, args: Args) -> Reply:
        key, limits, sets = args[1], ctx.thresholds, sets_at(ctx, args[2:])
        ctx.expect(sum(map(len, filter(None, sets))))
        members = gather(limits, sets)
        if not len(members):
            dropped(ctx, key)
            return 0
        before = ctx.db.get(key)
        if type(before) is Set and before.encoding == members.encoding == HASHTABLE:
            members = in_their_places(before, members)
        ctx.db.set(key, members)
        if ctx.on_event is not None:
            ctx.on_event(SET, event, key)
        return len(members)

    return run


def _set_of(form: int, names: list[bytes]) -> Set:
    members = Set()
    members.extend(names)
    members.encoding = form
    return members


def _gathered(combine: Combine, begin: Begin, limits: EncodingLimits, sets: Sequence[Set | None]) -> Set:
    """Return the members that a command would answer."""
    reply = begin(limits, sets) if sum(map(len, filter(None, sets))) >= LONG_FROM else None
    if reply is None:
        return _set_of(*combine(limits, sets))
    members = _set_of(HASHTABLE, [])
    for names in paced(reply.pieces):
        members.extend(cast("list[bytes]", names))
    for copy in reply.copies:
        free(copy)
    return _compacted(combine, limits, members)


def _united(limits: EncodingLimits, sets: Sequence[Set | None]) -> Set:
    """Return the members of all sets. If they may be too many for a compact encoding, they are copied as stored."""
    if sum(map(len, filter(None, sets))) <= min(limits.set_max_intset_entries, LONG_FROM):
        return _set_of(*union(limits, sets))
    members = _set_of(HASHTABLE, [])
    for source in paced(filter(None, sets)):
        if source.encoding == INTSET:
            members.extend(shown(source))
        else:
            for first, count in paced(spans(0, len(source))):
                extend_from(members, source, first, count)
    return _compacted(union, limits, members)


def _compacted(combine: Combine, limits: EncodingLimits, members: Set) -> Set:
    """Return a hashtable's members in the encoding and order that ``combine`` gives them."""
    is_small = 0 < len(members) <= max(limits.set_max_intset_entries, limits.set_max_listpack_entries)
    return _set_of(*combine(limits, [members])) if is_small else members


command.add(
    answering(intersection, long_combined.intersection), "sinter key:0+", "readonly", keys="RO access", since="1.0.0",
    complexity=_OF_SMALLEST, tips="nondeterministic_output_order", sliced=True,
    summary="Returns the intersection of sets.",
)  # fmt: skip


@command(
    "sintercard numkeys:integer key:0+ [LIMIT=limit:integer]", "readonly movablekeys", keys="RO access", since="7.0.0",
    complexity=_OF_SMALLEST, sliced=True,
)  # fmt: skip
def sintercard(ctx: Context, args: Args) -> Reply:
    """Counts the members of the intersection of sets."""
    count = at_least(1, args[1], "numkeys should be greater than 0")
    if count > len(args) - 2:
        raise RequestError("Number of keys can't be greater than number of args")
    limit = 0
    options = args[2 + count :]
    for position in range(0, len(options), 2):
        if options[position].upper() != b"LIMIT" or position + 1 == len(options):
            raise RequestError(SYNTAX_ERROR)
        limit = at_least(0, options[position + 1], "LIMIT can't be negative")
    sets = sets_at(ctx, args[2 : 2 + count])
    if reply := long_combined.intersection(ctx.thresholds, sets):
        reply.kind, reply.pieces = int, part_of(reply.pieces, 0, limit) if limit else reply.pieces
        return reply
    names = shared(sets)
    return len(list(islice(names, limit) if limit else names))


command.add(
    storing(partial(_gathered, intersection, long_combined.intersection), b"sinterstore"),
    "sinterstore destination:0 key:1+", "write denyoom", keys="RW update, RO access", since="1.0.0",
    complexity=_OF_SMALLEST, makes_collection=True, copies_to=0, summary="Stores the intersection of sets at a key.",
)  # fmt: skip
command.add(
    answering(union, long_combined.union), "sunion key:0+", "readonly", keys="RO access", since="1.0.0",
    complexity=_OF_ALL, tips="nondeterministic_output_order", sliced=True, summary="Returns the union of sets.",
)  # fmt: skip
command.add(
    storing(_united, b"sunionstore"), "sunionstore destination:0 key:1+", "write denyoom",
    keys="OW update, RO access", since="1.0.0", complexity=_OF_ALL, makes_collection=True, copies_to=0,
    summary="Stores the union of sets at a key.",
)  # fmt: skip
command.add(
    answering(difference, long_combined.difference), "sdiff key:0+", "readonly", keys="RO access", since="1.0.0",
    complexity=_OF_ALL, tips="nondeterministic_output_order", sliced=True,
    summary="Returns the members of the first set that are in no other.",
)  # fmt: skip
command.add(
    storing(partial(_gathered, difference, long_combined.difference), b"sdiffstore"),
    "sdiffstore destination:0 key:1+", "write denyoom",
    keys="OW update, RO access", since="1.0.0", complexity=_OF_ALL, makes_collection=True, copies_to=0,
    summary="Stores the members of the first set that are in no other.",
)  # fmt: skip
