"""The mover: the leader of a shard gives away the slots that the plan puts elsewhere, one parcel at a time.

For each parcel it asks the target, proposes GIVE, sends the outbox as PARTs, and proposes FORGET
(commands/internal/shard_moves). It keeps nothing that matters: after any failure, or as a new leader, it looks at the
applied table and begins again from there.

Guarantees: nothing is given unless the target was able to take it a moment ago, and only committed parcels are sent.
While the mover cannot go on, ``waiting_for`` says why.
Leaves to the caller: copying the plan, and reaching the other shards.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import compress
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from kvservice.commands.internal.shard_moves import AGAIN, ASK, EARLY, FORGET, GIVE, PART, TAKEN
from kvservice.commands.internal.slot_sizes import slot_bytes
from kvservice.dispatch.internal_client import InternalClient, OnReplies
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.keyspace.database import Database
from kvservice.keyspace.slots import SLOTS
from kvservice.node.commands.shard_node import NODE
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.shard_plan import Plan
from kvservice.state_machine.tables.scripts import Scripts
from kvservice.state_machine.tables.shards import Parcel, ShardTable, pack_slots
from replication.crash_points import no_crash

if TYPE_CHECKING:
    from replication.node import Node

SLOTS_MAX: Final = 256
KEYS_MAX: Final = 2_000
BYTES_MAX: Final = 256 * 1024
"""The limits of a parcel, unless its only slot is larger. Its slots pause until it has arrived."""
CHUNKS_A_CALL: Final = 4
SKEW_MS_MAX: Final = 1_000
"""A move advances the clock of the shard that is behind, so its keys may expire this much too early."""
FRESH_SECONDS: Final = 0.5
"""How long the target's answer serves for further parcels."""
RETRY_SECONDS: Final = 0.1
ASK_SECONDS_MAX: Final = 1.0
"""A target that is not ready is asked less and less often, because each question is an entry in its log."""
EARLY_SECONDS: Final = 0.001
ANSWER_SECONDS: Final = 10.0
"""A call that has no answer by then is given up. Loading a large slot takes seconds."""

CallShard = Callable[[int, list[Args], OnReplies], None]
"""Runs internal commands in order on a node of another shard, and answers once: with errors if that fails."""


class Target(NamedTuple):
    """What a shard has answered."""

    number: int
    goal_version: int
    level: int
    has_slots: int
    stamp_ms: int
    fsync: bytes
    databases: int
    room_bytes: int
    scripts: list[bytes]
    """The digests of the scripts that both shards have."""


class Mover:
    """Moves slots away while this node is the leader."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        timers: Timers,
        client: InternalClient,
        call: CallShard,
        crash_point: Callable[[str], None] = no_crash,
    ) -> None:
        self.waiting_for = ""
        """Why the move does not go on; empty if it does, or if there is nothing to move."""
        self._machine = machine
        self._this_node = this_node
        self._status = status
        self._client = client
        self._timers = timers
        self._call = call
        self._crash_point = crash_point
        self._attempt = 0
        """Numbers the calls and timers. Only the latest one counts."""
        self._is_busy = False
        self._reasons: dict[int, str] = {}
        """By target."""
        self._first_target = 0
        """The search for a target begins here, so that one which is not ready does not hold up the others."""
        self._retry_s = RETRY_SECONDS
        self._known: Target | None = None
        self._known_until_s = 0.0
        self._table = table = machine.tables.of(ShardTable)
        table.on_change.append(self._wake)
        table.on_move.append(self._moved)
        table.on_part = partial(crash_point, "move-received")
        table.on_early = self._advance_time
        status.on_leader_change.append(self._leader_changed)
        self._wake()

    # -- when to act --------------------------------------------------------------------------------------------------

    def _leader_changed(self) -> None:
        self._attempt += 1
        self._is_busy, self._known = False, None
        self._wake()

    def _wake(self) -> None:
        if not self._is_busy and (self._table.plan is not None or self._reasons):
            self._later(0, self._step)

    def _later(self, seconds: float, act: Callable[[], None]) -> None:
        """Go on after a delay, and never inside the entry that is being applied."""
        self._attempt += 1
        self._is_busy = True
        run = partial(self._resume, self._attempt, act)
        if seconds:
            self._timers.after(seconds, run)
        else:
            self._timers.soon(run)

    def _resume(self, attempt: int, act: Callable[[], None]) -> None:
        if attempt == self._attempt:
            act()

    def _ask(self, shard: int, target: int, commands: list[Args], then: Callable[[list[Any]], None]) -> None:
        """Run commands on a shard, which may be this one, for a move to ``target``. After an error, begin again."""

        def failed(why: str) -> None:
            self._known = None
            self._wait(target, f"shard {shard} {why}")

        def answered(replies: list[Reply]) -> None:
            error = next((reply for reply in replies if isinstance(reply, ErrorReply)), None)
            if attempt == self._attempt:
                self._later(0, partial(then, replies) if error is None else partial(failed, f"answers: {error.cause}"))

        self._later(ANSWER_SECONDS, partial(failed, "does not answer"))
        attempt = self._attempt
        if shard == self._table.number:
            self._client.ask(0, commands, answered)
        else:
            self._call(shard, commands, answered)

    def _wait(self, target: int, reason: str) -> None:
        self._first_target = target + 1
        self._show({**self._reasons, target: reason})
        self._later(self._retry_s if self._table.outbox is None else RETRY_SECONDS, self._step)
        self._retry_s = min(2 * self._retry_s, ASK_SECONDS_MAX)

    def _show(self, reasons: dict[int, str]) -> None:
        self._reasons = reasons
        text = "; ".join(reasons[target] for target in sorted(reasons))
        self.waiting_for = self._this_node.shard_map.waiting = text

    def _went_on(self, target: int) -> None:
        self._retry_s = RETRY_SECONDS
        self._show({other: reason for other, reason in self._reasons.items() if other != target})

    def _step(self) -> None:
        """Do the next thing that the applied table asks for."""
        table = self._table
        self._is_busy = False
        if table.plan is None or not self._status.node.is_leader:
            self._show({})
        elif self._machine.is_paused:
            self._is_busy = True
            self._machine.between_entries(partial(self._resume, self._attempt, self._step))
        elif self._status.refusal is not None:
            self._later(RETRY_SECONDS, self._step)
        elif table.outbox is not None:
            self._send(table.outbox, 0)
        else:
            self._begin(table.plan)

    # -- before GIVE --------------------------------------------------------------------------------------------------

    def _begin(self, plan: Plan) -> None:
        leaving = {target: marks for target in plan.active if (marks := self._leaving_for(plan, target)) is not None}
        self._show({target: reason for target, reason in self._reasons.items() if target in leaving})
        if not leaving:
            return
        target = next((number for number in leaving if number >= self._first_target), min(leaving))
        self._first_target = target
        known = self._known
        if known is not None and known.number == target and self._timers.now() < self._known_until_s:
            self._give(plan, leaving[target], known)
        else:
            digests = self._machine.tables.of(Scripts).digests()
            commands: list[Args] = [[ASK], [NODE], *([[b"SCRIPT", b"EXISTS", *digests]] if digests else [])]
            self._ask(target, target, commands, partial(self._asked, target, self._timers.wall_clock_ms(), digests))

    def _leaving_for(self, plan: Plan, target: int) -> bytes | None:
        """Return for each slot 1 if it is here and belongs to a target; None if no slot does."""
        if target == self._table.number or self._table.owned is None:
            return None
        both = int.from_bytes(self._table.owned, "big") & int.from_bytes(plan.slots_of(target), "big")
        return both.to_bytes(SLOTS, "big") if both else None

    def _asked(self, target: int, asked_ms: int, digests: list[bytes], replies: list[Any]) -> None:
        known = Target._make([*replies[0], *replies[1], [*compress(digests, replies[-1])]])
        ahead_ms = max(known.stamp_ms - self._timers.wall_clock_ms(), asked_ms - known.stamp_ms)
        if known.number != target:
            self._wait(target, f"shard {target} has no plan yet")
        elif ahead_ms > SKEW_MS_MAX:
            self._wait(target, f"the clocks of shards {self._table.number} and {target} differ by more than a second")
        else:
            self._known, self._known_until_s = known, self._timers.now() + FRESH_SECONDS
            self._step()

    def _refusal(self, plan: Plan, target: Target, size_bytes: int) -> str:
        """Return why a parcel must not be given to a target now, or an empty string."""
        machine, number = self._machine, target.number
        # Under an older plan it would give the slots back.
        if target.goal_version < plan.goal_version:
            return f"shard {number} does not have the plan yet"
        fsync, _databases = self._this_node.weakest_settings()
        if fsync != "always" or target.fsync != b"always":
            return f"shards {self._table.number} and {number} both need fsync = always"
        if target.level != machine.tables.level:
            return f"shard {number} has feature level {target.level}, not {machine.tables.level}; finish the upgrade"
        if target.databases != len(machine.databases):
            return f"shard {number} has {target.databases} databases, not {len(machine.databases)}"
        if target.room_bytes < size_bytes:
            return f"shard {number} has no room below its maxmemory or on its disks"
        return ""

    def _give(self, plan: Plan, leaving: bytes, target: Target) -> None:
        # A first parcel also carries functions, scripts and old request ids, so it makes only one slot wait.
        slots, size_bytes = next_parcel(self._machine.databases, leaving, SLOTS_MAX if target.has_slots else 1)
        if reason := self._refusal(plan, target, size_bytes):
            self._known = None
            self._wait(target.number, reason)
            return
        self._known = target._replace(room_bytes=target.room_bytes - size_bytes) if target.has_slots else None
        self._crash_point("move-asked")
        give = [GIVE, b"%d" % target.number, b"%d" % plan.goal_version, b"%d" % (not target.has_slots)]
        give += [pack_slots(slots), b" ".join(target.scripts)]
        self._ask(self._table.number, target.number, [give], lambda _replies: self._step())

    # -- after GIVE ---------------------------------------------------------------------------------------------------

    def _send(self, parcel: Parcel, first: int) -> None:
        count = len(parcel.chunks)
        end = min(first + CHUNKS_A_CALL, count)
        head = [PART, *(b"%d" % number for number in (self._table.number, parcel.target, parcel.epoch))]
        head += [pack_slots(parcel.slots), b"%d" % parcel.given_ms, parcel.checksum]
        parts: list[Args] = [[*head, b"%d" % place, b"%d" % count, parcel.chunks[place]] for place in range(first, end)]
        self._ask(parcel.target, parcel.target, parts, partial(self._sent, parcel, end))
        self._crash_point("move-sent")

    def _sent(self, parcel: Parcel, end: int, replies: list[Any]) -> None:
        word, stamp_ms = replies[-1]
        if word == TAKEN:
            self._crash_point("move-taken")
            self._forget(parcel, stamp_ms)
        elif word == EARLY:
            self._later(EARLY_SECONDS, partial(self._send, parcel, end - 1))
        elif word == AGAIN:
            self._wait(parcel.target, f"shard {parcel.target} gets parts from another leader")
        else:
            self._send(parcel, end)

    def _forget(self, parcel: Parcel, taken_ms: int) -> None:
        def answered(replies: list[Any]) -> None:
            if replies[0] == EARLY:
                self._later(EARLY_SECONDS, partial(self._forget, parcel, taken_ms))
                return
            self._crash_point("move-forgotten")
            self._went_on(parcel.target)
            self._step()

        forget = [FORGET, b"%d" % parcel.epoch, pack_slots(parcel.slots), b"%d" % taken_ms]
        self._ask(self._table.number, parcel.target, [forget], answered)

    # -- called while an entry is applied -----------------------------------------------------------------------------

    def _moved(self, slots: Sequence[int]) -> None:
        self._crash_point("move-loaded" if self._table.owns(slots[0]) else "move-given")

    def _advance_time(self, stamp_ms: int) -> None:
        node = self._status.node
        if node.is_leader:
            cast("Node", node).log_time.seen(stamp_ms)


def next_parcel(databases: Sequence[Database], leaving: bytes, slots_max: int) -> tuple[list[int], int]:
    """Return the first of the marked slots, as many as fit into a parcel, and about how many bytes they hold."""
    databases = [database for database in databases if database.key_count]
    slots: list[int] = []
    keys = size_bytes = 0
    slot = leaving.find(1)
    while slot >= 0 and len(slots) < slots_max:
        keys += sum([database.table.count_in_slot(slot) for database in databases])
        its_bytes = sum([slot_bytes(database, slot) for database in databases])
        if slots and (keys > KEYS_MAX or size_bytes + its_bytes > BYTES_MAX):
            break
        slots.append(slot)
        size_bytes += its_bytes
        slot = leaving.find(1, slot + 1)
    return slots, size_bytes
