"""Page tokens: the position at which a listing continues, bound to the query that produced it.

Layout, in URL-safe base64 without padding: version u8, checksum u32, both big endian, then the position in the listing
call's own format. The checksum is the CRC-32 of the query, preceded from version 2 on by the cluster id. Positions do
not depend on the node or the time, so a token is valid on any node and never expires.

Guarantees: a token from another query is refused, and from version 2 on also one from another cluster. Version 2 is
issued only once every member can read it.
Leaves to the caller: the meaning and validation of the position.
"""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from binascii import Error as Base64Error
from binascii import crc32
from struct import Struct
from typing import Final

from kvservice.grpc.backend import Backend
from kvservice.grpc.status import InvalidField

OLDEST_VERSION: Final = 1
VERSION: Final = 2
VERSION_LEVEL: Final = 2
"""The cluster feature level at which every member can read VERSION."""

_HEAD: Final = Struct(">BI")


def new_token(backend: Backend, asked: bytes, place: bytes) -> str:
    """Return the token for the page of the query ``asked`` that starts at ``place``."""
    version = VERSION if backend.replica.machine.level >= VERSION_LEVEL else OLDEST_VERSION
    return urlsafe_b64encode(_HEAD.pack(version, _check_of(backend, asked, version)) + place).decode().rstrip("=")


def place_in(backend: Backend, token: str, asked: bytes) -> bytes:
    """Return the position in a token, or b"" for the empty token of the first page. Raise InvalidField."""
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
    if found != _check_of(backend, asked, version):
        raise InvalidField("page_token", "belongs to another request or another cluster")
    return raw[_HEAD.size :]


def _check_of(backend: Backend, asked: bytes, version: int) -> int:
    return crc32(asked, crc32(backend.cluster_id.encode()) if version > OLDEST_VERSION else 0)
