"""What a word is, and the form in which keys and queries compare words and tags: as *terms*.

Letter case and stems may differ between versions of Python and of Snowball, so nothing in the log may depend on them.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache
from typing import Final

from Stemmer import Stemmer  # type: ignore[import-not-found]

STOP_WORDS: Final = frozenset(
    b"a an and are as at be but by for if in into is it no not of on or such that the their then there these they this "
    b"to was will with".split()
)
WORD: Final = rb"(?>[0-9A-Za-z_\x80-\xff]{1,64}+|\\[\x00-\xff]){1,256}+"
"""Punctuation separates words unless it is escaped. The bounds keep the time for one match short."""
STEMMED_BYTES_MAX: Final = 47
BACKSLASH: Final = ord("\\")
"""Looking for a number in bytes is several times as fast as looking for a string."""

_ESCAPE: Final = re.compile(rb"\\([\x00-\xff])")
_ESCAPED_PUNCTUATION: Final = re.compile(rb"\\([\s!-/:-@\[-`{-~])")


def unescaped(text: bytes) -> bytes:
    """Remove the backslashes that escape other characters."""
    return b"".join(_ESCAPE.split(text)) if BACKSLASH in text else text


def unescaped_punctuation(text: bytes) -> bytes:
    """Remove only the backslashes before punctuation and spaces, as Redis does in tags and parameters."""
    return b"".join(_ESCAPED_PUNCTUATION.split(text)) if BACKSLASH in text else text


def term_of(text: bytes, *, keeps_case: bool = False) -> bytes:
    """Return a tag or a word as an index holds it. Bytes that are not UTF-8 stay distinct, and none becomes 0xff."""
    if text.isascii():
        return text if keeps_case else text.lower()
    decoded = text.decode("utf-8", "surrogateescape")
    if not keeps_case:
        # Python lowers a sigma differently at the end of a word, so a prefix would not match its own word.
        decoded = decoded.replace("\N{GREEK CAPITAL LETTER SIGMA}", "\N{GREEK SMALL LETTER SIGMA}").lower()
    return decoded.encode("utf-8", "surrogatepass")


def folded(text: bytes) -> bytes:
    """Return a SORTABLE text as Redis keeps it: in lower case, with ß as ss. Bytes that are not UTF-8 stay."""
    if text.isascii():
        return text.lower()
    return text.decode("utf-8", "surrogateescape").casefold().encode("utf-8", "surrogateescape")


def stem_of(word: bytes, language: str) -> bytes:
    """Return the stem of a term. Identifiers, which have digits or underscores, are left alone."""
    if len(word) > STEMMED_BYTES_MAX or (word.isascii() and not word.isalpha()):
        return word
    try:
        # Some words are only an ending. With an empty stem, they would all find each other.
        return _stemmer(language)(word) or word
    except UnicodeError:
        return word


@cache
def _stemmer(language: str) -> Callable[[bytes], bytes]:
    # An index stems each distinct word once, so the stemmer needs no cache.
    stem: Callable[[bytes], bytes] = Stemmer(language, maxCacheSize=0).stemWord
    return stem
