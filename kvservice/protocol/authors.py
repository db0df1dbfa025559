"""Describes clients to the node that runs their commands, for its slow log, ACL LOG, MONITOR and audit trail.

The description travels with every forwarded or relayed call, but is decoded only for an entry of those logs.
Layout: a MessagePack array with the fields of ``_Author`` for each client.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from msgspec import DecodeError, Struct, msgpack, structs

from kvservice.protocol.session import Session

TEXT_BYTES_MAX: Final = 256
"""A longer name is cut, because it is repeated for each command of a shared call."""


class _Author(Struct, array_like=True):
    """Attributes of a ``Session``. Those with a default appear only in ACL LOG."""

    address: str
    name: bytes
    is_unix: bool
    user: bytes
    relayed_over: int
    id: int = 0
    local_address: str = ""
    lib_name: bytes = b""
    lib_version: bytes = b""
    protocol: int = 2


_encode: Final = msgpack.Encoder().encode


def encode_authors(sender: Session, clients: Iterable[Session]) -> bytes:
    """Describe the clients whose commands a session carries. Hot path."""
    most = TEXT_BYTES_MAX
    if sender.forbids is None:
        return _encode([(it.address, it.name[:most], it.is_unix, it.user[:most], it.relayed_over) for it in clients])
    return _encode([
        (it.address, it.name[:most], it.is_unix, it.user[:most], it.relayed_over, it.id, it.local_address,
         it.lib_name[:most], it.lib_version[:most], it.protocol)
        for it in clients
    ])  # fmt: skip


def decode_author(encoded: bytes, position: int, receiver: Session, now_s: float) -> Session:
    """Return a session that stands for one of the clients, or ``receiver`` if the sender has not described them."""
    authors = _decoded(encoded)
    if position >= len(authors):
        return receiver
    author = Session(0, "", "", now_s)
    vars(author).update(structs.asdict(authors[position]))
    author.db, author.skips_slow_log = receiver.db, receiver.skips_slow_log
    author.user = receiver.user or author.user
    author.relayed_over = author.relayed_over or receiver.relayed_over
    return author


@lru_cache(maxsize=1)
def _decoded(encoded: bytes) -> list[_Author]:
    """Return the clients. MONITOR asks once for each command of a call, hence the cache."""
    try:
        return msgpack.decode(encoded, type=list[_Author])
    except DecodeError:
        return []
