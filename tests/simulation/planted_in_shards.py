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

from kvservice.commands.internal import shard_moves
from kvservice.dispatch.scripts import runs
from kvservice.shards import relay
from kvservice.shards.mover import Mover
from kvservice.shards.planning import Planning
from kvservice.simulation.conditions import Conditions
from kvservice.state_machine import machine, parcels
from kvservice.state_machine.slot_check import slot_of_command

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
    return patch.object(module, "checked_slot", lambda _shards, spec, args: slot_of_command(spec, args))


def differently_encoded() -> AbstractContextManager[object]:
    """No bug by itself: each node packs the keys of a parcel in another order."""
    live_keys, calls = parcels._live_keys, count()

    def rotated(*arguments: object) -> list[bytes]:
        keys = live_keys(*arguments)
        first = next(calls) * 7 % max(1, len(keys))
        return keys[first:] + keys[:first]

    return patch.object(parcels, "_live_keys", rotated)


@contextmanager
def _mixed_parts() -> Iterator[None]:
    with differently_encoded(), rewritten(shard_moves._add_part, "(epoch, args[6], args[4])", '(epoch, b"", args[4])'):
        yield


class Mistake(NamedTuple):
    plant: Callable[[], AbstractContextManager[object]]
    rules: tuple[str, ...]
    """The run must fail by one of these."""
    conditions: Conditions = MOVING


RACING = MOVING._replace(nodes=3, faults=("burst in a move",), pause_us=200_000)
LOST = ("only own keys", "linearizability", "equal states", "a request id counts once")
MISTAKES: Final = {
    "checks ownership only at admission": Mistake(lambda: _unchecked_in(machine), LOST, RACING),
    "runs a script unchecked": Mistake(lambda: _unchecked_in(runs), LOST, RACING),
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
        ("no slot is lost", "time of a move"),
    ),
    "mixes the parts of two leaders": Mistake(
        _mixed_parts,
        ("no internal error", *LOST),
        MOVING._replace(nodes=3, faults=("transfer in a move",), fault_mean_us=1_000_000),
    ),
    "leaves the answers to request ids behind": Mistake(
        lambda: rewritten(parcels._frames, "context.once.take_out(slots)", "[]"), ("a request id counts once",)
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
        lambda: rewritten(shard_moves._add_part, "_is_early(context, table, given_ms)", "False"), ("time of a move",)
    ),
    "forgets a parcel before the time at which it was taken": Mistake(
        lambda: rewritten(shard_moves._forget, "_is_early(context, table, int(args[3]))", "False"), ("time of a move",)
    ),
    "relays a write again when its link has ended": Mistake(
        lambda: patch.object(relay, "_is_repeatable", lambda _command: True),
        ("linearizability", "order within a slot"),
        MOVING._replace(faults=("reset between shards", "slow disk"), fault_mean_us=100_000, pause_us=20_000),
    ),
}
