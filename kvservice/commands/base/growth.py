"""Predicted value sizes, for writes that can add far more memory than their own size.

``SETBIT key 120000000 1`` has 40 bytes and makes a string of 15 MB, and COPY or SUNIONSTORE add as much as they read.
The specs of such commands have ``sizes_after``, which the leader calls before it proposes them
(dispatch/limits/growth). Any other write adds no more than a constant multiple of its own size, plus a constant;
``test_predicted_growth.py`` checks that for the whole command table.

Guarantees: nothing is run or changed. For a command that will fail, the sizes are arbitrary.
Leaves to the caller: the current sizes of the keys, including the effect of writes that are not applied yet.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from kvservice.protocol.table import Args, CommandSpec, SizeOf


class Extending:
    """``sizes_after`` of a write that makes the string at its key at least ``length_min(args)`` bytes long.

    Its ``check_growth`` must pass whenever that length is within the limit.
    """

    def __init__(self, length_min: Callable[[Args], int]) -> None:
        self.length_min = length_min

    def __call__(self, args: Args, size_of: SizeOf) -> dict[bytes, int]:
        """Return the size of the string."""
        return {args[1]: max(size_of(args[1]), self.length_min(args))}


def extending(length_min: Callable[[Args], int]) -> Callable[[Args, SizeOf], dict[bytes, int]]:
    """Return an ``Extending``."""
    return Extending(length_min)


def adding(size_of_addition: Callable[[Args], int], key_at: int = 0) -> Callable[[Args, SizeOf], dict[bytes, int]]:
    """Return ``sizes_after`` for a write that builds values while any old ones still exist.

    If it does not name its keys, ``key_at`` is 0, and the command's name stands for them.
    """
    return lambda args, size_of: {args[key_at]: size_of(args[key_at]) + size_of_addition(args)}


def copying(spec: CommandSpec, target_at: int = 0) -> CommandSpec:
    """Add ``sizes_after`` to a write that stores the contents of its other keys in its key number ``target_at``."""

    def sizes_after(args: Args, size_of: SizeOf) -> dict[bytes, int]:
        keys = [*spec.keys_of(args)]
        if len(keys) < 2:
            return {}
        target = keys.pop(target_at)
        return {target: sum(map(size_of.copied, set(keys)))}

    return replace(spec, sizes_after=sizes_after)


def renaming(args: Args, size_of: SizeOf) -> dict[bytes, int]:
    """Return the sizes after a rename. It adds no memory, but a later write may copy the value from its new key."""
    return {args[1]: 0, args[2]: size_of(args[1])}
