"""How large the values get that a write makes, for writes that can add far more memory than their own bytes.

``SETBIT key 120000000 1`` has 40 bytes and makes a string of 15 MB, and COPY or SUNIONSTORE add as much as they read.
The rows of such commands have ``sizes_after``, which the leader asks before it proposes them
(dispatch/leader/admitted_writes).

Guarantees: nothing is run or changed. For a command that will fail, the sizes are anything.
Leaves to the caller: the present sizes of keys, with what earlier writes will make of them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from kvservice.protocol.table import Args, CommandSpec, SizeOf


def extending(length_min: Callable[[Args], int]) -> Callable[[Args, SizeOf], dict[bytes, int]]:
    """Return ``sizes_after`` for a write that makes the string at its key at least ``length_min(args)`` bytes long."""
    return lambda args, size_of: {args[1]: max(size_of(args[1]), length_min(args))}


def copying(spec: CommandSpec, target_at: int = 0) -> CommandSpec:
    """Return the row of a write that stores, at the key with this position among its keys, what the others hold."""

    def sizes_after(args: Args, size_of: SizeOf) -> dict[bytes, int]:
        keys = [*spec.keys_of(args)]
        if len(keys) < 2:
            return {}
        target = keys.pop(target_at)
        return {target: sum(map(size_of, set(keys)))}

    return replace(spec, sizes_after=sizes_after)


def renaming(args: Args, size_of: SizeOf) -> dict[bytes, int]:
    """Return the sizes after a rename. It adds no memory, but a later write may copy the value from its new key."""
    return {args[1]: 0, args[2]: size_of(args[1])}
