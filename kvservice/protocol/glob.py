"""The glob patterns of KEYS, SCAN and CONFIG GET.

A pattern consists of fixed-length segments with stars between them. The earliest match of a segment after a star is
always good enough. Matching (``glob_segments``) therefore never backtracks, and for any pattern its time is at most
proportional to the length of the pattern times the length of the name.

Splitting a pattern cannot pause, and takes up to a microsecond for each byte. So a long pattern is split only when it
meets a name that is long enough to match it.

Guarantees: matches as Redis does, also for unclosed classes, reversed ranges, escapes in classes and trailing
backslashes. The last 256 short patterns are cached, in a few megabytes at most.
Leaves to the caller: keeping patterns that are tried again and again in a ``PatternIndex`` (protocol/name_indexes).
Reference: the Redis command page of KEYS; the behaviour of Redis 7 where that page is silent.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Final

from kvservice.protocol.glob_segments import Segments

Matches = Callable[[bytes], bool]

SHORT_BYTES_MAX: Final = 128
"""A pattern of up to this length is split at once."""
STARS_MAX: Final = 1000
"""In Redis, a pattern matches nothing if it has more runs of stars than this, not counting one at its end."""
ANY: Final = b"\1" * 256
"""An item of a segment is one byte, or a table like this one that says for each byte whether it matches."""

_NEGATION: Final = bytes.maketrans(b"\0\1", b"\1\0")
_UPPER: Final = slice(ord("A"), ord("Z") + 1)
_LOWER: Final = slice(ord("a"), ord("z") + 1)
_SPECIAL: Final = re.compile(rb"[*?[\\]")
_CLASS_ITEM: Final = re.compile(rb"\\.|[^\]]-.|[^\]]", re.DOTALL)
_TOKEN: Final = re.compile(
    rb"(?P<stars>\*+)|\[(?P<not>\^?)(?P<items>(?>%b)*+)\]?|\\?." % _CLASS_ITEM.pattern, re.DOTALL
)
"""A run of stars, or else the part of a pattern that matches one byte."""
_RUN_OR_TOKEN: Final = re.compile(rb"(?P<plain>[^*?[\\]+)|" + _TOKEN.pattern, re.DOTALL)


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


def matcher(pattern: bytes, ignore_case: bool = False, limits_stars: bool = True) -> Matches:
    """Return a function that tests whether a name matches ``pattern``. ``limits_stars`` applies STARS_MAX."""
    return (_cached_matcher if len(pattern) <= SHORT_BYTES_MAX else _new_matcher)(pattern, ignore_case, limits_stars)


def _new_matcher(pattern: bytes, ignore_case: bool, limits_stars: bool) -> Matches:
    if is_literal(pattern) and not ignore_case:
        return pattern.__eq__
    if len(pattern) <= SHORT_BYTES_MAX:
        return Segments(segments_of(pattern, ignore_case))
    return _LongPattern(pattern, ignore_case, limits_stars).matches


_cached_matcher: Final = lru_cache(maxsize=256)(_new_matcher)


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
                self._matches = Segments(segments_of(self._pattern, self._ignore_case))
                continue
            self._position = token.end()
            if token.lastgroup != "stars":
                self._length_min += 1
            elif self._position < len(self._pattern):
                self._stars_left -= 1
        return self._matches(name)


def segments_of(pattern: bytes, ignore_case: bool = False) -> tuple[tuple[bytes, ...], ...]:
    """Split a pattern at its runs of stars, into an item for each byte that it matches."""
    segments: list[list[bytes]] = [[]]
    items = {b"?": ANY}
    for token in (_TOKEN if ignore_case else _RUN_OR_TOKEN).finditer(pattern):
        kind, text = token.lastgroup, token[0]
        if kind == "stars":
            segments.append([])
        elif kind == "plain":
            segments[-1] += map(int.to_bytes, text)
        elif kind is None and text != b"?" and not ignore_case:
            segments[-1].append(text[-1:])
        else:
            if text not in items:
                listed = token["items"] if kind else b"\\" + text[-1:]
                items[text] = _table(listed, is_negated=bool(token["not"]), ignore_case=ignore_case)
            segments[-1].append(items[text])
    return tuple(map(tuple, segments))


def _table(listed: bytes, *, is_negated: bool, ignore_case: bool) -> bytes:
    """Return the item for the inside of a character class."""
    members = bytearray(256)
    for item in set(_CLASS_ITEM.findall(listed)):
        low, high = sorted((item[0] if len(item) == 3 else item[-1], item[-1]))
        members[low : high + 1] = ANY[low : high + 1]
    if ignore_case:
        members[_UPPER] = members[_LOWER] = bytes(map(max, members[_UPPER], members[_LOWER]))
    return bytes(members).translate(_NEGATION) if is_negated else bytes(members)


def translated(pattern: bytes) -> bytes:
    """Return the regular expression of a glob, in which every star is an atomic group."""
    parts = [b"".join(map(_expression_of, segment)) for segment in segments_of(pattern)]
    if len(parts) == 1:
        return parts[0]
    middle = b"".join(b"(?>.*?%b)" % part for part in parts[1:-1])
    return parts[0] + middle + b".*" + parts[-1]


def _expression_of(item: bytes) -> bytes:
    if len(item) == 1:
        return re.escape(item)
    body = b"".join(b"\\x%02x-\\x%02x" % (run.start(), run.end() - 1) for run in re.finditer(b"\1+", item))
    return b"[%b]" % body if body else b"(?!)"
