"""A long string that commands change in place, such as a bitmap, stored in pages.

A page never changes: a write replaces it. Copies therefore share their pages, and a script or a snapshot copies no more
than the pages that are written to. All pages of zeros are one object, and so are all pages of ones. That also lets a
node apply old entries, such as many ``SETBIT key 120000000 1``, that earlier versions logged without having the room.

Guarantees: no command can distinguish it from a ``bytearray``, not even by reported memory. Reading much of it pauses
(keyspace/pausing).
Leaves to the caller: not changing it while such a read is paused.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from io import BytesIO
from typing import Final, overload

import msgspec

from kvservice.keyspace.pausing import paced
from kvservice.structures.packed import SharedList

PAGE_BYTES: Final = 8 * 1024
PAGED_FROM: Final = 256 * 1024
"""A shorter string is a ``bytearray``, which is faster to change, and is copied in under 10 us."""
PIECE_BYTES: Final = 256 * 1024
"""How much is read between two pauses, and the size of a piece in a snapshot or a parcel."""
BLOCKS_PER_PAGE: Final = 4
"""Freeing a page takes as long as freeing this many blocks of a collection, in which ``free`` counts."""

_ZEROS: Final = bytes(PAGE_BYTES)
_ONES: Final = b"\xff" * PAGE_BYTES


class PagedString(msgspec.Struct, gc=False, eq=False):
    """A string with the methods of a ``bytearray`` that commands use. Only ``pad`` and ``extend`` change its length."""

    _pages: SharedList[bytes] = msgspec.field(default_factory=SharedList)
    """The last one is padded with zeros."""
    _length: int = 0

    @classmethod
    def of(cls, pieces: Iterable[bytes | bytearray]) -> PagedString:
        """Return the concatenation of some strings."""
        new = cls()
        new.extend(pieces)
        return new

    @property
    def cost(self) -> int:
        """The bytes of a ``bytearray`` of this length. Shared pages count too, because any write can unshare one."""
        return 64 + ((self._length + 48) & -16)

    def __len__(self) -> int:
        return self._length

    def __eq__(self, other: object) -> bool:
        return type(other) is PagedString and (self._length, [*self._pages]) == (other._length, [*other._pages])

    __hash__ = None  # type: ignore[assignment]

    # -- reading ------------------------------------------------------------------------------------------------------

    @overload
    def __getitem__(self, part: int) -> int: ...

    @overload
    def __getitem__(self, part: slice) -> bytes: ...

    def __getitem__(self, part: int | slice) -> int | bytes:
        if isinstance(part, int):
            return self._pages[part // PAGE_BYTES][part % PAGE_BYTES]
        start, stop, _step = part.indices(self._length)
        if stop - start <= PIECE_BYTES:
            return self._between(start, stop)
        text = BytesIO()
        for position in paced(range(start, stop, PIECE_BYTES)):
            text.write(self._between(position, min(position + PIECE_BYTES, stop)))
        return text.getvalue()

    def _between(self, start: int, stop: int) -> bytes:
        if start >= stop:
            return b""
        first, last = start // PAGE_BYTES, (stop - 1) // PAGE_BYTES
        pages = self._pages
        covering = pages[first] if first == last else b"".join([pages[at] for at in range(first, last + 1)])
        return covering[start - first * PAGE_BYTES : stop - first * PAGE_BYTES]

    def __bytes__(self) -> bytes:
        return self[:]

    def pieces(self) -> Iterator[bytes]:
        """Yield the string in pieces of ``PIECE_BYTES``."""
        return (self[start : start + PIECE_BYTES] for start in range(0, self._length, PIECE_BYTES))

    # -- writing ------------------------------------------------------------------------------------------------------

    def __setitem__(self, part: int | slice, new: int | bytes | bytearray) -> None:
        """Overwrite a byte, or the given bytes from the start of a slice on. They must lie within the string."""
        start = part if isinstance(part, int) else part.start
        rest = memoryview(bytes((new,)) if isinstance(new, int) else new)
        assert start + len(rest) <= self._length
        at, offset = divmod(start, PAGE_BYTES)
        while rest:
            written, rest, old = rest[: PAGE_BYTES - offset], rest[PAGE_BYTES - offset :], memoryview(self._pages[at])
            page = b"".join((old[:offset], written, old[offset + len(written) :]))
            self._pages[at] = _ZEROS if page == _ZEROS else _ONES if page == _ONES else page
            at, offset = at + 1, 0

    def pad(self, length: int) -> None:
        """Append zeros up to a greater length."""
        for _ in range(len(self._pages), -(-length // PAGE_BYTES)):
            self._pages.append(_ZEROS)
        self._length = length

    def extend(self, pieces: Iterable[bytes | bytearray]) -> None:
        """Append strings."""
        for piece in pieces:
            start = self._length
            self.pad(start + len(piece))
            self[start:] = piece

    def copy(self) -> PagedString:
        """Return an independent copy."""
        return PagedString(self._pages.copy(), self._length)

    def free(self, blocks: int) -> bool:
        """Free a part of a dropped string; return whether more is left. What a copy shares does not count."""
        return self._pages.free(blocks // BLOCKS_PER_PAGE + 1)


type RawString = bytearray | PagedString
"""A string that may be changed in place: Redis's raw encoding."""


def raw_string(text: bytes | bytearray, length_min: int = 0) -> RawString:
    """Return a copy of a text that may be changed in place, padded with zeros to ``length_min``."""
    length = max(len(text), length_min)
    if length < PAGED_FROM:
        return bytearray(text).ljust(length, b"\0")
    paged = PagedString.of([text])
    paged.pad(length)
    return paged
