"""What this node knows of all shards: who serves each slot, and what each shard last reported.

The map is a guess for routing, and never decides whether a command runs. For each slot, the claim with the highest
epoch wins. A slot that no claim covers is guessed from the plan.

Guarantees: every slot has an owner that is in the plan. The map names this shard only for a slot that it owns, or that
was given to it and has not arrived yet.
Leaves to the caller: passing on what other shards report (shards/reports). Listeners may be called while an entry is
applied, and so must not submit commands at once.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from itertools import groupby
from typing import NamedTuple

import msgspec

from kvservice.keyspace.slots import SLOTS
from kvservice.node.components import MemberView, Sighting
from kvservice.state_machine.shard_plan import Plan, ShardState, runs_of
from kvservice.state_machine.tables.shards import ShardTable
from replication.wiring import unconnected


class Claim(NamedTuple):
    """A range of slots that a shard owns, or that it has given to ``owner`` and still has in its outbox."""

    first: int
    last: int
    owner: int
    epoch: int


class Report(msgspec.Struct, frozen=True):
    """A shard, as one of its nodes sees it."""

    number: int
    cluster_id: str
    plan_version: int = 0
    goal_version: int = 0
    is_at_goal: bool = False
    slots: int = 0
    outbox_slots: int = 0
    members: tuple[MemberView, ...] = ()
    leader: str = ""
    """The leader's name; empty if the node knows none."""
    term: int = 0
    keys: int = 0
    used_bytes: int = 0
    maxmemory: int = 0
    waiting: str = ""
    """Why the shard does not move slots that the plan puts elsewhere."""
    outbox_seconds: float = 0.0
    """How long the node has seen the same parcel in the outbox."""
    stamp_ms: int = 0
    """The time of the last entry that the node has applied."""
    level: int = 0
    """The shard's feature level."""
    config_epoch: int = 0
    sightings: dict[str, Sighting] = {}
    """By member."""
    console_urls: tuple[str | None, str | None] = (None, None)
    """The node's console, for callers without TLS and with it."""


class ShardMap:
    """The map of one node. It is empty while there is no plan."""

    def __init__(self, table: ShardTable, own_report: Callable[[], Report]) -> None:
        self._table = table
        self._own_report = own_report
        self.plan: Plan | None = None
        self.number = table.number
        """Of this shard."""
        self.owners = bytearray()
        self.epochs: list[int] = []
        """For each slot, the epoch of the claim that names its owner; 0 for a guess."""
        self.version = 0
        """Rises when the plan, an owner, or a shard's members, leader or reachability change."""
        self.on_change: list[Callable[[], None]] = []
        self.reports: dict[int, Report] = {}
        """The last report of each other shard, also if it cannot be reached now."""
        self.problems: dict[int, str] = {}
        """Why other shards cannot be reached."""
        self.own_claims: list[Claim] = []
        self.waiting = ""
        """The ``waiting`` of this shard's report."""
        self.outbox_seconds = 0.0
        self.console_urls: tuple[str | None, str | None] = (None, None)
        self.probe: Callable[[Collection[int]], None] = unconnected()
        """Opens links to some shards for a while, even if they are retired (shards/links)."""
        self._claims: dict[int, list[Claim]] = {}
        self._reachable: set[int] = set()
        self._slots_epoch: int | None = None
        table.on_change.append(self._table_changed)
        self._table_changed()

    def owner_of(self, slot: int) -> int:
        """Return the shard that probably serves a slot. Only while there is a plan."""
        return self.owners[slot]

    def report_of(self, number: int) -> Report | None:
        """Return the newest report of any shard, or None if it was never heard."""
        return self._own_report() if number == self.number else self.reports.get(number)

    def is_reachable(self, number: int) -> bool:
        """Return whether a shard is this one, or has a link from this node."""
        return number == self.number or number in self._reachable

    def arriving_slots(self) -> list[int]:
        """Return the slots that the map has on this shard, although their keys have not arrived."""
        owned = self._table.owned or b""
        runs = [(first, last + 1) for first, last, owner in runs_of(self.owners) if owner == self.number]
        return [slot for run in runs if owned.count(0, *run) for slot in range(*run) if not owned[slot]]

    @property
    def slots_epoch(self) -> int:
        """A number that rises when a slot is given to this shard, again when it arrives, and when it leaves."""
        if self._slots_epoch is None:
            # Each slot counts its own moves, so the highest epoch would not rise with every arrival.
            self._slots_epoch = 2 * sum(self._table.epochs) + len(self.arriving_slots())
        return self._slots_epoch

    # -- news ---------------------------------------------------------------------------------------------------------

    def reached(self, number: int) -> None:
        """Note that the link to a shard has opened."""
        self._reachable.add(number)
        self.problems.pop(number, None)
        self._changed()

    def lost(self, number: int, problem: str) -> None:
        """Note that the link to a shard has ended, or could not be opened."""
        self.problems[number] = problem
        if number in self._reachable:
            self._reachable.remove(number)
            self._changed()

    def reported(self, report: Report) -> None:
        """Take the report of another shard."""
        before, self.reports[report.number] = self.reports.get(report.number), report
        if before is None or (before.members, before.leader) != (report.members, report.leader):
            self._changed()

    def claimed(self, number: int, claims: list[Claim]) -> None:
        """Take all claims of another shard."""
        before, self._claims[number] = self._claims.get(number, []), claims
        if self.plan is not None:
            self._learn(self.plan, set(claims).difference(before))

    def _table_changed(self) -> None:
        table, before, earlier = self._table, self.own_claims, self.plan
        plan = self.plan = table.plan
        self._slots_epoch = None
        self.number, self.own_claims = table.number, [*_claims_of(table)]
        if plan is not None and earlier is not None and (plan.shards, plan.goal) == (earlier.shards, earlier.goal):
            # Also without a new claim: a snapshot may have taken slots away.
            if self.own_claims != before or plan != earlier:
                self._learn(plan, set(self.own_claims).difference(before))
        elif plan is not None or earlier is not None:
            self._start_over(earlier)

    def _start_over(self, earlier: Plan | None) -> None:
        """Forget the shards that the plan has replaced or retired, and build the map from the claims of the others."""
        plan = self.plan
        for old in earlier.shards if earlier is not None else ():
            new = None if plan is None else plan.shard(old.number)
            if new is None or new.cluster_id != old.cluster_id or new.state is ShardState.RETIRED:
                self._claims.pop(old.number, None)
                self.reports.pop(old.number, None)
                self.problems.pop(old.number, None)
        if plan is None:
            self.owners, self.epochs = bytearray(), []
            self._changed()
            return
        self.owners, self.epochs = bytearray(plan.goal), [0] * SLOTS
        self._learn(plan, {claim for claims in (self.own_claims, *self._claims.values()) for claim in claims})

    def _learn(self, plan: Plan, claims: set[Claim]) -> None:
        owners, epochs = self.owners, self.epochs
        known = {shard.number for shard in plan.shards}
        for first, last, owner, epoch in sorted(claims):
            # A claim for a shard that is not in the plan yet counts when the plan arrives.
            if owner not in known:
                continue
            known_epochs = set(epochs[first : last + 1])
            if min(known_epochs) >= epoch:
                continue
            if max(known_epochs) < epoch:
                count = last + 1 - first
                owners[first : last + 1], epochs[first : last + 1] = bytes([owner]) * count, [epoch] * count
                continue
            for slot in range(first, last + 1):
                if epochs[slot] < epoch:
                    owners[slot], epochs[slot] = owner, epoch
        self._disown(plan)
        self._changed()

    def _disown(self, plan: Plan) -> None:
        """Guess another owner for the slots that this shard neither has nor was given since it last had them."""
        table, number = self._table, self.number
        assert table.owned is not None, "a table with a plan has ownership"
        other = next((shard.number for shard in plan.shards if shard.may_own and shard.number != number), number)
        for first, last, owner in [*runs_of(self.owners)]:
            if owner != number or 0 not in table.owned[first : last + 1]:
                continue
            for slot in range(first, last + 1):
                if not table.owned[slot] and self.epochs[slot] <= table.epochs[slot]:
                    self.owners[slot] = other if plan.goal[slot] == number else plan.goal[slot]
                    self.epochs[slot] = 0

    def _changed(self) -> None:
        self.version += 1
        self._slots_epoch = None
        for listener in [*self.on_change]:
            listener()


def _claims_of(table: ShardTable) -> Iterator[Claim]:
    for first, last, is_owned in runs_of(table.owned or b""):
        start = first
        for epoch, same in groupby(table.epochs[first : last + 1] if is_owned else ()):
            end = start + len([*same])
            yield Claim(start, end - 1, table.number, epoch)
            start = end
    if (parcel := table.outbox) is not None:
        for _gap, adjacent in groupby(enumerate(parcel.slots), lambda pair: pair[1] - pair[0]):
            slots = [slot for _place, slot in adjacent]
            yield Claim(slots[0], slots[-1], parcel.target, parcel.epoch)
