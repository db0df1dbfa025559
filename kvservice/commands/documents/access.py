"""What the JSON commands share: looking documents up, parsing arguments, storing results, and Redis's error texts.

Leaves to the caller: doing all work that the budget counts before the first ``store``.
"""

from __future__ import annotations

import re
from typing import Final

from kvservice.commands.base.arguments import integer
from kvservice.commands.base.declare import OF_VALUE, Options
from kvservice.documents import spelling
from kvservice.documents.limits import (
    DOCUMENT_BYTES_MAX,
    MATCHES_MAX,
    PARSED_BYTES_PER_VISIT,
    PATH_BYTES_MAX,
    VISITS_PER_ARGUMENT,
    Budget,
)
from kvservice.documents.paths import Path, find, parse_path
from kvservice.documents.text import PIECE_BYTES, check_size, document_of
from kvservice.documents.tree import Place, Tree
from kvservice.errors import RequestError, WrongType
from kvservice.keyspace.events import MODULE
from kvservice.keyspace.values import INT64_MAX, INT64_MIN
from kvservice.protocol.table import Args, SizeOf
from kvservice.state_machine.context import Context
from kvservice.structures import Document

ROOTS: Final = (b"$", b".")
NO_KEY: Final = "could not perform this operation on a key that doesn't exist"
NO_PATH: Final = "Path does not exist"
NUMBER_BYTES: Final = 24
"""The longest result of a calculation, however short its operands are."""
EXPONENT_GROWTH_MAX: Final = 4
"""A document holds 1e15 with all its digits."""
_EXPONENT: Final = re.compile(rb"[0-9][eE]")
_LAST_NAME: Final = re.compile(rb"\.([A-Za-z0-9_]++)\Z")


class NotADocumentError(WrongType):
    """The key holds another type. As with the next errors, Redis's text has no code, so its first word is one."""

    resp_prefix = "Existing"
    default_text = "key has wrong Redis type"


class NotAnIntegerError(RequestError):
    """A position is no integer."""

    resp_prefix = "Couldn't"
    default_text = "parse as integer"


class NotANumberError(RequestError):
    """An operand is JSON, but no number."""

    resp_prefix = "bad"
    default_text = "input number"


class AmbiguousPathError(RequestError):
    """A member cannot be created by a path that may have several matches."""

    resp_prefix = "Err"
    default_text = "wrong static path"


def wrong_kind(expected: str) -> WrongType:
    """Return the error for a value of another JSON type."""
    return WrongType(f"wrong type of path value - expected {expected}")


def current_document(ctx: Context, key: bytes) -> Document | None:
    """Return the document at a key, or None, for a write."""
    value = ctx.db.get(key)
    if value is None or type(value) is Document:
        return value
    raise NotADocumentError


def read_document(ctx: Context, key: bytes) -> Document | None:
    """Return the document at a key, or None, and count the hit or miss."""
    value = ctx.db.get(key)
    if value is None:
        ctx.missed(key)
        return None
    ctx.hits += 1
    if type(value) is not Document:
        raise NotADocumentError
    return value


def store(ctx: Context, key: bytes, document: Document, event: bytes) -> None:
    """Store a document, and keep the key's expiry time."""
    ctx.db.put(key, document)
    if ctx.on_event is not None:
        ctx.on_event(MODULE, event, key)


def optional_path(args: Args, at: int = 2) -> bytes:
    """Return a path argument, which is the legacy root if it is left out."""
    return args[at] if len(args) > at else b"."


def path_of(text: bytes, budget: Budget) -> Path:
    """Parse a path argument."""
    budget.visit(min(len(text), PATH_BYTES_MAX))
    return parse_path(text)


def value_of(text: bytes, budget: Budget) -> Document:
    """Parse a JSON argument."""
    check_size(len(text))
    budget.visit(VISITS_PER_ARGUMENT + len(text) // PARSED_BYTES_PER_VISIT)
    return document_of(text)


def position_of(text: bytes) -> int:
    """Parse a position in an array."""
    try:
        return integer(text)
    except RequestError:
        raise NotAnIntegerError from None


def nearest_position(position: int, length: int) -> int:
    """Return the position in an array that is nearest to a given one, which counts from the end if it is negative."""
    return max(0, position + length if position < 0 else min(position, length - 1))


def is_int64(number: float) -> bool:
    """Return whether Redis treats a number as an integer."""
    return type(number) is int and INT64_MIN <= number <= INT64_MAX


def float_of(number: float) -> float:
    """Return the nearest float. By way of text, an integer that is too large gives infinity and no exception."""
    return float(str(number))


def select(budget: Budget, document: Document | None, path_text: bytes) -> tuple[Tree, Path, list[Place]]:
    """Return the tree of a document that must exist, the parsed path, and its matches."""
    if document is None:
        raise RequestError(NO_KEY)
    tree = Tree(document.text, budget)
    path = path_of(path_text, tree.budget)
    return tree, path, find(tree, path.steps)


def may_match_many(path_text: bytes) -> bool:
    """Return False if a path certainly has one match at most. It is not parsed, because admission cannot pause."""
    return b".." in path_text or len(path_text.translate(None, b"*?:,")) < len(path_text)


def _matches_max(size: int, path_text: bytes, *, counts_repeats: bool) -> int:
    """Return how many matches a path can have in a document of some size."""
    # A document that seems to be missing may come from a write that is not applied yet, or from another database.
    if not size or len(path_text) > PATH_BYTES_MAX or (counts_repeats and path_text.count(b"..") > 1):
        return MATCHES_MAX
    name = _LAST_NAME.search(path_text)
    distinct = size // (len(b'{"%b":}' % name[1]) if name else 2)
    # A list such as [0,0] repeats its matches, and each comma at most doubles them.
    return min(MATCHES_MAX, distinct << path_text.count(b",") if counts_repeats else distinct)


def size_after(size: int, name: bytes, path_text: bytes, values: Args) -> int:
    """Predict the size of a document after the command of this name has put values at each match of a path."""
    added = sum(map(len, values)) + len(values)
    if not may_match_many(path_text):
        added += len(path_text) + NUMBER_BYTES
    else:
        name = name.lower()
        if name.startswith(b"json.num"):
            added = NUMBER_BYTES
        elif added > PIECE_BYTES or _EXPONENT.search(b",".join(values)):
            added *= EXPONENT_GROWTH_MAX
        added *= _matches_max(size, path_text, counts_repeats=name.endswith((b"append", b"insert")))
    return max(size, min(size + added, DOCUMENT_BYTES_MAX))


def growing(args: Args, size_of: SizeOf) -> dict[bytes, int]:
    """``sizes_after`` of a write whose arguments are a key, a path, and what it adds."""
    path_text, values = (args[2], args[3:]) if len(args) > 3 else (b".", args[2:])
    return {args[1]: size_after(size_of(args[1]), args[0], path_text, values)}


def _refuse_write(*_arguments: object) -> None:
    raise RequestError(spelling.SpellingError.default_text)


_COMMON: Final[Options] = {"since": "8.0.0", "complexity": OF_VALUE}
READ: Final[Options] = {**_COMMON, "keys": "RO access", "sliced": True}
WRITE: Final[Options] = {**_COMMON, "keys": "RW access update", "keeps_values": True}
if spelling.DIFFERS:
    # This also takes the writes off the fast paths, which skip admission.
    WRITE["check_growth"] = _refuse_write
GROWS: Final[Options] = {**WRITE, "sizes_after": growing, "always_batched": not spelling.DIFFERS}
"""The compiled front batches such a write unless ``may_match_many``: with one match, it adds about its own size."""
