"""JSON documents in the RDB format, as values of the module type ReJSON-RL.

Format: the type's id with its version, the opcode of a string, that string, and a zero. In version 3 the string is the
text. In version 4, which Redis 8.8 writes, it is CBOR. Version 3 is written, because every JSON module reads it.
Guarantees: a string that is too long for a document is not expanded.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvservice.documents.limits import DOCUMENT_BYTES_MAX, VALUES_MAX
from kvservice.documents.text import check_size, document_of
from kvservice.keyspace.paged_string import PIECE_BYTES
from kvservice.keyspace.pausing import pause
from kvservice.rdb.cbor import json_of
from kvservice.rdb.file import CBOR_DOCUMENT, TEXT_DOCUMENT, skip_document, string_bytes
from kvservice.rdb.strings import encoded_in_pieces, string_at
from kvservice.rdb.values import MODULE
from kvservice.structures import Document

AS_TEXT, AS_CBOR = bytes((MODULE,)) + TEXT_DOCUMENT, bytes((MODULE,)) + CBOR_DOCUMENT
STRING_AT: Final = len(AS_TEXT)
CBOR_EXCESS_BYTES_MAX: Final = 8 * VALUES_MAX
"""How much longer than its text a document's CBOR can be: it may take eight bytes for a single digit."""
CBOR_GROWTH_MAX: Final = 6
"""One byte of CBOR can become `false,`."""


def is_document(body: bytes) -> bool:
    """Return whether a body or payload begins like a document."""
    return body.startswith((AS_TEXT, AS_CBOR))


def text_bytes_max(body: bytes) -> int:
    """Estimate the longest text of a body's document, without reading it. Raise BadPayload."""
    growth = CBOR_GROWTH_MAX if body.startswith(AS_CBOR) else 1
    return min(DOCUMENT_BYTES_MAX, growth * string_bytes(body, STRING_AT))


def read_document(body: bytes) -> Document:
    """Return the document of a body. Raise BadPayload, or RequestError for what JSON.SET would refuse too."""
    skip_document(body, 1)
    check_size(string_bytes(body, STRING_AT) - CBOR_EXCESS_BYTES_MAX)
    stored = string_at(body, STRING_AT)[0]
    pause()
    return document_of(json_of(stored) if body.startswith(AS_CBOR) else stored)


def document_pieces(document: Document) -> Iterator[bytes]:
    """Yield the body of a document."""
    text = document.text
    starts = range(0, len(text), PIECE_BYTES)
    yield AS_TEXT
    yield from encoded_in_pieces(lambda: (text[at : at + PIECE_BYTES] for at in starts), len(text))
    yield b"\0"
