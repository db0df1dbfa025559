"""A map from names to the groups of a stream or the consumers of a group, which copies share until they use them.

Callers change an item in place, so the map cannot tell a read from a write. It therefore copies a shared item when it
hands it out.

Guarantees: ``copy`` takes constant time. The first use of either side afterwards copies the dict, but no other item.
Leaves to the caller: not changing an item that it got before the map was copied.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Generic, Protocol, Self, TypeVar

from kvservice.structures.untracked import untracked


class Copyable(Protocol):
    """What the map can hold."""

    def copy(self) -> Self:
        """Return an independent copy."""


Item = TypeVar("Item", bound=Copyable)


class NameMap(Generic[Item]):
    """Items by name, in the order of their insertion."""

    __slots__ = ("_items", "_own")

    def __init__(self) -> None:
        untracked(self)
        self._items: dict[bytes, Item] = untracked({})
        self._own: dict[bytes, Item] | None = self._items
        """The items that no copy has. It is ``_items`` if the map was never copied, and None while that is shared."""

    def __len__(self) -> int:
        return len(self._items)

    def __contains__(self, name: object) -> bool:
        return name in self._items

    @property
    def shared(self) -> Mapping[bytes, Item]:
        """All items, for a caller that changes none."""
        return self._items

    def get(self, name: bytes) -> Item | None:
        """Return an item, or None. Hot path."""
        if self._own is not None and (item := self._own.get(name)) is not None:
            return item
        if (item := self._items.get(name)) is not None:
            item = self[name] = item.copy()
        return item

    def __getitem__(self, name: bytes) -> Item:
        if (item := self.get(name)) is None:
            raise KeyError(name)
        return item

    def values(self) -> list[Item]:
        """Return all items."""
        return [self[name] for name in [*self._items]]

    def __setitem__(self, name: bytes, item: Item) -> None:
        own = self._unshare()
        self._items[name] = own[name] = item
        untracked(self._items)
        untracked(own)

    def pop(self, name: bytes) -> Item:
        """Remove an item and return it."""
        item = self[name]
        self._unshare().pop(name)
        self._items.pop(name, None)
        return item

    def _unshare(self) -> dict[bytes, Item]:
        if self._own is None:
            self._items, self._own = untracked(self._items.copy()), untracked({})
        return self._own

    def copy(self) -> NameMap[Item]:
        """Return an independent copy."""
        new: NameMap[Item] = NameMap()
        if self._items:
            new._items = self._items
            new._own = self._own = None
        return new
