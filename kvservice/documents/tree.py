"""A private view of a document, which parses only the containers that a command passes through.

A node is a ``Raw``, which is a view of unparsed text, or the dict or list of nodes that it was opened into.

Guarantees: changing a tree leaves its document alone, so a command that fails half way has changed nothing. Parts that
were not opened are copied byte for byte.
Leaves to the caller: calling ``reserve`` before it adds anything.
"""

from __future__ import annotations

from abc import ABC
from collections.abc import Iterable, Iterator
from typing import Any, Final

import msgspec
from msgspec import Raw

from kvservice.documents import spelling
from kvservice.documents.limits import DEPTH_MAX, VALUES_MAX, Budget
from kvservice.documents.text import check_limits, check_size, decode, encode, trimmed
from kvservice.keyspace.pausing import pause
from kvservice.structures import Document

type Place = tuple[Any, str | int]
"""An opened container, and a name or position in it."""

open_object: Final = msgspec.json.Decoder(dict[str, Raw]).decode
_OPENERS: Final[dict[int, Any]] = {ord("{"): open_object, ord("["): msgspec.json.Decoder(list[Raw]).decode}
_KINDS: Final = dict(zip(b'{["tfn', ("object", "array", "string", "boolean", "boolean", "null"), strict=True))
LONG_OBJECT_BYTES: Final = 256 * 1024
"""Opening a shorter object takes 20 ms at most."""
CONTAINERS: Final = ("object", "array")


class _Name(ABC):  # noqa: B024 - only a marker
    """A string that msgspec passes through a hook, which is the only way to pause while it reads many names."""


def _name_after_pause(_type: type, name: str) -> str:
    pause()
    return name


_Name.register(str)
_open_long_object: Final = msgspec.json.Decoder(dict[_Name, Raw], dec_hook=_name_after_pause).decode


def place_of(text: bytes) -> Place:
    """Return a place that holds compact text and belongs to no document."""
    return [Raw(text)], 0


def kind_at(place: Place) -> str:
    """Return the JSON type of a value without parsing it."""
    node = place[0][place[1]]
    if type(node) is Raw:
        return _KINDS.get(memoryview(node)[0], "number")
    return "object" if type(node) is dict else "array"


def keys_of(node: Any) -> Iterable[Any]:
    """Return the names or positions of an opened container, and nothing for any other node."""
    return node if type(node) is dict else range(len(node)) if type(node) is list else ()


class Tree:
    """One document, for one command."""

    __slots__ = ("_may_be_too_deep", "budget", "root")

    def __init__(self, text: bytes, budget: Budget) -> None:
        self.root = place_of(text)
        self.budget = budget
        self._may_be_too_deep = False

    def open(self, place: Place) -> Any:
        """Return the node at a place: a dict or list for a container, and a ``Raw`` for any other value."""
        parent, key = place
        node = parent[key]
        if type(node) is Raw and (opener := _OPENERS.get(memoryview(node)[0])):
            self.budget.scan(len(node))
            if opener is open_object and len(node) > LONG_OBJECT_BYTES:
                opener = _open_long_object
            node = parent[key] = opener(node)
            self.budget.visit(len(node))
        else:
            self.budget.visit()
        return node

    def containers(self, place: Place) -> Iterator[Any]:
        """Open and yield the containers at and below a place, each before those inside it."""
        stack = [(place[0], iter([place[1]]))]
        while stack:
            parent, keys = stack[-1]
            for key in keys:
                node = self.open((parent, key))
                if type(node) is not Raw:
                    yield node
                    stack.append((node, iter(keys_of(node))))
                    break
            else:
                stack.pop()

    def scalar(self, place: Place) -> Any:
        """Return the parsed value at a place that holds no container."""
        node = place[0][place[1]]
        self.budget.scan(len(node))
        return decode(node)

    def text(self, place: Place) -> bytes:
        """Return the compact text of a value."""
        node = place[0][place[1]]
        text = bytes(node) if type(node) is Raw else encode(node)
        self.budget.build(len(text))
        return text

    def are_equal(self, left: Place, right: Place, *, is_strict: bool = False) -> bool:
        """Compare two values. The order of names never matters, and 1 equals 1.0 unless ``is_strict``."""
        self.budget.visit()
        kind = kind_at(left)
        if kind != kind_at(right):
            return False
        if kind not in CONTAINERS:
            one, other = self.scalar(left), self.scalar(right)
            return one == other and (not is_strict or type(one) is type(other))
        one, other = self.open(left), self.open(right)
        if len(one) != len(other):
            return False
        for key in keys_of(one):
            is_missing = kind == "object" and key not in other
            if is_missing or not self.are_equal((one, key), (other, key), is_strict=is_strict):
                return False
        return True

    def reserve(self, text: bytes, copies: int, depth: int) -> None:
        """Announce copies of a text, inside ``depth`` containers at most. Raise RequestError if they cannot fit."""
        check_size(len(text) * copies)
        self._may_be_too_deep |= depth + text.count(b"[") + text.count(b"{") > DEPTH_MAX

    def document(self) -> Document:
        """Return the document with the changes. Raise RequestError if it is past a limit."""
        if spelling.DIFFERS:
            raise spelling.SpellingError
        text = self.text(self.root)
        # A value takes at least two bytes, so most documents are spared the count.
        if self._may_be_too_deep or len(text) > 2 * VALUES_MAX:
            check_limits(text)
        return Document(trimmed(text))
