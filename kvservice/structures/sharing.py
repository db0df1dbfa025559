"""Finds out whether a part of the data is still in use elsewhere, as by a snapshot or a copy, before it is emptied."""

from collections.abc import Sequence
from sys import getrefcount
from typing import Final


def _references_to(items: Sequence[object], at: int) -> int:
    return getrefcount(items[at])


_UNSHARED: Final = _references_to([object()], 0)
"""The count for an item that only its list refers to. It is measured, because it depends on the version of Python."""


def is_last_shared(items: Sequence[object]) -> bool:
    """Return whether anything refers to the last item, apart from ``items``.

    The caller must not hold the item in a local variable: Python does not count every variable.
    """
    return _references_to(items, -1) > _UNSHARED


def first_unshared(items: Sequence[object]) -> int | None:
    """Return the position of the first item that only ``items`` refers to, or None."""
    return next((at for at in range(len(items)) if _references_to(items, at) <= _UNSHARED), None)
