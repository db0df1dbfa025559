"""The JSON representation of bytes and replies, and the fields that several routes share.

Bytes are a JSON string if they are UTF-8, and ``{"base64": "…"}`` if not. Requests may use either form for any bytes.

Guarantees: no byte is lost in either direction. An object in a reply is binary data or an error, never a map.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import chain
from math import isfinite
from typing import Annotated, Final, cast

from msgspec import Meta, Struct

from kvservice.commands.internal.txn import DIGEST_DIGITS
from kvservice.grpc.commands import MS_MAX
from kvservice.http.api.errors import failure_of, reply_too_large
from kvservice.protocol.long_reply import ENCODED_LISTS
from kvservice.protocol.reply import ByProtocol, ErrorReply, MapReply, NullArray, PairsReply, Reply, Status, Verbatim

DEPTH_MAX: Final = 256
"""The nesting of JSON arrays in a reply. Only a script can reach it, and it keeps recursion below Python's limit."""
_ONLY_BYTES: Final = frozenset({bytes})


class Strict(Struct, forbid_unknown_fields=True):
    """Base of all request types. Rejects unknown fields, or a write with a misspelled `db` would go to database 0."""


class Binary(Strict):
    """Bytes that are not UTF-8."""

    base64: bytes


Bytes = str | Binary
Database = Annotated[int, Meta(ge=0, description="The database number.")]
Milliseconds = Annotated[int, Meta(ge=1, le=MS_MAX)]
Digest = Annotated[
    str, Meta(pattern=f"^[0-9a-f]{{{DIGEST_DIGITS}}}$", description="A value's digest, as returned by GET /v1/key.")
]
Version = Annotated[
    int, Meta(ge=0, le=2**53, description="A key's version from GET /v1/key with with_version; 0 for an absent key.")
]
Cursor = Annotated[
    str, Meta(pattern="^[0-9]{1,20}(-[0-9]{1,20})?$", description="The previous page's cursor; 0 for the first page.")
]
Limit = Annotated[int, Meta(ge=1, le=1000, description="The page size.")]


class KeyQuery(Strict):
    """Selects a key. The key is a query parameter because browsers and proxies rewrite `..` and `%2F` in a path."""

    key: Annotated[str, Meta(description="The key, as percent-encoded bytes.", examples=["greeting"])]
    db: Database = 0


def query_bytes(parameter: str) -> bytes:
    """Return the bytes of a query parameter, which was decoded as Latin-1 (http/api/decoding)."""
    return parameter.encode("latin-1")


def from_json(value: Bytes | float) -> bytes:
    """Convert a JSON value to bytes. A number becomes its decimal text."""
    return value.base64 if isinstance(value, Binary) else str(value).encode()


def to_json(value: bytes) -> Bytes:
    """Return bytes as a string if they are UTF-8, and otherwise as `Binary`."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return Binary(value)


def number_to_json(number: float) -> float | str:
    """Return a number, or "inf", "-inf" or "nan", which JSON lacks."""
    return float(number) if isfinite(number) else str(number)


def reply_to_json(reply: Reply, depth: int = 0) -> object:
    """Convert a reply to JSON data. A map becomes a list of pairs, because its keys may be binary. Raises HttpError."""
    if depth > DEPTH_MAX:
        text = f"The command ran, but its reply is nested more than {DEPTH_MAX} levels deep."
        raise reply_too_large(text)
    match reply:
        case bytes() if type(reply) is bytes:
            return to_json(reply)
        case int():
            return reply
        case None | NullArray():
            return None
        case float():
            return number_to_json(reply)
        case Status() | Verbatim():
            return to_json(reply.text)
        case ErrorReply():
            return failure_of(reply.cause)
        case ByProtocol():
            return reply_to_json(reply.resp3, depth)
        case dict():
            return reply_to_json(MapReply(chain.from_iterable(reply.items())), depth)
        case MapReply() | PairsReply():
            flat = _elements_to_json(reply, depth + 2)
            return [*zip(flat[::2], flat[1::2], strict=True)]
        case list() if type(reply) not in ENCODED_LISTS:
            return _elements_to_json(reply, depth + 1)
    raise TypeError(f"{type(reply).__name__} cannot be converted to JSON")


def _elements_to_json(elements: list[Reply], depth: int) -> list[object]:
    if depth <= DEPTH_MAX and _ONLY_BYTES.issuperset(map(type, elements)):
        with suppress(UnicodeDecodeError):
            return [*map(bytes.decode, cast("list[bytes]", elements))]
    return [reply_to_json(element, depth) for element in elements]
