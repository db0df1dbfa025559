"""Page tokens: the position at which a listing continues, bound to the query that produced it.

Layout, in URL-safe base64 without padding: version u8, checksum u32, both big endian, then the position in the listing
call's own format. The checksum is the CRC-32 of the cluster id and the query. Positions do
not depend on the node or the time, so a token is valid on any node and never expires.

Guarantees: a token from another query or another cluster is refused.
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

VERSION: Final = 2

_HEAD: Final = Struct(">BI")


def new_token(backend: Backend, asked: bytes, place: bytes) -> str:
    """Return the token for the page of the query ``asked`` that starts at ``place``."""
    return urlsafe_b64encode(_HEAD.pack(VERSION, _check_of(backend, asked)) + place).decode().rstrip("=")


def place_in(backend: Backend, token: str, asked: bytes) -> bytes:
    """Return the position in a token, or b"" for the empty token of the first page. Raise InvalidField."""
    if not token:
        return b""
    try:
        raw = urlsafe_b64decode(token + "=" * (-len(token) % 4))
    except ValueError, Base64Error:
        raise InvalidField("page_token", "is not a page token") from None
    if raw and raw[0] != VERSION:
        raise InvalidField("page_token", "is of an unknown version; start again with the first page")
    if len(raw) < _HEAD.size:
        raise InvalidField("page_token", "is not a page token")
    if _HEAD.unpack_from(raw)[1] != _check_of(backend, asked):
        raise InvalidField("page_token", "belongs to another request or another cluster")
    return raw[_HEAD.size :]


def _check_of(backend: Backend, asked: bytes) -> int:
    return crc32(asked, crc32(backend.cluster_id.encode()))
