"""How Redis would store a list: as one listpack while it is small, else as a quicklist.

``list-max-listpack-size`` says up to where. A list becomes a quicklist before it grows beyond that, and a listpack
again once it has shrunk to half of it.

Redis asks besides that the quicklist has a single node, which depends on how it came to its elements. Here the size
alone decides.
Reference: redis/src/t_list.c, listTypeTryConversionRaw; quicklist.c, quicklistNodeLimit.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from typing import Final

from kvservice.state_machine.context import Context
from kvservice.structures import List

LISTPACK, QUICKLIST = 0, 1

BYTES_MAX: Final = (4096, 8192, 16384, 32768, 65536)
"""What -1, -2 and so on mean."""
SAFE_BYTES_MAX: Final = 8192
"""Holds where the size is a number of elements."""
NO_LIMIT: Final = 1 << 32
SMALL_MAX: Final = BYTES_MAX[-1] // 4
"""No longer list becomes a listpack again: half of the largest limit, and an element takes two bytes at least."""


@cache
def limits_of(size: int) -> tuple[int, int]:
    """Return the most bytes and elements that a ``list-max-listpack-size`` allows."""
    if size < 0:
        return BYTES_MAX[min(-size, len(BYTES_MAX)) - 1], NO_LIMIT
    return SAFE_BYTES_MAX, max(size, 1)


def before_growth(ctx: Context, items: List, texts: Sequence[bytes]) -> None:
    """Note that a list will be too large for a listpack with some more texts."""
    if items.form == LISTPACK:
        bytes_max, count_max = limits_of(ctx.thresholds.list_max_listpack_size)
        if len(items) + len(texts) > count_max or items.listpack_bytes() + sum(map(len, texts)) > bytes_max:
            items.form = QUICKLIST


def after_shrinking(ctx: Context, items: List) -> None:
    """Note that a list which lost some texts is small again."""
    if items.form == QUICKLIST and len(items) <= SMALL_MAX and is_small(ctx, items, 2):
        items.form = LISTPACK


def settle(ctx: Context, items: List) -> None:
    """Choose the form of a list that was made as a whole."""
    items.form = LISTPACK if is_small(ctx, items) else QUICKLIST


def is_small(ctx: Context, items: List, part: int = 1) -> bool:
    """Tell whether a list takes no more than the limit, or than the half of it (``part`` 2)."""
    bytes_max, count_max = limits_of(ctx.thresholds.list_max_listpack_size)
    if count_max == NO_LIMIT:
        # An element takes two bytes at least, so the bytes of a long list need not be known.
        return len(items) <= bytes_max // 2 and items.listpack_bytes() <= bytes_max // part
    return len(items) <= count_max // part and (len(items) == 1 or items.listpack_bytes() <= bytes_max)
