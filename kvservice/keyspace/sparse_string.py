"""A compact representation of a long string that is mostly padding.

Earlier versions let a few short commands, such as ``SETBIT key 120000000 1``, into the log although their strings did
not fit into the node's memory. Such an entry may have been acknowledged, so it cannot be skipped. A node that is far
above its limit therefore stores long strings that were changed in place this way (keyspace/overflow). Apart from such
entries, admission control keeps a node from getting that far.

Guarantees: no command can distinguish it from the ``bytearray`` that it replaces, not even by reported memory. It is
immutable. A command that needs the bytes copies them, which takes milliseconds.
"""

from __future__ import annotations

from typing import Final

PIECE_BYTES: Final = 16 * 1024
LENGTH_MIN: Final = 256 * 1024
SAVING_MIN: Final = 4
"""A string is converted only if that makes it this many times smaller."""


class SparseString:
    """A string in pieces, of which equal ones share their memory."""

    __slots__ = ("_length", "_pieces")

    def __init__(self, pieces: list[bytes], length: int) -> None:
        self._pieces = pieces
        self._length = length

    @classmethod
    def of(cls, text: bytearray) -> SparseString | None:
        """Convert a string; return None if that saves too little."""
        if len(text) < LENGTH_MIN:
            return None
        distinct: dict[bytes, bytes] = {}
        pieces = [b""]
        for start in range(0, len(text), PIECE_BYTES):
            piece = pieces[-1]
            if len(piece) < PIECE_BYTES or not text.startswith(piece, start):
                piece = bytes(text[start : start + PIECE_BYTES])
                piece = distinct.setdefault(piece, piece)
                if len(distinct) * PIECE_BYTES * SAVING_MIN > len(text):
                    return None
            pieces.append(piece)
        return cls(pieces[1:], len(text))

    @property
    def cost(self) -> int:
        """The bytes of the ``bytearray`` that it stands for."""
        return 64 + ((self._length + 16) & -16)

    def __len__(self) -> int:
        return self._length

    def __bytes__(self) -> bytes:
        return b"".join(self._pieces)

    def __getitem__(self, part: slice) -> bytes:
        start, stop, _step = part.indices(self._length)
        first = start // PIECE_BYTES
        covering = b"".join(self._pieces[first : stop // PIECE_BYTES + 1])
        return covering[start - first * PIECE_BYTES : stop - first * PIECE_BYTES]
