"""A map from names to the groups of a stream or the consumers of a group, which copies share until they use them."""

from collections.abc import Mapping
from typing import Protocol, Self

class _Copyable(Protocol):
    def copy(self) -> Self: ...

class NameMap[Item: _Copyable]:
    """Items by name, in the order of their insertion."""

    def __len__(self) -> int: ...
    def __contains__(self, name: object) -> bool: ...
    def __getitem__(self, name: bytes) -> Item: ...
    def __setitem__(self, name: bytes, item: Item) -> None: ...
    @property
    def shared(self) -> Mapping[bytes, Item]:
        """All items, for a caller that changes none."""

    def get(self, name: bytes) -> Item | None:
        """Return an item, or None."""

    def values(self) -> list[Item]:
        """Return all items."""

    def pop(self, name: bytes) -> Item:
        """Remove an item and return it."""

    def copy(self) -> Self:
        """Return an independent copy."""
