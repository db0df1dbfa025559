"""Finds the prefixes or glob patterns that apply to a key or a channel, without trying all of them.

Guarantees: a search costs one dict lookup for each distinct length of a prefix. A pattern is tried only if the name
starts with the pattern's literal start, so patterns that begin with a wildcard are tried for every name. A pattern is
compiled at most once, and only when a name could match it.
"""

from __future__ import annotations

import re
from bisect import insort
from collections import Counter
from collections.abc import Iterator, MutableMapping, Sequence
from itertools import count
from operator import attrgetter
from typing import Final

from kvservice.protocol.glob import Matches, literal_start, matcher

CACHED_NAMES_MAX: Final = 2048
CACHED_NAME_BYTES_MAX: Final = 128
CACHED_MATCHES_MAX: Final = 4
"""So the cache of a ``PatternIndex`` takes about 1 MB at most."""


_CLASS_OR_ESCAPE: Final = re.compile(rb"[\[\\]")
_WILDCARD: Final = re.compile(rb"[*?]")


class PrefixIndex[V](MutableMapping[bytes, V]):
    """A mapping whose keys are prefixes."""

    def __init__(self) -> None:
        self.by_prefix: dict[bytes, V] = {}
        self.lengths: list[int] = []
        """The distinct lengths of the prefixes, in ascending order."""
        self._counts: Counter[int] = Counter()

    def prefixes_of(self, name: bytes) -> list[bytes]:
        """Return the prefixes that a name starts with."""
        found = []
        for length in self.lengths:
            if length > len(name):
                break
            if (prefix := name[:length]) in self.by_prefix:
                found.append(prefix)
        return found

    def __getitem__(self, prefix: bytes) -> V:
        return self.by_prefix[prefix]

    def __setitem__(self, prefix: bytes, value: V) -> None:
        if prefix not in self.by_prefix:
            if len(prefix) not in self._counts:
                insort(self.lengths, len(prefix))
            self._counts[len(prefix)] += 1
        self.by_prefix[prefix] = value

    def __delitem__(self, prefix: bytes) -> None:
        del self.by_prefix[prefix]
        self._counts[len(prefix)] -= 1
        if not self._counts[len(prefix)]:
            del self._counts[len(prefix)]
            self.lengths.remove(len(prefix))

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.by_prefix)

    def __len__(self) -> int:
        return len(self.by_prefix)


class _Glob[V]:
    """One entry of a ``PatternIndex``."""

    __slots__ = ("_matches", "literal", "number", "pattern", "value")

    def __init__(self, pattern: bytes, number: int, value: V) -> None:
        self.pattern = pattern
        self.number = number
        self.value = value
        plain = _CLASS_OR_ESCAPE.split(pattern, maxsplit=1)[0]
        self.literal = max(_WILDCARD.split(plain), key=len)
        """A text that every matching name contains."""
        self._matches: Matches | None = None

    def matches(self, name: bytes) -> bool:
        if self._matches is None:
            # Released versions have no such limit, and the reply of PUBLISH must be the same on every member.
            self._matches = matcher(self.pattern, limits_stars=False)
        return self._matches(name)


class PatternIndex[V](MutableMapping[bytes, V]):
    """A mapping whose keys are glob patterns."""

    def __init__(self) -> None:
        self._globs: dict[bytes, _Glob[V]] = {}
        self._by_start: PrefixIndex[dict[_Glob[V], None]] = PrefixIndex()
        self._numbers = count()
        self._recent: dict[bytes, list[tuple[bytes, V]]] = {}
        self.is_empty = True
        """For callers to whom a call of ``len`` is too slow."""

    def matching(self, name: bytes) -> list[tuple[bytes, V]]:
        """Return the patterns that match a name, with their values, in insertion order."""
        if not self._globs:
            return []
        found = [
            glob
            for start in self._by_start.prefixes_of(name)
            for glob in self._by_start[start]
            if glob.literal in name and glob.matches(name)
        ]
        found.sort(key=attrgetter("number"))
        return [(glob.pattern, glob.value) for glob in found]

    def matching_cached(self, name: bytes) -> Sequence[tuple[bytes, V]]:
        """Like ``matching``, for names that come again and again, as channels do. Hot path."""
        found = self._recent.get(name)
        if found is None:
            found = self.matching(name)
            if len(name) <= CACHED_NAME_BYTES_MAX and len(found) <= CACHED_MATCHES_MAX:
                if len(self._recent) >= CACHED_NAMES_MAX:
                    self._recent.clear()
                self._recent[name] = found
        return found

    def __getitem__(self, pattern: bytes) -> V:
        return self._globs[pattern].value

    def __setitem__(self, pattern: bytes, value: V) -> None:
        self._recent.clear()
        self.is_empty = False
        if pattern in self._globs:
            self._globs[pattern].value = value
        else:
            glob = self._globs[pattern] = _Glob(pattern, next(self._numbers), value)
            self._by_start.setdefault(literal_start(pattern), {})[glob] = None

    def __delitem__(self, pattern: bytes) -> None:
        self._recent.clear()
        start = literal_start(pattern)
        glob = self._globs.pop(pattern)
        self.is_empty = not self._globs
        del self._by_start[start][glob]
        if not self._by_start[start]:
            del self._by_start[start]

    def __contains__(self, pattern: object) -> bool:
        return pattern in self._globs

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._globs)

    def __len__(self) -> int:
        return len(self._globs)
