"""A digest of each key, to find the keys in which two nodes differ (cluster/comparison).

Keys are hashed into BUCKETS by name. A first walk sums the digests in each bucket; a second one lists the keys of
the buckets whose sums differ. So neither side ever holds or sends a list of all keys.

Guarantees: a key's digest covers its database, name, type, expiry time and content, including a stream's consumer
groups. It does not depend on how a walk cuts a collection into pieces. Expired keys do not count.
Leaves to the caller: the walk (state_machine/snapshot), which has to begin at the same entry on every node.
"""

from __future__ import annotations

from binascii import crc32
from collections.abc import Collection
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from msgspec import msgpack

from kvservice.keyspace.value_types import DOCUMENT_TYPE, VALUE_TYPES_BY_CODE
from kvservice.state_machine.snapshot import parts_and_records_of

BUCKETS: Final = 16384
KEY_BYTES_SHOWN: Final = 256
VALUE_BYTES_SHOWN: Final = 32
MASK: Final = (1 << 64) - 1
ORDERED: Final = (b"list", b"stream")

_pack: Final = msgpack.Encoder().encode


class KeyDigest(NamedTuple):
    """One key of one node."""

    database: int
    key: bytes
    """Its first KEY_BYTES_SHOWN bytes."""
    key_crc: int
    """CRC-32 of the whole key."""
    type_name: bytes
    length: int
    """Bytes of a string; elements of a collection; of a stream its entries, groups, consumers and pending entries."""
    beginning: bytes
    """The first VALUE_BYTES_SHOWN bytes of a string."""
    deadline_ms: int
    digest: int


def _number(*parts: Any) -> int:
    return int.from_bytes(blake2b(_pack(parts), digest_size=8).digest(), "big")


class KeyDigests:
    """Computes the digests of keys from the chunks of one snapshot walk."""

    def __init__(self, stamp_ms: int, buckets: Collection[int] = ()) -> None:
        # buckets: if given, only their keys are hashed, and listed in ``keys``. Otherwise all keys are summed.
        self.sums = [0] * BUCKETS
        self._stamp_ms = stamp_ms
        self._buckets = frozenset(buckets)
        self._described: dict[tuple[int, bytes], KeyDigest] = {}
        self._last: tuple[int, bytes] | None = None
        """The key that came last: the pieces of a large collection come one after the other."""
        self._expiry_ms = self._length = 0
        """The expiry time of that key, and the number of its elements so far."""

    @property
    def keys(self) -> list[KeyDigest]:
        """The keys of the buckets that were asked for."""
        return list(self._described.values())

    def add(self, chunk: bytes) -> None:
        """Hash the keys in the next chunk of the walk."""
        for database, _slot, plain, expiries, others in parts_and_records_of(chunk)[0]:
            frozen = {key: (VALUE_TYPES_BY_CODE[code].type_name, content) for key, code, content in others or ()}
            for (key, value), due_ms in zip(plain.items(), expiries or [None] * len(plain), strict=True):
                if self._last != (database, key):
                    self._last, self._expiry_ms, self._length = (database, key), due_ms or 0, 0
                is_live = not 0 < self._expiry_ms <= self._stamp_ms
                if is_live and (not self._buckets or crc32(key) % BUCKETS in self._buckets):
                    self._add(database, key, *frozen.get(key, (b"string", value)))

    def _add(self, database: int, key: bytes, type_name: bytes, content: Any) -> None:
        about, beginning = _number(database, key, type_name, self._expiry_ms), b""
        if type_name == b"string" and type(content) is list:
            _form, [text] = content  # The pieces of a string always have the same size.
            digest, beginning = _number(about, self._length, text), text[:VALUE_BYTES_SHOWN]
            self._length += len(text)
        elif type_name in (b"string", DOCUMENT_TYPE):
            text = b"%d" % content if type(content) is int else content
            digest, self._length, beginning = _number(about, text), len(text), text[:VALUE_BYTES_SHOWN]
        else:
            _form, items = content
            is_ordered = type_name in ORDERED
            digest = sum([_number(about, at * is_ordered, item) for at, item in enumerate(items, self._length)])
            self._length += len(items)
        key_crc = crc32(key)
        self.sums[key_crc % BUCKETS] = (self.sums[key_crc % BUCKETS] + digest) & MASK
        if self._buckets:
            before = self._described.get((database, key))
            digest = (digest + (before.digest if before is not None else 0)) & MASK
            beginning = beginning if before is None else before.beginning
            self._described[database, key] = KeyDigest(
                database, key[:KEY_BYTES_SHOWN], key_crc, type_name, self._length, beginning, self._expiry_ms, digest
            )
