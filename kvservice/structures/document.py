"""The value of a key that holds JSON. The package ``documents`` builds and reads its text."""

from __future__ import annotations

import msgspec


class Document(msgspec.Struct, frozen=True, gc=False):
    """Valid, compact JSON in UTF-8. It never changes, so snapshots, copies and replies share it."""

    text: bytes

    def __len__(self) -> int:
        """Count as one element, for code that takes the length of a value before it has checked the type."""
        return 1

    @property
    def cost(self) -> int:
        """The bytes that CPython allocates for this object and its text."""
        return (len(self.text) + 80) & -16
