"""The function libraries that FCALL runs. Their metadata is replicated too, so listing one does not run it.

Layout in snapshots and in the log: source, library name, then name, description and flags of each function. A missing
description is empty.

Guarantees: the same calls give the same content, order and digest on every node.
Leaves to the caller: checking with ``first_taken`` that no two libraries have a function of the same name.
Reference: redis/src/functions.c.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

import google_crc32c

from kvservice.state_machine.tables.functions import FunctionDetails, Library
from kvservice.state_machine.tables.registry import Record, TableFormat, register


class KeptLibrary(NamedTuple):
    """A library and its source."""

    source: bytes
    library: Library
    digest: int


def record_of(source: bytes, library: Library) -> list[bytes]:
    """Encode a library for the log and for snapshots."""
    record = [source, library.name]
    for function in library.functions:
        record += (function.name, function.description or b"", " ".join(sorted(function.flags)).encode())
    return record


def _library_of(record: Sequence[bytes]) -> KeptLibrary:
    source, name, *rest = record
    functions = [
        FunctionDetails(bytes(each), bytes(description) or None, frozenset(flags.decode().split()))
        for each, description, flags in zip(rest[::3], rest[1::3], rest[2::3], strict=True)
    ]
    digest = google_crc32c.value(b"".join([b"%d:%b" % (len(part), part) for part in record]))
    return KeptLibrary(bytes(source), Library(bytes(name), functions), int(digest))


class Libraries:
    """Libraries by name, the oldest first."""

    def __init__(self) -> None:
        self._libraries: dict[bytes, KeptLibrary] = {}
        self._functions: dict[bytes, tuple[KeptLibrary, FunctionDetails]] = {}
        """By lowercase name, because FCALL ignores case."""
        self.digest = 0

    def __len__(self) -> int:
        return len(self._libraries)

    def __copy__(self) -> Libraries:
        new = Libraries()
        new._libraries, new._functions, new.digest = self._libraries.copy(), self._functions.copy(), self.digest
        return new

    @property
    def function_count(self) -> int:
        """How many functions all libraries have."""
        return len(self._functions)

    @property
    def bytes_used(self) -> int:
        """Bytes of all sources."""
        return sum(len(kept.source) for kept in self._libraries.values())

    def all(self) -> list[KeptLibrary]:
        """Return the libraries."""
        return list(self._libraries.values())

    def has(self, name: bytes) -> bool:
        """Return whether a library exists."""
        return name in self._libraries

    def find(self, function: bytes) -> tuple[KeptLibrary, FunctionDetails] | None:
        """Return a function and its library, by its name in any letter case."""
        return self._functions.get(function.lower())

    def first_taken(self, functions: Iterable[FunctionDetails], leaving: Collection[bytes]) -> bytes | None:
        """Return the first function name that a library outside ``leaving`` already uses, or None."""
        for function in functions:
            found = self.find(function.name)
            if found is not None and found[0].library.name not in leaving:
                return function.name
        return None

    def keep(self, record: Sequence[bytes]) -> None:
        """Add a library, replacing any with the same name."""
        kept = _library_of(record)
        self.delete(kept.library.name)
        self._libraries[kept.library.name] = kept
        self._functions.update((function.name.lower(), (kept, function)) for function in kept.library.functions)
        self.digest += kept.digest

    def delete(self, name: bytes) -> bool:
        """Delete a library; return whether it existed."""
        kept = self._libraries.pop(name, None)
        if kept is None:
            return False
        for function in kept.library.functions:
            self._functions.pop(function.name.lower(), None)
        self.digest -= kept.digest
        return True

    def clear(self) -> None:
        """Delete all libraries."""
        self._libraries = {}
        self._functions = {}
        self.digest = 0

    def records(self) -> list[Record]:
        """Return all libraries, oldest first."""
        return [record_of(kept.source, kept.library) for kept in self._libraries.values()]

    def load(self, record: Record) -> None:
        """Add a library of a snapshot."""
        if not isinstance(record, (list, tuple)) or len(record) % 3 != 2 or set(map(type, record)) != {bytes}:
            raise ValueError("a library record must have a source, a name, and three strings for each function")
        self.keep(record)

    def take(self, other: Libraries) -> None:
        """Replace the content with that of another table."""
        self._libraries, self._functions, self.digest = other._libraries, other._functions, other.digest


register(Libraries, TableFormat("libraries", 5, level=2))
