"""What leads from one page of a list to the next: the place where it goes on, tied to what is asked for.

Layout of a token, in URL-safe base64 without padding: version u8, check u32, both big endian, and the place as the call
that lists understands it. The check is the CRC-32 of what the list asks for; from version 2 on, behind the name of the
cluster. Places do not depend on the node or the time, so a token is good for any node, and for any time.

Guarantees: a token of another request is refused, and from version 2 on one of another cluster too. Version 2 is given
once every member reads it.
Leaves to the caller: what a place is, and whether one is well-formed.
"""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from binascii import Error as Base64Error
from binascii import crc32
from struct import Struct
from typing import Final

from kvservice.grpc.edge import Edge
from kvservice.grpc.status import InvalidField

OLDEST_VERSION: Final = 1
VERSION: Final = 2
VERSION_LEVEL: Final = 2
"""The feature level of the cluster from which on every member reads it."""

_HEAD: Final = Struct(">BI")


def new_token(edge: Edge, asked: bytes, place: bytes) -> str:
    """Return the token of the page that begins at a place."""
    version = VERSION if edge.service.machine.level >= VERSION_LEVEL else OLDEST_VERSION
    return urlsafe_b64encode(_HEAD.pack(version, _check_of(edge, asked, version)) + place).decode().rstrip("=")


def place_in(edge: Edge, token: str, asked: bytes) -> bytes:
    """Return the place in a token; none in an empty one, of the first page. Raise InvalidField."""
    if not token:
        return b""
    try:
        raw = urlsafe_b64decode(token + "=" * (-len(token) % 4))
    except (ValueError, Base64Error):
        raise InvalidField("page_token", "is not a page token") from None
    if raw and not OLDEST_VERSION <= raw[0] <= VERSION:
        known = f"{OLDEST_VERSION} and {VERSION}"
        raise InvalidField("page_token", f"is of an unknown version; this node reads versions {known}")
    if len(raw) < _HEAD.size:
        raise InvalidField("page_token", "is not a page token")
    version, found = _HEAD.unpack_from(raw)
    if found != _check_of(edge, asked, version):
        raise InvalidField("page_token", "belongs to another request or another cluster")
    return raw[_HEAD.size :]


def _check_of(edge: Edge, asked: bytes, version: int) -> int:
    return crc32(asked, crc32(edge.cluster_id.encode()) if version > OLDEST_VERSION else 0)
