"""The keys that --match and --db choose from the source of an import, or for an export.

Guarantees: with a selection, only keys are taken: no library, index or state of a module. ``check`` fails for each
pattern and each database that has selected no key, because a mistyped one would otherwise look like a success.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from kvservice.migration.command_reader import Write
from kvservice.migration.errors import MigrationError
from kvservice.migration.rdb_reader import Keys, Library, Part, Refusal, split_keys
from kvservice.protocol.glob import matcher
from kvservice.settings.printable import quoted

HAS_COMMANDS: Final = (
    "the source has commands, whose effect on a key is known only once they have all run, so --match, --db and "
    "--dry-run cannot be used; start Redis on it, and import from that server with --no-follow"
)


class Selection:
    """The keys that match any of the patterns and are in any of the databases. An empty list allows all."""

    def __init__(self, patterns: Sequence[bytes] = (), databases: Sequence[int] = ()) -> None:
        self._patterns = {pattern: matcher(pattern) for pattern in patterns}
        self._databases = frozenset(databases)
        self._unused_patterns: dict[bytes, Callable[[bytes], bool]] = dict(self._patterns)
        self._unused_databases = set(databases)
        self._has_taken = False

    def takes(self, database: int, key: bytes) -> bool:
        """Return whether a key is selected, and note that for ``check``."""
        if self._databases and database not in self._databases:
            return False
        if self._patterns and not any(matches(key) for matches in self._patterns.values()):
            return False
        self._has_taken = True
        self._unused_databases.discard(database)
        for pattern in [pattern for pattern, matches in self._unused_patterns.items() if matches(key)]:
            del self._unused_patterns[pattern]
        return True

    def parts(self, parts: Iterable[Part | list[Write]]) -> Iterator[Part]:
        """Yield what is selected of a source. Raise MigrationError if it has commands."""
        for part in parts:
            match part:
                case list():
                    raise MigrationError(HAS_COMMANDS)
                case Keys(database=database):
                    split = split_keys(part, lambda key: self.takes(database, key))
                    yield from (keys for is_taken, keys in split if is_taken)
                case Library() | Refusal(is_of_module=True):
                    pass
                case _:
                    # What is said about the source as a whole concerns the selected keys too.
                    if part.database is None or self.takes(part.database, part.key):
                        yield part

    def check(self, place: str = "the source") -> None:
        """Raise MigrationError unless each pattern and each database has selected a key."""
        unused = [f"--match {quoted(pattern)}" for pattern in self._unused_patterns]
        unused += [f"--db {number}" for number in sorted(self._unused_databases)]
        if unused:
            raise MigrationError(f"no key of {place} is selected by {', '.join(unused)}; nothing was changed")
        if not self._has_taken:
            raise MigrationError(f"{place} has no keys; nothing was changed")
