"""Parses the conditions of a query on words, tags, numbers and places. search/query_parser has the grammar."""

from __future__ import annotations

import re
from math import inf, nextafter
from typing import Final

from kvservice.errors import RequestError, SearchError
from kvservice.keyspace.globe import UNITS_M
from kvservice.keyspace.pausing import each
from kvservice.search.arguments import shown, unsupported
from kvservice.search.field_values import is_place
from kvservice.search.filters import Column, Filter, Word, any_of
from kvservice.search.query_scanner import QUOTED, SEPARATOR_1, SEPARATOR_2, Scanner, token
from kvservice.search.words import WORD, term_of, unescaped, unescaped_punctuation

FUZZY_BYTES_MAX: Final = 100
PHRASE_HEAD_WORDS: Final = 2
"""In dialect 1, a stop word among so many first words of a phrase is an error, and a later one is left out."""

TEXT_WORD: Final = rb"(?>-?[0-9]++\.[0-9]++|-[0-9]++|%b)" % WORD
"""A number keeps its minus and its point."""
NUMBER_1: Final = rb"(?>-?[0-9]++(?:\.[0-9]++)?(?:[eE]-?[0-9]++)?)"
NUMBER_2: Final = rb"(?>[-+]?(?:(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:[eE][-+]?[0-9]++)?|(?i:inf)\b))"
HAS_PUNCTUATION: Final = rb"(?=[-+.]|[0-9]++(?:\.|[eE][-+][0-9]))"
"""Holds before a number that cannot be the start of a longer word."""

WORDS: Final = re.compile(WORD)
_WILDCARD: Final = token(rb"w'[^']*+'")
_PHRASE: Final = token(rb"(%b)" % QUOTED)
_STARRED_QUOTATION: Final = token(rb"(?=\*|%b\*)(\*?)(%b)(\*?)" % (QUOTED, QUOTED))
_STARRED_WORD: Final = token(rb"(\*?)(%b|\$%b)(\*?)" % (TEXT_WORD, WORD))
_FUZZY_WORD: Final = token(rb"(%%{1,3})(\$?%b)\1" % WORD)
_STAR: Final = token(rb"\*")


class _TagSyntax:
    """The patterns for tags in one dialect. A number needs no escapes, so its sign or point is no separator."""

    def __init__(self, separator: bytes, number: bytes) -> None:
        separators = rb"(?>(?=%b)(?!%b).)*+" % (separator, number)
        word = rb"%b%b|\$?(?>%b)++" % (HAS_PUNCTUATION, number, WORD)
        self.start = token(rb"%b(\*?)\s*+(?:(%b)|(%b))" % (separators, QUOTED, word))
        self.next_word = token(rb"%b(%b)" % (separators, word))


_TAGS_1: Final = _TagSyntax(SEPARATOR_1, NUMBER_1)
_TAGS_2: Final = _TagSyntax(SEPARATOR_2, NUMBER_2)
_ONE_WORD_TAG: Final = token(rb"(%b)\s*+([|}])" % WORD)


def _refuse_wildcard(scanner: Scanner) -> None:
    if scanner.sees(_WILDCARD):
        raise unsupported("the wildcard pattern (w'...')")


# -- TEXT -------------------------------------------------------------------------------------------------------------


def parse_text(
    scanner: Scanner, columns: list[Column], stop_words: frozenset[bytes], is_verbatim: bool
) -> Filter | None:
    """Parse a word, an affix, a fuzzy word or a phrase. Return None for a stop word."""
    _refuse_wildcard(scanner)
    if not scanner.is_dialect_1 and (found := scanner.take(_STARRED_QUOTATION)):
        star_before, quoted, star_after = found.groups()
        part = _counted_term(scanner, unescaped(quoted[1:-1]), columns)
        return any_of([column.affix(part, is_start=not star_before, is_end=not star_after) for column in columns])
    if found := scanner.take(_PHRASE):
        return _phrase(scanner, found, columns, stop_words)
    if found := scanner.take(_FUZZY_WORD):
        word = _text_term(scanner, found[2], columns)
        if len(word) > FUZZY_BYTES_MAX:
            raise RequestError(f"a fuzzy word may have at most {FUZZY_BYTES_MAX} bytes")
        return any_of([column.fuzzy(word, edits=len(found[1])) for column in columns])
    star_before, spelled, star_after = scanner.need(_STARRED_WORD).groups()
    word = _text_term(scanner, spelled, columns)
    if star_before or star_after:
        return any_of([column.affix(word, is_start=not star_before, is_end=not star_after) for column in columns])
    # The value of a parameter must not remove its condition: a user called Will would get the keys of everybody.
    if word in stop_words and not spelled.startswith(b"$"):
        return None
    parts, forms = [], []
    for column in columns:
        part_of_column, terms = column.any_form(word, is_verbatim)
        parts.append(part_of_column)
        forms.append((column, terms))
    return any_of(parts)._replace(words=(Word(word, is_verbatim, forms),))


def _text_term(scanner: Scanner, spelled: bytes, columns: list[Column]) -> bytes:
    if spelled.startswith(b"$"):
        value = scanner.parameter(spelled)
        scanner.count(value, max(1, len(columns)))
        return term_of(unescaped_punctuation(value))
    return _counted_term(scanner, unescaped(spelled), columns)


def _counted_term(scanner: Scanner, word: bytes, columns: list[Column]) -> bytes:
    scanner.count(word, max(1, len(columns)))
    return term_of(word)


def _phrase(scanner: Scanner, quoted: re.Match[bytes], columns: list[Column], stop_words: frozenset[bytes]) -> Filter:
    scanner.count(b"")
    words: list[bytes] = []
    for found in WORDS.finditer(quoted.string, *quoted.span(1)):
        word = _text_term(scanner, found[0], columns)
        if not (scanner.is_dialect_1 and word in stop_words):
            words.append(word)
        elif len(words) < PHRASE_HEAD_WORDS:
            # Redis OM for Node takes the stop word from this text.
            raise SearchError(f"Syntax error at offset {found.start()} near {shown(found[0])}")
    scored = tuple(Word(word, is_verbatim=True, forms=[(column, [word]) for column in columns]) for word in each(words))
    return any_of([column.phrase(words) for column in columns])._replace(words=scored, needs_more_than_a_word=True)


# -- TAG --------------------------------------------------------------------------------------------------------------


def parse_tags(scanner: Scanner, columns: list[Column]) -> Filter:
    """Parse what follows an opening brace."""
    tags = []
    delimiter = b"|"
    while delimiter == b"|":
        # Most tags are like this, and need only one match.
        if found := scanner.take(_ONE_WORD_TAG):
            word, delimiter = found.groups()
            tags.append((False, _tag_word(scanner, word), False))
            continue
        tags.append(_tag(scanner))
        delimiter = scanner.peek()
        if delimiter not in (b"|", b"}"):
            advice = "in a tag, escape punctuation with a backslash" if delimiter else "the closing } is missing"
            raise scanner.syntax_error(advice)
        scanner.skip()
    parts = []
    for column in columns:
        keeps_case = "CASESENSITIVE" in column.field.flags
        whole_tags = []
        for star_before, text, star_after in each(tags):
            if column is not columns[0]:
                scanner.count(text)
            term = term_of(text, keeps_case=keeps_case)
            if star_before or star_after:
                parts.append(column.affix(term, is_start=not star_before, is_end=not star_after))
            else:
                whole_tags.append(term)
        if whole_tags:
            parts.append(column.any_tag(whole_tags))
    return any_of(parts)


def _tag(scanner: Scanner) -> tuple[bool, bytes, bool]:
    """Return whether a star comes before the next tag, the tag, and whether one comes after it."""
    _refuse_wildcard(scanner)
    syntax = _TAGS_1 if scanner.is_dialect_1 else _TAGS_2
    star_before, quoted, first_word = scanner.need(syntax.start).groups()
    if quoted:
        text = unescaped_punctuation(quoted[1:-1])
        scanner.count(text)
    else:
        words = [_tag_word(scanner, first_word)]
        while found := scanner.take(syntax.next_word):
            words.append(_tag_word(scanner, found[1]))
        text = b" ".join(words)
    return bool(star_before), text, bool(scanner.take(_STAR))


def _tag_word(scanner: Scanner, spelled: bytes) -> bytes:
    if spelled.startswith(b"$"):
        return unescaped_punctuation(scanner.value_of(spelled))
    word = unescaped_punctuation(spelled)
    scanner.count(word)
    return word


# -- NUMERIC and GEO --------------------------------------------------------------------------------------------------


def parse_range(scanner: Scanner, column: Column, lower: bytes, upper: bytes) -> Filter:
    """Parse two bounds. A parenthesis before one excludes it."""
    low = scanner.number_of(lower.removeprefix(b"("), "lower range")
    high = scanner.number_of(upper.removeprefix(b"("), "upper range")
    if low > high:
        raise SearchError(f"Invalid numeric range (min > max): @{shown(column.field.name)}:[{low:f} {high:f}]")
    if lower.startswith(b"("):
        low = nextafter(low, inf)
    if upper.startswith(b"("):
        high = nextafter(high, -inf)
    return column.between(low, high)


def parse_circle(scanner: Scanner, column: Column, words: list[bytes]) -> Filter:
    """Parse a longitude, a latitude, a radius and its unit."""
    longitude, latitude, radius = map(scanner.number_of, words[:3])
    unit_m = UNITS_M.get(scanner.value_of(words[3]).upper())
    if unit_m is None:
        raise SearchError("Invalid GeoFilter unit")
    if not is_place(longitude, latitude):
        raise SearchError("Invalid GeoFilter lat/lon")
    if radius <= 0:
        raise SearchError("Invalid GeoFilter radius")
    return column.around(longitude, latitude, radius * unit_m)
