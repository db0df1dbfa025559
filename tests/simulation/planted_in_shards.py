"""Planted bugs of shards: the mistakes that a move of slots invites, each with the faults under which it shows."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from itertools import count
from textwrap import dedent
from types import CodeType
from typing import Final, NamedTuple
from unittest.mock import patch

from kvservice.commands.internal import shard_moves, shard_plans
from kvservice.dispatch.clients.undelivered import UndeliveredElements
from kvservice.dispatch.scripts import lua_runs
from kvservice.shards import relay
from kvservice.shards.fencing import Fencing
from kvservice.shards.mover import Mover
from kvservice.shards.planning import Planning
from kvservice.shards.publishing import Publishing
from kvservice.simulation import queues, swappers
from kvservice.simulation.conditions import Conditions
from kvservice.state_machine import machine, parcels, snapshot
from kvservice.state_machine.slot_check import at_home, slot_of_command
from kvservice.state_machine.snapshot import SnapshotLoader
from kvservice.structures import Stream
from tests.simulation.planted_between_paths import edited
from tests.simulation.planted_in_fields import loads_fields_without_their_deadlines

MOVING: Final = Conditions(1, ("late step",), 400_000, 50_000, shards=3)
"""Slots move several times a second, under many requests. One node a shard is enough for most mistakes, and cheap."""


@contextmanager
def rewritten(function: Callable[..., object], old: str, new: str) -> Iterator[None]:
    """Replace a piece of a function's source. Its code is exchanged, because the command table holds the function."""
    source = re.sub(r"\A(@.*\n)+", "", dedent(inspect.getsource(function)))
    assert source.count(old) == 1, f"{function.__name__} has changed: plant the bug anew in place of {old!r}"
    module = compile(source.replace(old, new), f"<planted in {function.__name__}>", "exec")
    [code] = [each for each in module.co_consts if isinstance(each, CodeType) and each.co_name == function.__name__]
    usual, function.__code__ = function.__code__, code
    try:
        yield
    finally:
        function.__code__ = usual


def _unchecked_in(module: object) -> AbstractContextManager[object]:
    return patch.object(module, "checked_slot", lambda _shards, *command: slot_of_command(*command))


def differently_encoded() -> AbstractContextManager[object]:
    """No bug by itself: each node packs a parcel into other bytes. The first frame's name is longer, and not read."""
    frames, calls = parcels._frames, count()

    def shifted(*arguments: object, **options: object) -> Iterator[parcels.Frame]:
        rest = frames(*arguments, **options)
        name, *fields = next(rest)
        yield name + " " * (next(calls) % 17), *fields
        yield from rest

    return patch.object(parcels, "_frames", shifted)


def _arrives(change: Callable[[object], object]) -> AbstractContextManager[object]:
    """Change each value of a slot that has been loaded."""
    load_part = snapshot._load_part

    def load_changed(db, slot, plain, expiries, others) -> None:
        load_part(db, slot, plain, expiries, others)
        for key in plain:
            change(db.table[key])

    return patch.object(snapshot, "_load_part", load_changed)


def _rewind_groups(value: object) -> None:
    for group in value.groups.values() if isinstance(value, Stream) else ():
        group.last_id = 0


def _forget_idempotent_ids(value: object) -> None:
    if isinstance(value, Stream):
        value.idempotence = None


def _left_out(lost: bytes) -> AbstractContextManager[object]:
    """A key is in the parcel, but not in the slot afterwards."""
    load_part = snapshot._load_part

    def load_others(db, slot, plain, expiries, others) -> None:
        load_part(db, slot, plain, expiries, others)
        if lost in plain:
            db.remove(lost)

    return patch.object(snapshot, "_load_part", load_others)


def _without_deadlines() -> AbstractContextManager[object]:
    load_part = snapshot._load_part
    return patch.object(snapshot, "_load_part", lambda db, slot, plain, _, rest: load_part(db, slot, plain, None, rest))


@contextmanager
def _mixed_parts() -> Iterator[None]:
    with differently_encoded(), rewritten(shard_moves._add_part, "(epoch, args[6], args[4])", '(epoch, b"", args[4])'):
        yield


@contextmanager
def _keeps_late_elements() -> Iterator[None]:
    """The owner is not told either, so that this does not depend on a race."""
    with (
        patch.object(relay.Relay, "_control", lambda *_arguments: None),
        patch.object(UndeliveredElements, "put_back", lambda *_given: None),
    ):
        yield


@contextmanager
def _passes_moved_on() -> Iterator[None]:
    with patch.object(relay, "RESENT", ()), rewritten(relay.Round._finish, "isinstance(reply.cause, Moved)", "False"):
        yield


class Mistake(NamedTuple):
    plant: Callable[[], AbstractContextManager[object]]
    rules: tuple[str, ...]
    """The run must fail by one of these."""
    conditions: Conditions = MOVING

    def explains(self, reason: str) -> bool:
        """Return whether a run has failed by one of the rules, which a client may check in the middle of a command."""
        return reason.startswith(self.rules) or any(f'RuleBroken("{rule}: ' in reason for rule in self.rules)


RACING = MOVING._replace(nodes=3, faults=("burst in a move",), pause_us=200_000)
RESETS = MOVING._replace(faults=("reset between shards", "slow disk"), fault_mean_us=100_000, pause_us=20_000)
CALM = MOVING._replace(pause_us=100_000)
TAKING = CALM._replace(takers=4)
FIELDS = MOVING._replace(field_clients=3)
LOST = ("only own keys", "linearizability", "equal states", "a request id counts once")
MISTAKES: Final = {
    "checks ownership only at admission": Mistake(lambda: _unchecked_in(machine), LOST, RACING),
    "runs a script unchecked": Mistake(lambda: _unchecked_in(lua_runs), LOST, RACING),
    "takes a parcel whatever its epoch": Mistake(
        lambda: rewritten(shard_moves._add_part, "table.epochs[slot] >= epoch", "table.owns(slot)"),
        ("one owner",),
    ),
    "forgets a parcel after its first part": Mistake(
        lambda: rewritten(shard_moves._add_part, "return MORE", "return TAKEN"), ("no slot is lost",)
    ),
    "forgets whichever parcel is in the outbox": Mistake(
        lambda: rewritten(
            shard_moves._forget, "(parcel.epoch, parcel.slots) != (int(args[1]), unpack_slots(args[2]))", "False"
        ),
        ("no slot is lost", "restore"),
    ),
    "mixes the parts of two leaders": Mistake(
        _mixed_parts,
        ("no internal error", *LOST),
        MOVING._replace(nodes=3, faults=("new leader between parts",), fault_mean_us=1_000_000, pause_us=200_000),
    ),
    "leaves the answers to request ids behind": Mistake(
        lambda: rewritten(parcels._frames, "context.request_ids.answers_of(slots)", "[]"), ("a request id counts once",)
    ),
    "gives slots before the target has the plan": Mistake(
        lambda: rewritten(Mover._refusal, "target.goal_version < plan.goal_version", "False"),
        ("target has plan",),
        MOVING._replace(faults=("cut between shards",)),
    ),
    "retires a shard on its own word": Mistake(
        lambda: rewritten(Planning._is_reached, "shard.may_own and", 'shard.state == "leaving" and'), ("plan is done",)
    ),
    "takes a parcel before the time of GIVE": Mistake(
        lambda: rewritten(shard_moves._add_part, "_is_early(context, table, given_ms)", "False"), ("restore",)
    ),
    "forgets a parcel before the time at which it was taken": Mistake(
        lambda: rewritten(shard_moves._forget, "_is_early(context, table, int(args[3]))", "False"), ("restore",)
    ),
    "relays a write again when its link has ended": Mistake(
        lambda: patch.object(relay, "_is_repeatable", lambda _command: True),
        ("linearizability", "order within a slot"),
        RESETS,
    ),
    "retires a shard as soon as it is to leave": Mistake(
        lambda: rewritten(shard_plans._state_for, "ShardState.LEAVING", "ShardState.RETIRED"), ("restore",)
    ),
    "loads all keys into database 0": Mistake(
        lambda: edited(
            SnapshotLoader, "load_parts", "_load_part(self._databases[index]", "_load_part(self._databases[0]"
        ),
        (*LOST, "no internal error"),
    ),
    "relays every command to database 0": Mistake(lambda: rewritten(relay.Relay._request_of, "session.db", "0"), LOST),
    "leaves blocked clients at the old owner": Mistake(
        lambda: rewritten(shard_moves._end_uses, "in waits.all()", "in ()"), ("only own keys",), TAKING
    ),
    "drops what was popped for a relayed client that has left": Mistake(_keeps_late_elements, ("queue",), TAKING),
    "passes MOVED on to a plain client": Mistake(_passes_moved_on, ("any node serves",)),
    "relays a push again when its link has ended": Mistake(
        lambda: patch.object(relay, "_is_repeatable", lambda command: queues.KEY in command.args[1:2]),
        ("taken once", "queue"),
        RESETS._replace(takers=3),
    ),
    "loses a list of jobs in a move": Mistake(lambda: _left_out(queues.JOBS), ("jobs",), CALM._replace(workers=2)),
    "loses the position of a consumer group in a move": Mistake(
        lambda: _arrives(_rewind_groups), ("given once",), CALM._replace(consumers=2)
    ),
    "loses the idempotent ids of a stream in a move": Mistake(
        lambda: _arrives(_forget_idempotent_ids), ("one entry for each job",), MOVING._replace(stream_workers=2)
    ),
    "loses the deadlines of keys in a move": Mistake(_without_deadlines, ("expiring fields",), FIELDS),
    "loses the deadlines of fields in a move": Mistake(
        loads_fields_without_their_deadlines, ("expiring fields",), FIELDS
    ),
    "loses a lock of compare-and-set in a move": Mistake(
        lambda: _left_out(swappers.LOCK), ("compare-and-set",), MOVING._replace(swappers=3)
    ),
    "grants locks on the shard that is asked": Mistake(
        lambda: rewritten(at_home, "(HOME_KEY,)", "()"),
        ("tokens only grow", "one holder a token"),
        MOVING._replace(lockers=5),
    ),
    "lets the owner choose the read mode of a relayed read": Mistake(
        lambda: rewritten(relay.Relay._request_of, "self._read_modes.is_stale(session)", "session.is_stale"),
        ("linearizability", "order within a slot"),
        MOVING._replace(nodes=3, faults=("transfer", "partition"), readers=6, stale_nodes=True),
    ),
    "serves after a failed attempt to reach the other shards": Mistake(
        lambda: patch.object(Fencing, "needs_confirmation", False),
        ("a replaced shard does not serve",),
        MOVING._replace(pause_us=500_000, fault_mean_us=2_000_000, adopts=True),
    ),
    "takes old messages from a node that is behind": Mistake(
        lambda: rewritten(Publishing._received, "last[1:] < (index, count)", "True"),
        ("each message at most once",),
        CALM._replace(
            nodes=3, faults=("reset between shards", "slow link", "partition"), fault_mean_us=200_000, publishers=2
        ),
    ),
}
