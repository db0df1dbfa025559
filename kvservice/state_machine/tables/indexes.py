"""The definitions of the indexes, and their aliases. Each node derives the content itself (search/indexes)."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from typing import Final, NamedTuple

from msgspec import msgpack

from kvservice.search.definitions import Definition
from kvservice.state_machine.tables.registry import Record, TableFormat, checksum_of, register

Meaning = Definition | bytes
"""What a name stands for: a definition, or for an alias the name of its index."""

_WORD: Final = re.compile(rb"[A-Za-z_\x80-\xff][0-9A-Za-z_\x80-\xff]*")


class Usage(NamedTuple):
    """What the limits of all indexes together apply to. Counting otherwise needs a new feature level."""

    fields: int = 0
    prefixes: int = 0
    tokens: int = 0
    """The words and other characters in JSON paths and stop words."""
    encoded_bytes: int = 0


class IndexTable:
    """Indexes and aliases, which share one space of names."""

    def __init__(self) -> None:
        self.definitions: dict[bytes, Definition] = {}
        self.aliases: dict[bytes, bytes] = {}
        self.prefix_counts: Counter[bytes] = Counter()
        """How often the definitions have each prefix."""
        self.usage = Usage()
        self.digest = 0
        self.changes = 0
        """Grows whenever the definitions may have changed. It is not replicated, and says nothing about a copy."""

    def __copy__(self) -> IndexTable:
        copied = IndexTable()
        copied.take(self)
        return copied

    def find(self, name: bytes) -> Definition | None:
        """Return the definition that a name or an alias stands for."""
        return self.definitions.get(self.aliases.get(name, name))

    def meaning_of(self, name: bytes) -> Meaning | None:
        """Return what a name stands for."""
        return self.definitions.get(name) or self.aliases.get(name)

    def put(self, name: bytes, meaning: Meaning | None) -> None:
        """Let a name stand for a definition, for the index of another name, or for nothing."""
        self.changes += 1
        self.usage = self.usage_with(name, meaning)
        self._remove(name)
        if meaning is None:
            return
        self.digest += checksum_of(_record(name, meaning))
        if isinstance(meaning, Definition):
            self.definitions[name] = meaning
            self.prefix_counts.update(meaning.prefixes)
        else:
            self.aliases[name] = meaning

    def _remove(self, name: bytes) -> None:
        meaning = self.definitions.pop(name, None) or self.aliases.pop(name, None)
        if meaning is not None:
            self.digest -= checksum_of(_record(name, meaning))
        if isinstance(meaning, Definition):
            for prefix in meaning.prefixes:
                self.prefix_counts[prefix] -= 1
                if not self.prefix_counts[prefix]:
                    del self.prefix_counts[prefix]

    def usage_with(self, name: bytes, meaning: Meaning | None) -> Usage:
        """Return what ``usage`` would be after ``put``."""
        counts = zip(self.usage, _usage_of(name, self.meaning_of(name)), _usage_of(name, meaning), strict=True)
        return Usage(*[total - removed + added for total, removed, added in counts])

    def records(self) -> Iterator[Record]:
        """Return each name with its meaning as of now. They are encoded only when they are consumed."""
        meanings = self.definitions | self.aliases
        return (_record(name, meaning) for name, meaning in meanings.items())

    def load(self, record: Record) -> None:
        """Take a name of a snapshot."""
        match record:
            case [bytes(name), bytes(meaning)]:
                self.put(name, msgpack.decode(meaning, type=Meaning))
            case _:
                raise ValueError("not an index or an alias")

    def take(self, other: IndexTable) -> None:
        """Take the names of another state."""
        self.changes += 1
        self.definitions, self.aliases, self.digest = dict(other.definitions), dict(other.aliases), other.digest
        self.prefix_counts, self.usage = other.prefix_counts.copy(), other.usage


def _usage_of(name: bytes, meaning: Meaning | None) -> Usage:
    if meaning is None:
        return Usage()
    encoded_bytes = len(name) + len(msgpack.encode(meaning))
    if not isinstance(meaning, Definition):
        return Usage(encoded_bytes=encoded_bytes)
    return Usage(
        fields=len(meaning.fields),
        prefixes=len(meaning.prefixes),
        tokens=sum(len(_WORD.sub(b"w", text)) for text in meaning.parsed_texts()),
        encoded_bytes=encoded_bytes,
    )


def _record(name: bytes, meaning: Meaning) -> Record:
    return [name, msgpack.encode(meaning)]


register(IndexTable, TableFormat("indexes", 18, level=6))
