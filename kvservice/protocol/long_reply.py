"""Replies with very many elements, which are built incrementally.

A read of a large collection returns a ``LongReply`` immediately. Its pieces come from a copy of the collection, so they
can be produced while later commands run. The reply of a transaction with such reads is one too (``of_transaction``).

Guarantees: producing a piece takes at most about a millisecond, unless ``is_job``. ``whole`` returns the same reply in
one step.
Leaves to the caller: requesting the pieces and freeing the copies (dispatch/slicing/long_replies).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Final, NamedTuple, Protocol, cast

from kvservice.protocol.reply import DeferredReply, PairsReply, Reply, SetReply
from kvservice.protocol.table import CommandSpec

Pieces = Iterator[list[Reply]]
"""The elements, in several lists. An empty list means that work was done without output. Pairs are never split."""

KINDS: Final[tuple[type, ...]] = (list, SetReply, PairsReply, dict, int)
"""The reply types that the elements can form: a dict from alternating keys and values, an int from their count.

Forwarded replies identify the type by its index in this tuple.
"""
PART_BYTES: Final = 2048
"""The size of an ``EncodedPart``. A connection may write 1,024 at once, which then takes a millisecond or two."""


class Freed(Protocol):
    """A structure that is too large to free in one step."""

    def free(self, blocks: int) -> bool:
        """Free some blocks; return whether any remain."""


class RepliesInside(NamedTuple):
    """The replies of the commands of a transaction, of which some are long."""

    replies: list[Reply]
    long_reads: dict[int, CommandSpec]
    """The commands whose reply is a ``LongReply``, by position."""
    bytes_left: int
    """What the other replies have left of the limit for reads (state_machine/reply_budget)."""


class InResp(NamedTuple):
    """The elements of a long reply as RESP."""

    elements: int
    pieces_for: Callable[[int], Pieces]
    """Takes the version of RESP, and yields lists of ``EncodedPart``."""


class LongReply(DeferredReply):
    """A reply that is built lazily. Its pieces can be consumed once, and may raise RequestError."""

    __slots__ = (
        "copied_bytes", "copies", "cursor", "in_resp", "inside", "is_from_peer", "is_heavy", "is_job", "kind",
        "made_bytes", "pieces", "size",
    )  # fmt: skip

    def __init__(self, kind: type, pieces: Pieces, cursor: bytes | int | None = None) -> None:
        self.kind = kind
        """One of KINDS; ``bytes`` for a reply that is the only element; ``Unrolled`` for parts without an array."""
        self.pieces = pieces
        self.in_resp: InResp | None = None
        """Set if the elements can be encoded without being built. That replaces ``pieces`` for a Redis client."""
        self.cursor = cursor
        """If set, the reply is [cursor, elements], as for SCAN, and for a Txn, which has its outcome there."""
        self.copies: list[Freed] = []
        """The copied collections that the pieces are read from."""
        self.copied_bytes = 0
        """The memory that the copies keep alive at most, which they do once the originals are replaced."""
        self.made_bytes = 0
        """The memory of the pieces that have been produced for a client."""
        self.inside: RepliesInside | None = None
        """Set for a transaction, whose long replies are each produced as they are outside one."""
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


def of_transaction(inside: RepliesInside) -> LongReply:
    """Return the reply of a transaction that has long reads."""
    reply = LongReply(list, ([each.whole() if type(each) is LongReply else each] for each in inside.replies))
    reply.inside = inside
    return reply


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
