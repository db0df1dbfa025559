"""Sets: members without order.

Guarantees: errors are raised before anything changed; a set that loses its last member is gone.
Reference: the Redis command pages of the set group.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base import random_members
from kvservice.commands.base.arguments import NOT_POSITIVE, SYNTAX_ERROR, at_least
from kvservice.commands.base.collections import closed, found, opened, read, signal_modified
from kvservice.commands.base.declare import Family
from kvservice.commands.base.random_members_sliced import are_many, picked_later, picked_with_pauses
from kvservice.commands.base.sliced_reads import LONG_FROM, later, of_named, sliced
from kvservice.commands.generic.scan_members import scan_members
from kvservice.commands.sets.encodings import HASHTABLE, add, shown, shown_in_pieces
from kvservice.errors import RequestError
from kvservice.keyspace.events import GENERIC, SET
from kvservice.keyspace.pausing import paced, summed
from kvservice.keyspace.value_types import COLLECTIONS_LEVEL
from kvservice.protocol.reply import Reply, SetReply
from kvservice.protocol.table import ONE_KEY, TWO_KEYS, Args, CommandSpec, flags
from kvservice.state_machine.context import Context
from kvservice.structures import Set

POPPED: Final = b"REDAN.SPOPPED"
DRAINED: Final = b"REDAN.SDRAINED"
"""What stands in the log for the SPOP of a script: the members it has drawn, or that it took all."""


def sadd(ctx: Context, args: Args) -> Reply:
    """Add members and answer how many are new."""
    members = opened(ctx, args[1], Set)
    cost = members.cost
    added = add(ctx.thresholds, members, args, 2)
    if added:
        closed(ctx, args[1], members, cost, added)
        signal_modified(ctx, SET, b"sadd", args[1], members)
    return added


def srem(ctx: Context, args: Args) -> Reply:
    """Remove members and answer how many there were."""
    return _removed(ctx, args, b"srem")


def _removed(ctx: Context, args: Args, event: bytes) -> int:
    members = opened(ctx, args[1], Set)
    cost = members.cost
    removed = summed(members.remove_all, args, 2)
    if removed:
        closed(ctx, args[1], members, cost, removed)
        signal_modified(ctx, SET, event, args[1], members)
    return removed


def popped(ctx: Context, args: Args) -> Reply:
    """Remove the members that an SPOP has drawn."""
    return _removed(ctx, args, b"spop")


def drain(ctx: Context, args: Args) -> Reply:
    """Remove all members for an SPOP; large sets are freed in slices."""
    key = args[1]
    members = found(ctx, key, Set)
    if members is None:
        return 0
    ctx.db.delete(key)
    ctx.db.changes += len(members) - 1
    if ctx.on_event is not None:
        ctx.on_event(SET, b"spop", key)
        ctx.on_event(GENERIC, b"del", key)
    return len(members)


def smove(ctx: Context, args: Args) -> Reply:
    """Move a member to another set; answer 1 if it was there."""
    _, source, target, member = args
    members = found(ctx, source, Set)
    if members is None:
        return 0
    found(ctx, target, Set)
    if not members.get(member):
        return 0
    if source != target:
        srem(ctx, (b"SREM", source, member))
        sadd(ctx, (b"SADD", target, member))
    return 1


def spop(ctx: Context, args: Args) -> Reply:
    """Remove a random member, or several, and answer them."""
    if len(args) > 2:
        return _pop_several(ctx, args)
    key = args[1]
    members = opened(ctx, key, Set)
    if not len(members):
        return None
    cost = members.cost
    name = members.at(ctx.random_source.randrange(0, len(members)))
    members.remove(name)
    closed(ctx, key, members, cost)
    signal_modified(ctx, SET, b"spop", key, members)
    ctx.effect = (POPPED, key, name)
    return name


def _pop_several(ctx: Context, args: Args) -> Reply:
    if len(args) > 3:
        raise RequestError(SYNTAX_ERROR)
    count, key = at_least(0, args[2], NOT_POSITIVE), args[1]
    members = found(ctx, key, Set)
    if members is None or count == 0:
        return SetReply()
    ctx.expect(min(count, len(members)))
    if count >= len(members):
        names = [name for names in paced(shown_in_pieces(members)) for name in names]
        drain(ctx, (DRAINED, key))
        ctx.effect = (DRAINED, key)
    else:
        names = picked_with_pauses(ctx.random_source, members, count)
        ctx.effect = (POPPED, key, *names)
        popped(ctx, ctx.effect)
    return SetReply(names)


def srandmember(ctx: Context, args: Args) -> Reply:
    """Answer a random member, or several."""
    if len(args) == 2:
        members = read(ctx, args[1], Set)
        return None if members is None else members.at(ctx.read_random_source.randrange(0, len(members)))
    if len(args) > 3:
        raise RequestError(SYNTAX_ERROR)
    count = random_members.count_of(args[2])
    members = read(ctx, args[1], Set)
    if members is None:
        return []
    if are_many(members, count):
        return picked_later(list, ctx.read_random_source, members, count, list)
    return (
        list(shown(members)) if count >= len(members) else random_members.picked(ctx.read_random_source, members, count)
    )


def scard(ctx: Context, args: Args) -> Reply:
    """Answer how many members there are."""
    members = read(ctx, args[1], Set)
    return 0 if members is None else len(members)


def sismember(ctx: Context, args: Args) -> Reply:
    """Answer whether a member is there."""
    members = read(ctx, args[1], Set)
    return int(members is not None and members.get(args[2]))


def smismember(ctx: Context, args: Args) -> Reply:
    """Answer for each of several members whether it is there."""
    members = read(ctx, args[1], Set)
    return [0] * (len(args) - 2) if members is None else of_named(members, args, _which_of)


def _which_of(members: Set, names: Args) -> list[int]:
    return list(map(int, members.get_all(names, 0)))


def smembers(ctx: Context, args: Args) -> Reply:
    """Answer all members."""
    members = read(ctx, args[1], Set)
    if members is None:
        return SetReply()
    return SetReply(shown(members)) if len(members) < LONG_FROM else later(SetReply, members, shown_in_pieces)


def sscan(ctx: Context, args: Args) -> Reply:
    """Answer the next cursor and some members."""
    return scan_members(ctx, args, Set, lambda members: None if members.form == HASHTABLE else shown(members), list)


_row = Family("set", "set", COLLECTIONS_LEVEL).spec
_OF_NAMED: Final = "O(N) where N is the number of members named"
_OF_ALL: Final = "O(N) where N is the number of members"
_OF_ANSWERED: Final = "O(N) where N is the number of members answered"

ROWS: Final = [
    _row("sadd", sadd, -3, "write denyoom fast", ONE_KEY, "1.0.0", "Adds members to a set.", _OF_NAMED),
    _row("srem", srem, -3, "write fast", ONE_KEY, "1.0.0", "Removes members of a set.", _OF_NAMED),
    _row("smove", smove, 4, "write fast", TWO_KEYS, "1.0.0", "Moves a member to another set."),
    _row("spop", spop, -2, "write fast", ONE_KEY, "1.0.0", "Removes and answers random members.", _OF_ANSWERED),
    sliced(_row("srandmember", srandmember, -2, "readonly", ONE_KEY, "1.0.0", "Answers random members.", _OF_ANSWERED)),
    _row("scard", scard, 2, "readonly fast", ONE_KEY, "1.0.0", "Counts the members of a set."),
    _row("sismember", sismember, 3, "readonly fast", ONE_KEY, "1.0.0", "Tells whether a set has a member."),
    sliced(
        _row(
            "smismember", smismember, -3, "readonly fast", ONE_KEY, "6.2.0", "Tells which members a set has.", _OF_NAMED
        )
    ),
    sliced(_row("smembers", smembers, 2, "readonly", ONE_KEY, "1.0.0", "Answers all members of a set.", _OF_ALL)),
    sliced(
        _row("sscan", sscan, -3, "readonly", ONE_KEY, "2.8.0", "Walks the members of a set, some a call.", _OF_ANSWERED)
    ),
]

INTERNAL: Final = [
    CommandSpec(POPPED.decode().lower(), popped, -3, flags("write"), ONE_KEY, level=COLLECTIONS_LEVEL),
    CommandSpec(DRAINED.decode().lower(), drain, 2, flags("write"), ONE_KEY, level=COLLECTIONS_LEVEL),
]
