"""The text of a query and its parameters, as the parser reads them (search/query_parser).

Guarantees: the length of the query, and the number and size of its terms, are bounded.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from kvservice.errors import RequestError, SearchError
from kvservice.search.arguments import number_in, shown
from kvservice.search.words import unescaped
from kvservice.search.work import Work

QUERY_BYTES_MAX: Final = 512 * 1024
"""For the query, and likewise for all its terms with their parameters, once for each field that they apply to."""
TERMS_MAX: Final = 10_000
TERM_BYTES_MAX: Final = 64 * 1024
NEAR_BYTES: Final = 20
"""How much of the query a syntax error quotes."""
PARSED_TERM_BYTES: Final = 1024
UNITS_PER_TERM: Final = 10
TERM_BYTES_PER_UNIT: Final = 128
SCANNED_BYTES_PER_UNIT: Final = 32


def token(pattern: bytes) -> re.Pattern[bytes]:
    """Compile a pattern that may have spaces before it."""
    return re.compile(rb"\s*+(?:%b)" % pattern, re.DOTALL)


_IN_APOSTROPHES: Final = rb"'(?>[^'\\]++|\\.)*+'"
QUOTED: Final = rb'(?:"(?>[^"\\]++|\\.)*+"|%b)' % _IN_APOSTROPHES
_MEANINGLESS: Final = rb"[\x00-\x20\x7f.,/#&!?^+<>`]|=(?!>)|@(?![\w\\\x80-\xff])"
SEPARATOR_1: Final = rb"(?>%b|')" % _MEANINGLESS
SEPARATOR_2: Final = rb"(?>%b|(?!%b)')" % (_MEANINGLESS, _IN_APOSTROPHES)
"""From dialect 2 on, an apostrophe begins a quotation if it has a partner."""

_SEPARATORS_1: Final = token(SEPARATOR_1 + b"*+")
_SEPARATORS_2: Final = token(SEPARATOR_2 + b"*+")
_ONLY_IN_DIALECT_2: Final = token(rb"\$|=>")


class Scanner:
    """A position in a query."""

    def __init__(self, text: bytes, parameters: Mapping[bytes, bytes], dialect: int, work: Work) -> None:
        if len(text) > QUERY_BYTES_MAX:
            raise RequestError(f"a query may have at most {QUERY_BYTES_MAX} bytes")
        self.is_dialect_1 = dialect == 1
        self._separators = _SEPARATORS_1 if dialect == 1 else _SEPARATORS_2
        self._text = text
        self._parameters = parameters
        self._work = work
        self._at = self._terms = self._term_bytes = 0
        self._peeked_at = -1

    def peek(self) -> bytes:
        """Skip separators, and return the next byte without taking it. At the end it is empty."""
        if self._peeked_at != self._at:
            self.take(self._separators)
            self._peeked_at = self._at
        return self._text[self._at : self._at + 1]

    def skip(self) -> None:
        """Take the byte that ``peek`` has returned."""
        self._at += 1

    def sees(self, pattern: re.Pattern[bytes]) -> re.Match[bytes] | None:
        """Match what comes next, without taking it."""
        return pattern.match(self._text, self._at)

    def take(self, pattern: re.Pattern[bytes]) -> re.Match[bytes] | None:
        """Take what comes next, if it matches."""
        found = pattern.match(self._text, self._at)
        if found:
            size_bytes = found.end() - self._at
            self._at += size_bytes
            if size_bytes >= SCANNED_BYTES_PER_UNIT:
                if size_bytes > TERM_BYTES_MAX:
                    raise RequestError(f"a term of a query may have at most {TERM_BYTES_MAX} bytes")
                self._work.spend(size_bytes // SCANNED_BYTES_PER_UNIT)
        return found

    def need(self, pattern: re.Pattern[bytes]) -> re.Match[bytes]:
        """Take what comes next, which must match."""
        found = self.take(pattern)
        if found is None:
            raise self.syntax_error()
        return found

    def syntax_error(self, advice: str = "") -> SearchError:
        """Return the error for the current position."""
        if self.is_dialect_1 and self.sees(_ONLY_IN_DIALECT_2):
            advice = "parameters and KNN need DIALECT 2"
        text = f"Syntax error at offset {self._at} near {shown(self._text[self._at : self._at + NEAR_BYTES])}"
        return SearchError(f"{text}; {advice}" if advice else text)

    def count(self, term: bytes, times: int = 1) -> None:
        """Count a term towards the limits."""
        size_bytes = times * len(term)
        self._terms += times
        self._term_bytes += size_bytes
        if self._terms > TERMS_MAX or self._term_bytes > QUERY_BYTES_MAX:
            raise RequestError(f"a query may have at most {TERMS_MAX} terms, with {QUERY_BYTES_MAX} bytes in all")
        self._work.hold(self._terms * PARSED_TERM_BYTES + self._term_bytes)
        self._work.spend(UNITS_PER_TERM * times + size_bytes // TERM_BYTES_PER_UNIT)

    def value_of(self, word: bytes) -> bytes:
        """Return the value of a parameter, or else the word without its escapes. It counts as a term."""
        value = self.parameter(word) if word.startswith(b"$") else unescaped(word)
        self.count(value)
        return value

    def parameter(self, word: bytes) -> bytes:
        """Return the value of ``$name``."""
        if self.is_dialect_1:
            raise self.syntax_error("parameters need DIALECT 2")
        name = word.removeprefix(b"$")
        if name not in self._parameters:
            raise SearchError(f"No such parameter `{shown(name)}`")
        return self._parameters[name]

    def number_of(self, word: bytes, role: str = "number") -> float:
        """Return a number, or that of a parameter, which may have a sign before it."""
        if word.startswith(b"-$"):
            return -self.number_of(word[1:], role)
        if word.startswith(b"+$"):
            return self.number_of(word[1:], role)
        text = self.value_of(word)
        number = number_in(text)
        if number is not None:
            return number
        if text == word:
            raise self.syntax_error(f"{shown(text)} is no number")
        raise SearchError(f"Bad {role}: {shown(text)}")
