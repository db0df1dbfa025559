"""Members picked at random: HRANDFIELD, SRANDMEMBER, SPOP and ZRANDMEMBER.

Guarantees: each member is as likely as any other, and the same chance picks the same members on every node.
Leaves to the caller: which chance it is: that of reads or that of writes (state_machine/context).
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
"""So many picks a negative count may ask for: they take half a second, and Redis, which has no bound, runs out of
memory or time."""
OUT_OF_RANGE: Final = "value is out of range"
SCATTERED: Final = 8
"""Where at least every eighth member is picked, all are read at once."""


def count_of(text: bytes) -> int:
    """Return how many members are to be picked, negative if one may come several times. Raise RequestError."""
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
    """Return ``count`` different items, all if there are fewer; a negative count picks each among all."""
    size = len(members)
    if count >= size:
        return members.items()
    if count < 0:
        where = [random_source.randrange(0, size) for _ in range(-count)]
    else:
        where = positions(random_source, size, count)
    item_at = members.items().__getitem__ if len(where) * SCATTERED > size else members.at
    return list(map(item_at, where))
