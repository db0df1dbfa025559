"""The definitions of the indexes, and their aliases. Each node derives the content itself (search/content)."""

from __future__ import annotations

from msgspec import msgpack

from kvservice.search.definitions import Definition
from kvservice.state_machine.tables.registry import Record, TableFormat, checksum_of, register
from replication.feature_level import LEVEL_6


class IndexTable:
    """Indexes and aliases, which share one space of names."""

    def __init__(self) -> None:
        self.definitions: dict[bytes, Definition] = {}
        self.aliases: dict[bytes, bytes] = {}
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

    def put(self, name: bytes, meaning: Definition | bytes | None) -> None:
        """Let a name stand for a definition, for the index of another name, or for nothing."""
        self.changes += 1
        before = self.definitions.pop(name, None) or self.aliases.pop(name, None)
        if before is not None:
            self.digest -= checksum_of(_record(name, before))
        if meaning is None:
            return
        self.digest += checksum_of(_record(name, meaning))
        if isinstance(meaning, Definition):
            self.definitions[name] = meaning
        else:
            self.aliases[name] = meaning

    def records(self) -> list[Record]:
        """Return each name with its meaning."""
        return [_record(name, meaning) for name, meaning in (self.definitions | self.aliases).items()]

    def load(self, record: Record) -> None:
        """Take a name of a snapshot."""
        match record:
            case [bytes(name), bytes(meaning)]:
                self.put(name, msgpack.decode(meaning, type=Definition | bytes))
            case _:
                raise ValueError("not an index or an alias")

    def take(self, other: IndexTable) -> None:
        """Take the names of another state."""
        self.changes += 1
        self.definitions, self.aliases, self.digest = dict(other.definitions), dict(other.aliases), other.digest


def _record(name: bytes, meaning: Definition | bytes) -> Record:
    return [name, msgpack.encode(meaning)]


register(IndexTable, TableFormat("indexes", 18, level=LEVEL_6))
