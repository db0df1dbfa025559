"""Finds, in what RediSearch writes into an RDB file, each index with the parts that FT.INFO does not show.

The module's state is a sequence of numbers and strings, and its strings end with a zero byte:

    when it is loaded, a count of indexes, and for each: name, flags, the fields,
    HASH or JSON, the counted prefixes, four optional strings, a score (the only float), a language, INDEXALL,
    with their flags the counted stop words and synonyms, the time of TEMPORARY, the counted aliases

The form of the fields changes often, so they are passed over by looking for what follows them.
Guarantees: a state that does not have this form up to its end gives None, and never a part of the indexes.
Reference: a file of Redis 8.8; RediSearch's spec.c and spec.h.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

Item = int | bytes | None
"""What a module writes: a number, a string, or a float, whose value does not matter here."""

STOP_WORDS, SYNONYMS = 0x8, 0x100
OPTIONS: Final = {SYNONYMS: "its synonyms", 0x200: "its option TEMPORARY", 0x400: "its option PHONETIC"}
"""By the flag of an index."""
INDEXALL_SINCE: Final = 24
"""A version of the module's format."""


class SavedIndex(NamedTuple):
    """An index in a file."""

    name: bytes
    options: tuple[str, ...]
    """The values of OPTIONS that it has."""
    aliases: tuple[bytes, ...]


def saved_indexes(items: Sequence[Item], version: int) -> tuple[SavedIndex, ...] | None:
    """Return the indexes in the module's state, or None if its form is unknown."""
    reader = _Reader(items, at=1)
    try:
        indexes = tuple(reader.index(version) for _ in range(reader.number()))
    except _UnknownFormError:
        return None
    return indexes if reader.at == len(items) else None


class _UnknownFormError(Exception):
    pass


class _Reader:
    def __init__(self, items: Sequence[Item], at: int) -> None:
        self._items, self.at = items, at

    def index(self, version: int) -> SavedIndex:
        name, flags = self._text(), self.number()
        while not self._passes_rule():
            self._next()
        for _ in range(1 + (version >= INDEXALL_SINCE)):
            self.number()
        if flags & STOP_WORDS:
            self._texts()
        for _ in range(self.number() if flags & SYNONYMS else 0):
            self._text()
            self._texts()
        self.number()
        return SavedIndex(name, tuple(text for flag, text in OPTIONS.items() if flags & flag), self._texts())

    def _passes_rule(self) -> bool:
        """Move past the key type and what follows it up to the score, if that is next."""
        trial = _Reader(self._items, self.at)
        try:
            if trial._text() not in (b"HASH", b"JSON"):
                return False
            trial._texts()
            if any(len(trial._texts()) > 1 for _ in range(4)) or trial._next() is not None:
                return False
        except _UnknownFormError:
            return False
        self.at = trial.at
        return True

    def number(self) -> int:
        if not isinstance(item := self._next(), int):
            raise _UnknownFormError
        return item

    def _text(self) -> bytes:
        if not isinstance(item := self._next(), bytes):
            raise _UnknownFormError
        return item.removesuffix(b"\0")

    def _texts(self) -> tuple[bytes, ...]:
        return tuple(self._text() for _ in range(self.number()))

    def _next(self) -> Item:
        if self.at >= len(self._items):
            raise _UnknownFormError
        self.at += 1
        return self._items[self.at - 1]
