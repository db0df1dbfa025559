"""Random log entries of one of two shards, between which slots keep moving. The other shard is played here."""

from __future__ import annotations

from random import Random

from kvservice.commands.internal.feature_level import raising
from kvservice.commands.internal.shard_copies import ADOPT, HOLD, RESTORED
from kvservice.commands.internal.shard_moves import ASK, FORGET, GIVE, PART
from kvservice.commands.internal.shard_plans import COPY, DONE, GOAL, PREPARE, REGISTER, REPLACE, UNPREPARE
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.node.commands.registry import TABLE
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.parcels import CHUNK_BYTES
from kvservice.state_machine.tables.shards import ShardTable, pack_slots

TAGS = (b"{a}", b"{b}", b"{c}")
MOVING = [slot_of(tag) for tag in TAGS]


def encoded(*words):
    return [word if isinstance(word, bytes) else str(word).encode() for word in words]


def part(parcel, place, source=0, checksum=None):
    return encoded(
        PART, source, parcel.target, parcel.epoch, pack_slots(parcel.slots), parcel.given_ms,
        checksum or parcel.checksum, place, len(parcel.chunks), parcel.chunks[place],
    )  # fmt: skip


class ShardEntries:
    """Commands for the machine of shard ``seed % 2``, which the caller applies as they come."""

    def __init__(self, machine, seed):
        self.rng = Random(seed)
        self.pick = self.rng.choice
        self._number = seed % 2
        self._other = Machine(TABLE, len(machine.databases), Random)
        self._machines = [self._other, machine] if self._number else [machine, self._other]
        self._count = 0

    def entry(self):
        """Let the other shard take a step, and return the commands of this one's."""
        other = self._other
        other.begin_entry(other.index + 1, 1, self._machines[self._number].clock.stamp_ms, b"")
        for command in [raising(3), *self._commands(1 - self._number)]:
            other.execute(0, [TABLE.spec_for(command)], [command])
        other.end_entry()
        return self._commands(self._number)

    def _commands(self, number):
        ours, theirs = (self._machines[each].tables.of(ShardTable) for each in (number, 1 - number))
        if number == 0 and ours.plan is None:
            prepare = encoded(PREPARE, "id0", "host:0")
            copies = [[RESTORED, b"seed"], [ADOPT]]
            return [prepare, *copies, [UNPREPARE], prepare, encoded(REGISTER, 1, "id1", "host:1")]
        if ours.plan is None:
            return [] if theirs.plan is None else [encoded(COPY, 1, theirs.plan.encode())]
        planning = encoded(COPY, 1, theirs.plan.encode()) if number else self._planning(ours, theirs)
        tags = [tag for tag in TAGS if ours.owned[slot_of(tag)]]
        third = [] if number or ours.plan.shard(2) else [encoded(REPLACE, ours.plan.goal_version, 2, "id2", "host:2")]
        return [*(self._write(tag) for tag in tags), *self._moving(number, ours, theirs), *third, planning]

    def _planning(self, ours, theirs):
        plan = ours.plan
        if plan.is_done and self.rng.random() < 0.3:
            return encoded(HOLD, plan.goal_version, "import", self.pick([0, 50]))
        if plan.is_done:
            goal = bytearray(SLOTS)
            for slot in MOVING:
                goal[slot] = self.pick([0, 1])
            return encoded(GOAL, plan.goal_version, bytes(goal), 0, 1)
        is_reached = ours.is_at_goal and theirs.is_at_goal and theirs.plan == plan
        return encoded(DONE, plan.goal_version) if is_reached else [ASK]

    def _moving(self, number, ours, theirs):
        if (parcel := theirs.outbox) is not None and ours.epochs[parcel.slots[0]] < parcel.epoch:
            inbox = ours.inboxes.get(1 - number)
            yield part(parcel, len(inbox.chunks) if inbox else 0, 1 - number)
        slots = [slot for slot in MOVING if ours.owned[slot] and ours.plan.goal[slot] != number]
        if (parcel := ours.outbox) is not None:
            if theirs.epochs[parcel.slots[0]] >= parcel.epoch:
                yield encoded(FORGET, parcel.epoch, pack_slots(parcel.slots), 0)
        elif theirs.plan == ours.plan and slots:
            yield encoded(GIVE, 1 - number, ours.plan.goal_version, int(not theirs.has_slots), pack_slots(slots))

    def _write(self, tag):
        self._count += 1
        name = b"n1/1/%d" % self._count
        return self.pick([
            [b"SET", tag + b"long", bytes(CHUNK_BYTES if tag == TAGS[0] else 1)],
            [b"SET", tag + b"brief", name, b"PX", b"100"],
            [b"HSETEX", tag + b"hash", b"PX", b"300", b"FIELDS", b"1", name, b"v"],
            [b"REDAN.ONCE", name, b"INCR", tag],
            [b"REDAN.VERSION.GIVE", tag],
            [b"REDAN.WATCH", name, tag + b"absent"],
            [b"REDAN.WAIT.BLPOP", name, b"0", b"BLPOP", tag + b"list", b"0"],
            [b"RPUSH", tag + b"list", name],
        ])  # fmt: skip
