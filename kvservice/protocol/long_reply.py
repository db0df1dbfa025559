"""Replies of very many elements, which are made some elements at a time.

A read of a large collection returns a ``LongReply`` at once. Its pieces come from a copy of the collection, so they may
be asked for while later commands run.

Guarantees: each piece takes about a millisecond at most. ``whole`` returns the reply that the pieces stand for.
Leaves to the caller: asking for the pieces, and freeing the copies (dispatch/slicing/long_replies).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final, Protocol, cast

from kvservice.protocol.reply import PairsReply, Reply, SetReply

Pieces = Iterator[list[Reply]]
"""Elements in several lists. An empty list says that some work was done. Pairs are never cut in two."""

KINDS: Final[tuple[type, ...]] = (list, SetReply, PairsReply, dict, int)
"""What elements may stand for. A dict has keys and values in turn, and an int is the number of elements.

Other nodes are told the position in this tuple.
"""


class Freed(Protocol):
    """What takes too long to be freed at once."""

    def free(self, blocks: int) -> bool:
        """Free a part, and tell whether there is more."""


class LongReply:
    """A reply that is still to be made. Its pieces can be taken once, and may raise RequestError."""

    __slots__ = ("copies", "cursor", "is_heavy", "kind", "pieces", "size")

    def __init__(self, kind: type, pieces: Pieces, cursor: bytes | None = None) -> None:
        self.kind = kind
        self.pieces = pieces
        self.cursor = cursor
        """Where there is one, the reply is an array of it and the elements, as that of a scan."""
        self.copies: list[Freed] = []
        """What the pieces are made of."""
        self.size = 0
        """How many elements are gone through at most."""
        self.is_heavy = False
        """Whether the elements are long texts. Those share their memory with the keyspace until they are encoded."""

    def __iter__(self) -> Iterator[Reply]:
        return chain.from_iterable(self.pieces)

    def whole(self) -> Reply:
        """Make all of it now."""
        if self.kind is int:
            return sum(map(len, self.pieces))
        return self.shaped(self)

    def shaped(self, elements: Iterable[Reply]) -> Reply:
        """Return the reply that has these elements."""
        if self.kind is dict:
            in_turn = iter(elements)
            return dict(zip(in_turn, in_turn, strict=True))
        array = cast("Reply", self.kind(elements))
        return array if self.cursor is None else [self.cursor, array]


class PackedPieces(list[Reply]):
    """A long reply on its way to another node: the position of its kind, its cursor, and each piece encoded."""

    __slots__ = ()


class EncodedPart(bytes):
    """Some bytes of a reply in RESP."""

    __slots__ = ()


class Unrolled(list[Reply]):
    """One reply for a Redis client as parts that are encoded one after the other."""

    __slots__ = ()
