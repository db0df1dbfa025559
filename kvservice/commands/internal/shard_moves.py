"""The internal commands that move a parcel of slots from one shard to another (shards/mover proposes them).

In the source's log, and in between in the target's:

    REDAN.SHARD.GIVE <target> <goal version> <is first> <slots> [<digests of the target's scripts>]
        gives up the slots, and moves their content into the outbox. Answers their new epoch. The digests, separated
        by spaces, need feature level 4
    REDAN.SHARD.PART <source> <target> <epoch> <slots> <time of GIVE> <checksum> <place> <count> <chunk>
        adds a chunk to the source's inbox; the last one loads the parcel. Answers a word, and the entry's timestamp:
        MORE, TAKEN, AGAIN (begin at place 0), or EARLY (send this chunk again)
    REDAN.SHARD.FORGET <epoch> <slots> <time of TAKEN>
        empties the outbox. Answers 1, 0 if it holds no such parcel, or EARLY

REDAN.SHARD.ASK, in the target's log before GIVE, answers its number, goal version and feature level, whether it has
slots, and the timestamp. It is a write because then it shows, in any read mode, that the shard has a leader.

Guarantees: each of them may be applied late, or several times. At most one shard owns a slot, and if none does, an
outbox has it. The timestamps of GIVE, the last PART and FORGET never decrease, so the logs of all shards, cut at one
time, have each slot once.
Leaves to the caller: asking the target before GIVE, which cannot be undone.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.errors import Moved, PlanRefused
from kvservice.keyspace.pausing import paced
from kvservice.keyspace.slots import slot_of
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import Args, CommandTable
from kvservice.state_machine import parcels
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.shards import Inbox, Parcel, ShardTable, unpack_slots
from kvservice.state_machine.tables.versions import VersionTable
from kvservice.state_machine.tables.watched_keys import WatchTable

ASK: Final = b"REDAN.SHARD.ASK"
GIVE: Final = b"REDAN.SHARD.GIVE"
PART: Final = b"REDAN.SHARD.PART"
FORGET: Final = b"REDAN.SHARD.FORGET"
MORE, TAKEN, AGAIN, EARLY = b"MORE", b"TAKEN", b"AGAIN", b"EARLY"
LONG: Final = 1 << 30
"""What GIVE and the last PART announce as their size. They always run where they can pause."""

command = CommandGroup()


@command.internal(ASK, 1, "write")
def _ask(context: Context, _args: Args) -> Reply:
    table = context.tables.of(ShardTable)
    goal_version = 0 if table.plan is None else table.plan.goal_version
    return [table.number, goal_version, context.tables.level, int(table.has_slots), context.clock.stamp_ms]


@command.internal(GIVE, -5, "write", with_table=True)
def _give(commands: CommandTable, context: Context, args: Args) -> Reply:
    table, target, slots = context.tables.of(ShardTable), int(args[1]), unpack_slots(args[4])
    plan, owned = table.plan, table.owned
    if plan is None or owned is None or plan.goal_version != int(args[2]):
        raise PlanRefused("the plan has changed")
    if table.outbox is not None:
        raise PlanRefused(f"a parcel for shard {table.outbox.target} is on its way")
    if not slots or target == table.number or not all(owned[slot] and plan.goal[slot] == target for slot in slots):
        raise PlanRefused(f"the plan does not move these slots from here to shard {target}")
    context.expect(LONG)
    known_scripts = frozenset(bytes(args[5]).split()) if len(args) > 5 else None
    _end_uses(commands, context, frozenset(slots))
    chunks, live = parcels.pack(context, slots, known_scripts, is_first=args[3] == b"1")
    epoch = max([table.epochs[slot] for slot in slots]) + 1
    parcel = Parcel(target, epoch, slots, context.clock.stamp_ms, _checksum_of(chunks), chunks)
    try:
        parcels.remove(context, slots, live)
    except Exception:
        # The next attempt would pack only the keys that are left.
        table.give(parcel)
        raise
    table.give(parcel)
    return epoch


def _end_uses(commands: CommandTable, context: Context, slots: frozenset[int]) -> None:
    """End what waits for a change of the keys of some slots, whether the keys exist or not."""
    context.tables.of(WatchTable).break_slots(slots)
    context.leader_watches.break_slots(slots)
    context.tables.of(VersionTable).forget_slots(slots)
    waits = context.tables.of(BlockedClientTable)
    for wait in waits.all():
        # A BLMOVE from before there were shards may have its destination in another slot.
        its_slots = map(slot_of, commands.spec_for(wait.command).keys_of(wait.command))
        if (slot := next(filter(slots.__contains__, its_slots), None)) is not None:
            waits.end(wait.name, ErrorReply(Moved(str(slot))))


def _checksum_of(chunks: Sequence[bytes]) -> bytes:
    checksum = blake2b(digest_size=16)
    for chunk in paced(chunks):
        checksum.update(chunk)
    return checksum.digest()


@command.internal(PART, 10, "write")
def _part(context: Context, args: Args) -> Reply:
    table = context.tables.of(ShardTable)
    if table.plan is None or table.number != int(args[2]):
        raise PlanRefused(f"this is not shard {int(args[2])}")
    return [_add_part(context, table, args), context.clock.stamp_ms]


def _add_part(context: Context, table: ShardTable, args: Args) -> bytes:
    source, epoch, given_ms, place, count = (int(args[at]) for at in (1, 3, 5, 7, 8))
    slots = unpack_slots(args[4])
    if any(table.epochs[slot] >= epoch for slot in slots):
        return TAKEN
    # Two leaders of the source may encode one parcel differently, so the checksum is part of its name.
    name = b"%d %b %b" % (epoch, args[6], args[4])
    inbox = table.inboxes.get(source)
    if inbox is None or inbox.name != name:
        inbox = Inbox(name, [])
    if place > len(inbox.chunks):
        return AGAIN
    if place + 1 < count:
        if place == len(inbox.chunks):
            table.receive(source, inbox, bytes(args[9]))
        return MORE
    if _is_early(context, table, given_ms):
        return EARLY
    context.expect(LONG)
    parcels.put_in(context, [*inbox.chunks, bytes(args[9])], has_slots=table.has_slots)
    table.own(source, slots, epoch)
    return TAKEN


@command.internal(FORGET, 4, "write")
def _forget(context: Context, args: Args) -> Reply:
    table = context.tables.of(ShardTable)
    parcel = table.outbox
    if parcel is None or (parcel.epoch, parcel.slots) != (int(args[1]), unpack_slots(args[2])):
        return 0
    if _is_early(context, table, int(args[3])):
        return EARLY
    table.forget()
    return 1


def _is_early(context: Context, table: ShardTable, earliest_ms: int) -> bool:
    """Return whether this entry's timestamp is too early; the leader then advances its time."""
    if context.clock.stamp_ms >= earliest_ms:
        return False
    table.on_early(earliest_ms)
    return True
