"""The glob patterns of KEYS, SCAN and CONFIG GET, translated to compiled regular expressions.

A pattern consists of fixed-length segments with stars between them. The earliest match of a segment after a star is
always good enough, so every star becomes an atomic group. Matching therefore never backtracks, and for any pattern its
time is at most proportional to the length of the pattern times the length of the name.

Compiling cannot pause, and takes about 2 µs for each byte and 25 µs for each star. So a long pattern is compiled only
when it meets a name that is long enough to match it.

Guarantees: matches as Redis does, also for unclosed classes, reversed ranges, escapes in classes and trailing
backslashes. The last 256 compiled patterns are cached.
Leaves to the caller: keeping patterns that are tried again and again in a ``PatternIndex`` (protocol/name_indexes).
Reference: the Redis command page of KEYS; the behaviour of Redis 7 where that page is silent.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Final

Matches = Callable[[bytes], bool]

SHORT_BYTES_MAX: Final = 128
"""A pattern of up to this length is compiled at once, in at most 2 ms."""
STARS_MAX: Final = 1000
"""In Redis, a pattern matches nothing if it has more runs of stars than this, not counting one at its end."""
NEVER: Final = b"(?!)"
ANY: Final = b"."

_SPECIAL: Final = re.compile(rb"[*?[\\]")
_CLASS_ITEM: Final = re.compile(rb"\\.|[^\]]-.|[^\]]", re.DOTALL)
_TOKEN: Final = re.compile(
    rb"(?P<stars>\*+)|\[(?P<not>\^?)(?P<items>(?>%b)*+)\]?|\\?." % _CLASS_ITEM.pattern, re.DOTALL
)
"""A run of stars, or else the part of a pattern that matches one byte."""


def is_literal(pattern: bytes) -> bool:
    """Return whether a pattern matches only itself."""
    return _SPECIAL.search(pattern) is None


def literal_start(pattern: bytes) -> bytes:
    """Return the prefix that all names matching a pattern share."""
    special = _SPECIAL.search(pattern)
    return bytes(pattern if special is None else pattern[: special.span()[0]])


def may_match_after(pattern: bytes, start: bytes) -> bool:
    """Return whether a pattern matches the start of a name, so that the rest of the name decides."""
    tokens = _TOKEN.finditer(pattern)
    for at in range(len(start)):
        token = next(tokens, None)
        if token is not None and token.lastgroup == "stars":
            return True
        if token is None or not matcher(token[0])(start[at : at + 1]):
            return False
    return True


@lru_cache(maxsize=256)
def matcher(pattern: bytes, ignore_case: bool = False, limits_stars: bool = True) -> Matches:
    """Return a function that tests whether a name matches ``pattern``. ``limits_stars`` applies STARS_MAX."""
    if is_literal(pattern) and not ignore_case:
        return pattern.__eq__
    if len(pattern) <= SHORT_BYTES_MAX:
        return _compiled(pattern, ignore_case)
    return _LongPattern(pattern, ignore_case, limits_stars).matches


class _LongPattern:
    """A pattern that is read only as far as the longest name so far could match it."""

    def __init__(self, pattern: bytes, ignore_case: bool, limits_stars: bool) -> None:
        self._pattern = pattern
        self._ignore_case = ignore_case
        self._stars_left = STARS_MAX if limits_stars else len(pattern)
        self._position = 0
        self._length_min = 0
        """The number of bytes that the pattern needs up to ``_position``."""
        self._matches: Matches | None = None

    def matches(self, name: bytes) -> bool:
        while self._matches is None:
            if self._length_min > len(name) or self._stars_left < 0:
                return False
            token = _TOKEN.match(self._pattern, self._position)
            if token is None:
                self._matches = _compiled(self._pattern, self._ignore_case)
                continue
            self._position = token.end()
            if token.lastgroup != "stars":
                self._length_min += 1
            elif self._position < len(self._pattern):
                self._stars_left -= 1
        return self._matches(name)


def _compiled(pattern: bytes, ignore_case: bool) -> Matches:
    flags = re.DOTALL | (re.IGNORECASE if ignore_case else 0)
    fullmatch = re.compile(translated(pattern), flags).fullmatch
    only_stars = not pattern.strip(b"*")

    def matches(name: bytes) -> bool:
        # No star matches the empty name in Redis; callers treat the pattern "*" as no pattern.
        return fullmatch(name) is not None and not (only_stars and not name and pattern)

    return matches


def translated(pattern: bytes) -> bytes:
    """Return the regular expression of a glob."""
    segments: list[list[bytes]] = [[]]
    for token in _TOKEN.finditer(pattern):
        if token.lastgroup == "stars":
            segments.append([])
        elif token.lastgroup == "items":
            segments[-1].append(_class(token["items"], is_negated=bool(token["not"])))
        else:
            segments[-1].append(ANY if token[0] == b"?" else re.escape(token[0][-1:]))
    parts = [b"".join(row) for row in segments]
    if len(parts) == 1:
        return parts[0]
    middle = b"".join(b"(?>.*?%b)" % part for part in parts[1:-1])
    return parts[0] + middle + b".*" + parts[-1]


def _class(items: bytes, *, is_negated: bool) -> bytes:
    """Translate the inside of a character class. The result has at most 128 ranges, however long the class is."""
    members = bytearray(256)
    for item in set(_CLASS_ITEM.findall(items)):
        low, high = sorted((item[0] if len(item) == 3 else item[-1], item[-1]))
        members[low : high + 1] = b"x" * (high + 1 - low)
    runs = [run.span() for run in re.finditer(b"x+", members)]
    body = b"".join(b"\\x%02x-\\x%02x" % (first, end - 1) for first, end in runs)
    if not body:
        return ANY if is_negated else NEVER
    return b"[%b%b]" % (b"^" if is_negated else b"", body)
