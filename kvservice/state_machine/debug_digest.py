"""The digest that DEBUG DIGEST and DEBUG DIGEST-VALUE show: 160 bits over keys, values and which keys have a TTL.

The same data gives the same digits here and in Redis 7, whatever the order in which it was written; an empty keyspace
gives zeros. Not to be confused with state_machine/digest, the cheap running digest that members compare.

Guarantees: a pure function of the live keys: expired ones do not count, whether they are removed already or not.
Expired hash fields count until a log entry removes them, as in Redis.
Leaves to the caller: a state that does not change: a walk (state_machine/snapshot), or the span of one command.
Cost (one core): 10 us a key with a short value, the walk included; 1 to 4 us an element of a collection.
Reference: Redis ``debug.c``, computeDatasetDigest.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from hashlib import sha1
from typing import Any, Final, NamedTuple, cast

from kvservice.keyspace.paged_string import PagedString
from kvservice.keyspace.values import FREED_IN_PARTS, STRING_TYPES, StringValue, Value, text_of
from kvservice.state_machine.snapshot import parts_of
from kvservice.state_machine.snapshot_values import InPieces
from kvservice.structures import Collection, Document, ExpiringHash, Hash, List, Set, SortedSet, Stream
from kvservice.structures.paging import pages_of
from kvservice.structures.streams import entries_among, parts_of_id

DIGEST_BYTES: Final = 20
PIECE: Final = 200
"""Elements hashed per step: half a millisecond."""

Items = list[Any]
"""What ``items`` of a collection returned."""

_hash: Final = partial(sha1, usedforsecurity=False)


def _number(text: bytes) -> int:
    return int.from_bytes(_hash(text).digest(), "big")


def _mixed(digest: int, text: bytes) -> int:
    """Return a digest that depends on all that was mixed in, and on the order."""
    return _number((digest ^ _number(text)).to_bytes(DIGEST_BYTES, "big"))


_OF_TTL: Final = _number(b"!!expire!!")
_OF_FIELD_TTL: Final = _number(b"!!hexpire!!")


def _with_texts(digest: int, texts: Items) -> int:
    for text in texts:
        digest = _mixed(digest, text)
    return digest


def _with_members(digest: int, members: Items) -> int:
    for member in members:
        digest ^= _number(member)
    return digest


def _with_pairs(digest: int, pairs: Items) -> int:
    for field, value in pairs:
        digest ^= _number(_mixed(_mixed(0, field), value).to_bytes(DIGEST_BYTES, "big"))
    return digest


def _with_deadlines(digest: int, fields: Items) -> int:
    for field, value, deadline_ms in fields:
        pair = _mixed(_mixed(0, field), value) ^ (_OF_FIELD_TTL if deadline_ms else 0)
        digest ^= _number(pair.to_bytes(DIGEST_BYTES, "big"))
    return digest


def _with_scores(digest: int, pairs: Items) -> int:
    # As Redis 7.0 writes scores; 7.2 does with fewer digits.
    return _with_pairs(digest, [(member, b"%.17g" % score) for member, score in pairs])


def _with_entries(digest: int, pieces: Items) -> int:
    for entry_id, texts in entries_among(pieces):
        digest = _with_texts(_mixed(digest, b"%d.%d" % parts_of_id(entry_id)), texts)
    return digest


class _Type(NamedTuple):
    """How the values of one type are hashed."""

    start: int
    """The digest of Redis's number for the type, in network byte order, which is mixed in first."""
    take: Callable[[int, Items], int]
    """Mixes more items into a digest."""


def _type(number: int, take: Callable[[int, Items], int]) -> _Type:
    return _Type(_number(number.to_bytes(4, "big")), take)


_STRING: Final = _type(0, _with_texts)
_MODULE: Final = _type(5, _with_texts)
_TYPES: Final[dict[type, _Type]] = {
    List: _type(1, _with_texts),
    Set: _type(2, _with_members),
    SortedSet: _type(3, _with_scores),
    Hash: _type(4, _with_pairs),
    ExpiringHash: _type(4, _with_deadlines),
    Stream: _type(6, _with_entries),
}


def _begun(its_type: _Type, start: int) -> int:
    return _number((start ^ its_type.start).to_bytes(DIGEST_BYTES, "big"))


def _string_digest(value: StringValue | Document, start: int) -> int:
    if type(value) is Document:
        return _mixed(_begun(_MODULE, start), value.text)
    return _mixed(_begun(_STRING, start), text_of(value))


class _LongText:
    """Computes ``_string_digest`` from the pieces of a string."""

    def __init__(self) -> None:
        self._state = _hash()
        self.add = self._state.update

    def digest(self, start: int) -> int:
        number = _begun(_STRING, start) ^ int.from_bytes(self._state.digest(), "big")
        return _number(number.to_bytes(DIGEST_BYTES, "big"))


def digesting(value: Value, *, has_expiry: bool) -> Generator[None, None, int]:
    """Compute the digest of a value, yielding after each piece of a large one."""
    if isinstance(value, PagedString):
        text = _LongText()
        for piece in value.pieces():
            text.add(piece)
            yield
        return _with_ttl(text.digest(0), has_expiry=has_expiry)
    if type(value) in STRING_TYPES or type(value) is Document:
        return _with_ttl(_string_digest(cast("StringValue | Document", value), 0), has_expiry=has_expiry)
    value = cast("Collection", value)
    its_type = _TYPES[type(value)]
    digest = _begun(its_type, 0)
    for items in pages_of(value, PIECE):
        digest = its_type.take(digest, items)
        yield
    return _with_ttl(digest, has_expiry=has_expiry)


def _with_ttl(digest: int, *, has_expiry: bool) -> int:
    """Mix in whether the key has a TTL."""
    return digest ^ _OF_TTL if has_expiry else digest


def shown(digest: int) -> bytes:
    """Return a digest as 40 hexadecimal digits."""
    return b"%040x" % digest


class _Piece(NamedTuple):
    """A value of which more pieces may follow."""

    database: int
    key: bytes
    digest: int | _LongText
    """Of the pieces so far, without the TTL."""
    has_expiry: bool
    is_live: bool


class DatasetDigest:
    """Computes DEBUG DIGEST from the chunks of one snapshot walk."""

    def __init__(self, stamp_ms: int) -> None:
        self._stamp_ms = stamp_ms
        self._totals: dict[int, int] = {}
        """Digest of the keys of each database that has any."""
        self._open: _Piece | None = None

    def add(self, chunk: bytes) -> None:
        """Hash the keys in the next chunk of the walk."""
        stamp_ms = self._stamp_ms
        for database, values, expiries in parts_of(chunk):
            for (key, value), due_ms in zip(values.items(), expiries, strict=True):
                is_live = due_ms is None or due_ms > stamp_ms
                if type(value) in FREED_IN_PARTS:
                    self._add_piece(database, key, cast("InPieces", value), due_ms is not None, is_live)
                elif is_live:
                    digest = _string_digest(cast("StringValue | Document", value), _mixed(0, key))
                    self._add_key(database, _with_ttl(digest, has_expiry=due_ms is not None))

    def _add_piece(self, database: int, key: bytes, value: InPieces, has_expiry: bool, is_live: bool) -> None:
        """Hash a value or a piece of one. The pieces of a large value are consecutive and have its key."""
        piece = self._open
        if piece is None or piece.key != key or piece.database != database:
            self._close()
            start = _LongText() if isinstance(value, PagedString) else _begun(_TYPES[type(value)], _mixed(0, key))
            piece = _Piece(database, key, start, has_expiry, is_live)
        if piece.is_live and isinstance(piece.digest, _LongText):
            piece.digest.add(text_of(value))
        elif piece.is_live:
            items = cast("Collection", value).items()
            piece = piece._replace(digest=_TYPES[type(value)].take(cast("int", piece.digest), items))
        self._open = piece

    def _close(self) -> None:
        piece, self._open = self._open, None
        if piece is not None and piece.is_live:
            digest = piece.digest.digest(_mixed(0, piece.key)) if isinstance(piece.digest, _LongText) else piece.digest
            self._add_key(piece.database, _with_ttl(digest, has_expiry=piece.has_expiry))

    def _add_key(self, database: int, digest: int) -> None:
        total = self._totals.get(database, 0)
        self._totals[database] = total ^ _number(digest.to_bytes(DIGEST_BYTES, "big"))

    def total(self) -> int:
        """Return the digest of all chunks so far."""
        self._close()
        digest = 0
        for database, keys in sorted(self._totals.items()):
            digest = _mixed(digest, database.to_bytes(4, "big")) ^ keys
        return digest
