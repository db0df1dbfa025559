"""The check of a cluster with shards: all keys of a command are in one slot, and this shard owns the slot.

It runs when a command runs, because a slot can be given away between admission and the command's place in the log.
Nothing is checked while ``ShardTable.owned`` is None. ``FastPath`` and ``Replayer`` make the same check in compiled
code, and leave every command that fails it to Python.

Guarantees: the result depends only on the command and the table, so every node refuses the same commands.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvservice.errors import CrossSlot, Moved, NotWithShards, RedanError, RequestError
from kvservice.keyspace.slots import NO_SLOT, slot_of
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.behaviour_levels import SORT_SKIPS_DESTINATION
from kvservice.state_machine.released_keys import keys_at_level_3
from kvservice.state_machine.shard_plan import HOME_SLOT
from kvservice.state_machine.tables.shards import ShardTable
from replication.feature_level import NEWEST_LEVEL

HOME_KEY: Final = b"{home}"
OF_ALL_KEYS: Final = frozenset({"dbsize", "flushall", "flushdb", "keys", "randomkey", "scan"})
"""The commands that need every shard, unless the client has asked for one."""


def slot_of_command(spec: CommandSpec, args: Args, level: int = NEWEST_LEVEL) -> int:
    """Return the slot of a command with a valid arity, or NO_SLOT. Raise CrossSlot or NotWithShards. Hot path."""
    try:
        is_as_released = level < SORT_SKIPS_DESTINATION and spec.slot_keys is not None
        keys = keys_at_level_3(spec.slot_keys_of, args) if is_as_released else spec.slot_keys_of(args)
    except NotWithShards:
        raise
    except RequestError:
        # The command is malformed, and says so when it runs.
        return NO_SLOT
    if not keys:
        return NO_SLOT
    slot = slot_of(keys[0])
    if len(keys) > 1 and any(slot_of(key) != slot for key in keys):
        raise CrossSlot
    return slot


def checked_slot(shards: ShardTable, spec: CommandSpec, args: Args, level: int = NEWEST_LEVEL) -> int:
    """Like ``slot_of_command``, and raise Moved if this shard does not own the slot. Hot path."""
    slot = slot_of_command(spec, args, level)
    if slot != NO_SLOT and shards.owned is not None and not shards.owned[slot]:
        raise Moved(str(slot))
    return slot


def refusal_of_slots(spec: CommandSpec, args: Args) -> RedanError | None:
    """Return why no shard would run a command, or None."""
    try:
        slot_of_command(spec, args)
    except RequestError as error:
        return error
    return None


def check_no_moves(shards: ShardTable, name: str) -> None:
    """Raise NotWithShards while this shard gives or takes slots, for a command that would miss what is on its way.

    Every shard owns exactly its goal before the plan is done, whereas its copy of the plan says so only later.
    """
    plan = shards.plan
    if plan is not None and not plan.is_done and bytes(shards.owned or b"") != plan.slots_of(shards.number):
        raise refusal_during_moves(name)


def refusal_during_moves(name: str) -> NotWithShards:
    """Return the error of such a command."""
    return NotWithShards(f"{name} cannot run while slots are moving; wait until `redan ctl shard list` says done")


def slot_of_range(first: bytes, end: bytes) -> int | None:
    """Return the one slot of all keys from ``first`` up to ``end``, or None. An empty ``end`` means no end."""
    if not end:
        return None
    if end <= first + b"\0":
        return slot_of(first)
    opening = first.find(b"{")
    closing = first.find(b"}", opening + 1)
    # Keys that begin with the same whole hash tag sort before this, because "~" follows "}".
    return slot_of(first) if 0 <= opening < closing - 1 and end <= first[:closing] + b"~" else None


# -- values for ``CommandSpec.slot_keys`` -----------------------------------------------------------------------------


def in_any_slots(_args: Args) -> Sequence[bytes]:
    """For a command of the node itself that does nothing to a key which is not there, such as an eviction."""
    return ()


def at_home(_args: Args) -> Sequence[bytes]:
    """For a command about leases or locks, which stay on shard 0."""
    return (HOME_KEY,)


def with_home(keys: Sequence[bytes]) -> Sequence[bytes]:
    """Return the slot keys of a command that uses these keys and a lease or lock. Raise NotWithShards."""
    if any(slot_of(key) != HOME_SLOT for key in keys):
        raise NotWithShards("with shards, keys that are used with a lease or a lock's token need the hash tag {home}")
    return (HOME_KEY,)


def of_range(args: Args) -> Sequence[bytes]:
    """For a command whose first two arguments are a range of keys. Raise NotWithShards."""
    if slot_of_range(args[1], args[2]) is None:
        raise NotWithShards(
            "with shards, a range must be one key or lie within a prefix that has a whole hash tag, such as {user:1}; "
            "use Scan for other keys"
        )
    return args[1:2]
