"""Replies with very many elements, which are built incrementally.

A read of a large collection returns a ``LongReply`` immediately. Its pieces come from a copy of the collection, so they
can be produced while later commands run.

Guarantees: producing a piece takes at most about a millisecond, unless ``is_job``. ``whole`` returns the same reply in
one step.
Leaves to the caller: requesting the pieces and freeing the copies (dispatch/slicing/long_replies).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final, Protocol, cast

from kvservice.protocol.reply import DeferredReply, PairsReply, Reply, SetReply

Pieces = Iterator[list[Reply]]
"""The elements, in several lists. An empty list means that work was done without output. Pairs are never split."""

KINDS: Final[tuple[type, ...]] = (list, SetReply, PairsReply, dict, int)
"""The reply types that the elements can form: a dict from alternating keys and values, an int from their count.

Forwarded replies identify the type by its index in this tuple.
"""


class Freed(Protocol):
    """A structure that is too large to free in one step."""

    def free(self, blocks: int) -> bool:
        """Free some blocks; return whether any remain."""


class LongReply(DeferredReply):
    """A reply that is built lazily. Its pieces can be consumed once, and may raise RequestError."""

    __slots__ = ("copies", "cursor", "is_from_peer", "is_heavy", "is_job", "kind", "pieces", "size")

    def __init__(self, kind: type, pieces: Pieces, cursor: bytes | None = None) -> None:
        self.kind = kind
        """One of KINDS, or ``bytes`` for a reply that is the only element."""
        self.pieces = pieces
        self.cursor = cursor
        """If set, the reply is [cursor, elements], as for SCAN."""
        self.copies: list[Freed] = []
        """The copied collections that the pieces are read from."""
        self.size = 0
        """An upper bound on the number of elements to be visited."""
        self.is_heavy = False
        """Whether the elements are long strings, which share memory with the keyspace until they are encoded."""
        self.is_job = False
        """Whether it has one long piece that pauses by itself, so that ``whole`` must run as a job (slicing/jobs)."""
        self.is_from_peer = False
        """Whether another node has run and counted the command, and the pieces only have to be decoded."""

    def whole(self) -> Reply:
        """Build the complete reply now."""
        if self.kind is int:
            return sum(map(len, self.pieces))
        return self.shaped(chain.from_iterable(self.pieces))

    def shaped(self, elements: Iterable[Reply]) -> Reply:
        """Return the reply that has these elements."""
        if self.kind is bytes:
            [only] = elements
            return only
        if self.kind is dict:
            in_turn = iter(elements)
            return dict(zip(in_turn, in_turn, strict=True))
        array = cast("Reply", self.kind(elements))
        return array if self.cursor is None else [self.cursor, array]


class PackedPieces(list[Reply]):
    """A long reply as sent to another node: its index in KINDS, its cursor, and the encoded pieces."""

    __slots__ = ()


class EncodedPart(bytes):
    """A fragment of a RESP-encoded reply."""

    __slots__ = ()


class Unrolled(list[Reply]):
    """One reply for a Redis client, as a sequence of parts that are encoded without an enclosing array."""

    __slots__ = ()


ENCODED_LISTS: Final = (PackedPieces, Unrolled)
"""These lists are not arrays. Only the encoder for which one was built may accept it."""
