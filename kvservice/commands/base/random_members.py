"""Members picked at random: HRANDFIELD, SRANDMEMBER, SPOP and ZRANDMEMBER.

Guarantees: all members are equally likely, and the same random source picks the same members on every node.
Leaves to the caller: choosing the random source of reads or that of writes (state_machine/context).
Reference: R. W. Floyd, "A sample of brilliance", Communications of the ACM 30 (1987).
"""

from __future__ import annotations

from typing import Any, Final

from kvservice.commands.base.arguments import integer
from kvservice.errors import RequestError
from kvservice.keyspace.values import INT64_MAX
from kvservice.state_machine.context import RandomSource
from kvservice.structures import Members

REPEATED_MAX: Final = 1 << 20
"""The most picks that a negative count may ask for, which take half a second. Redis has no limit, and runs out of
memory or time."""
OUT_OF_RANGE: Final = "value is out of range"
SCATTERED: Final = 8
"""If more than one member in this many is picked, all members are read in one call."""


def count_of(text: bytes) -> int:
    """Parse the count of a pick; a negative count allows repeats. Raise RequestError."""
    count = integer(text)
    if count < -INT64_MAX:
        raise RequestError(f"{OUT_OF_RANGE}, value must between {-INT64_MAX} and {INT64_MAX}")
    if count < -REPEATED_MAX:
        raise RequestError(OUT_OF_RANGE)
    return count


def positions(random_source: RandomSource, size: int, count: int) -> list[int]:
    """Return ``count`` different positions below ``size``."""
    picked: dict[int, None] = {}
    for last in range(size - count, size):
        position = random_source.randrange(0, last + 1)
        picked[last if position in picked else position] = None
    return list(picked)


def picked(random_source: RandomSource, members: Members, count: int) -> list[Any]:
    """Return ``count`` distinct items, or all if there are fewer. A negative count allows repeats."""
    size = len(members)
    if count >= size:
        return members.items()
    if count < 0:
        where = [random_source.randrange(0, size) for _ in range(-count)]
    else:
        where = positions(random_source, size, count)
    item_at = members.items().__getitem__ if len(where) * SCATTERED > size else members.at
    return list(map(item_at, where))
