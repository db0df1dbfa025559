"""Parses the query of FT.SEARCH into a filter, and into the vector that the results are to be near.

From dialect 2 on, ``-`` and ``@field:`` apply to one term, and "and" binds tighter than ``|``. In dialect 1, they apply
to more of what follows, ``|`` binds tighter than "and" except between plain words, and an unknown field is no error.
In both, punctuation without a meaning separates words, and a stop word is left out of the query.

Guarantees: the length, the depth and the number of terms are bounded. Any wrong query raises RequestError.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import cache
from math import inf, nextafter
from typing import Final, NamedTuple

import numpy as np

from kvservice.commands.geo.places import UNITS_M
from kvservice.errors import RequestError, SearchError
from kvservice.search import vectors
from kvservice.search.arguments import Arguments, count_in, number_in, shown, unsupported
from kvservice.search.content import Index
from kvservice.search.definitions import GEO, NUMERIC, TAG, TEXT, VECTOR, VectorFormat
from kvservice.search.filters import EVERYTHING, NOTHING, Column, Filter, Word, all_of, any_of, negated, where
from kvservice.search.postings import Numbered, Vectors
from kvservice.search.rows import WORD, is_place, term_of, unescaped
from kvservice.search.work import Work

QUERY_BYTES_MAX: Final = 512 * 1024
"""For the query, and likewise for all its terms with their parameters, once for each field that they apply to."""
TERMS_MAX: Final = 10_000
TERM_BYTES_MAX: Final = 64 * 1024
DEPTH_MAX: Final = 128
FUZZY_BYTES_MAX: Final = 100
VECTOR_TUNING: Final = ("EF_RUNTIME", "EPSILON", "HYBRID_POLICY", "BATCH_SIZE", "SHARD_K_RATIO")

UNKNOWN_FIELD: Final = Filter(NOTHING.select)
"""In dialect 1 it matches nothing, and neither does its negation."""
_SEPARATORS: Final = rb"(?>[\x00-\x20\x7f.,/#&!?^+<>`%b]|=(?!>)|@(?![\w\\\x80-\xff]))*+"
_SIGNED: Final = rb"-?[0-9]++\.[0-9]++|-[0-9]++"
_QUOTED: Final = rb"""(["'])((?>\\.|(?!\1)[^\\])*+)\1"""
_END: Final = rb"(?=[)|]|=>|\Z)"


@cache
def _compiled(pattern: bytes) -> re.Pattern[bytes]:
    return re.compile(rb"\s*+(?:%b)" % pattern, re.DOTALL)


class Target(NamedTuple):
    """A vector of the query, and the vectors of the index that it is compared with."""

    form: VectorFormat
    packed: bytes
    stored: Vectors
    work: Work

    def distances(self, numbers: Numbered) -> Numbered:
        """Return how far away some rows are; NaN for one without a vector."""
        units = 1 / 16 + self.stored.size_bytes / max(1, len(self.stored.present)) / vectors.BYTES_PER_UNIT
        found, size = np.empty(len(numbers)), 1 + int(250 / units)
        for first in range(0, len(numbers), size):
            piece = numbers[first : first + size]
            self.work.spend(1 + int(units * len(piece)))
            vectors.measure(self.form, self.packed, self.stored.packed, piece, found[first : first + size])
        return found


class Query:
    """A parsed query. The methods that return None have found only stop words."""

    def __init__(
        self, text: bytes, index: Index, work: Work, parameters: Mapping[bytes, bytes], dialect: int, is_verbatim: bool
    ) -> None:
        self._text, self._index, self._work, self._parameters = text, index, work, parameters
        self._is_old, self._is_verbatim = dialect == 1, is_verbatim
        self._separators = _SEPARATORS % (b"'" if self._is_old else b"")
        self._at = self._depth = self._terms = self._term_bytes = 0
        self.distances: dict[bytes, Target] = {}
        """By the name under which the results have them."""
        self.nearest: tuple[int, bytes] | None = None
        """For KNN, the number of results and the name of their distance."""
        self.asks_for_ranking = False
        """Whether the query uses ``~`` or ``$weight``."""
        if len(text) > QUERY_BYTES_MAX:
            raise RequestError(f"a query may have at most {QUERY_BYTES_MAX} bytes")
        work.spend(len(text) >> 5)
        if self._take(rb"(?:\*|\(\s*+\*\s*+\))\s*+(?==>|\Z)"):
            self.filter = EVERYTHING
        elif self._take(self._separators + rb"\Z"):
            self.filter = NOTHING
        else:
            names = [field.name for field in index.schema.definition.fields if field.kind == TEXT]
            self.filter = self._expression(self._columns(names, TEXT, 0)) or NOTHING
        if not self._is_old and (found := self._take(rb"=>\s*+\[\s*+(?i:KNN)\s++(\S++)\s++@(%b)([^\]]++)\]" % WORD)):
            self._parse_nearest(found)
        self._need(rb"\Z")

    # -- reading ------------------------------------------------------------------------------------------------------

    def _take(self, pattern: bytes) -> re.Match[bytes] | None:
        if found := _compiled(pattern).match(self._text, self._at):
            if found.end() - self._at > TERM_BYTES_MAX:
                raise RequestError(f"a term of a query may have at most {TERM_BYTES_MAX} bytes")
            self._at = found.end()
        return found

    def _need(self, pattern: bytes) -> re.Match[bytes]:
        if (found := self._take(pattern)) is None:
            raise self._syntax_error()
        return found

    def _syntax_error(self, advice: str = "") -> SearchError:
        if self._is_old and self._take(rb"(?=\$|=>)"):
            advice = "; parameters and KNN need DIALECT 2"
        return SearchError(f"Syntax error at offset {self._at} near {shown(self._text[self._at :][:20])}{advice}")

    def _is_next(self, pattern: bytes) -> bool:
        self._take(self._separators)
        return self._take(pattern) is not None

    def _count(self, term: bytes, times: int = 1) -> bytes:
        self._terms += times
        self._term_bytes += times * len(term)
        if self._terms > TERMS_MAX or self._term_bytes > QUERY_BYTES_MAX:
            raise RequestError(f"a query may have at most {TERMS_MAX} terms, with {QUERY_BYTES_MAX} bytes in all")
        self._work.spend(10 * times)
        return term

    def _given(self, word: bytes) -> bytes:
        """Return the value of a parameter, or else the word itself."""
        if not word.startswith(b"$"):
            return self._count(unescaped(word))
        if self._is_old:
            raise self._syntax_error("; parameters need DIALECT 2")
        if word[1:] not in self._parameters:
            raise SearchError(f"No such parameter `{shown(word[1:])}`")
        return self._count(self._parameters[word[1:]])

    def _number(self, word: bytes, role: str = "number") -> float:
        if word.startswith((b"-$", b"+$")):
            return self._number(word[1:], role) * (-1 if word.startswith(b"-") else 1)
        if (number := number_in(text := self._given(word))) is None:
            raise (
                self._syntax_error(f"; {shown(text)} is no number")
                if text == word
                else SearchError(f"Bad {role}: {shown(text)}")
            )
        return number

    def _columns(self, names: list[bytes], kind: str | None, offset: int) -> list[Column]:
        schema, columns = self._index.schema, []
        for name in dict.fromkeys(names):
            position = schema.columns.get(name)
            if position is not None and kind in (None, schema.fields[position].kind):
                columns.append(Column(self._index, position, self._work))
            elif not self._is_old:
                problem = "Unknown field" if position is None else f"Expected a {kind} field"
                raise SearchError(f"{problem} at offset {offset} near {shown(name)}")
        return [column for column in columns if "NOINDEX" not in column.field.flags]

    # -- operators. ``columns`` are the TEXT fields in which words are looked for --------------------------------------

    def _expression(self, columns: list[Column]) -> Filter | None:
        return self._all(columns) if self._is_old else self._any(columns)

    def _any(self, columns: list[Column]) -> Filter | None:
        operand = self._operand if self._is_old else self._all
        parts = [operand(columns)]
        while self._is_next(rb"\|"):
            parts.append(operand(columns))
        return _combined(any_of, parts)

    def _all(self, columns: list[Column], end: bytes = _END) -> Filter | None:
        operand = self._any if self._is_old else self._operand
        parts = [operand(columns)]
        while not self._is_next(end):
            parts.append(operand(columns))
        return _combined(all_of, parts)

    def _operand(self, columns: list[Column]) -> Filter | None:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise RequestError(f"a query may be nested at most {DEPTH_MAX} levels deep")
        self._work.spend(5)
        if self._is_next(rb"\("):
            found = self._expression(columns)
            self._need(rb"\)")
        elif self._take(rb"-(?![0-9])"):
            self._count(b"-")
            found = self._all(columns, _END + rb"|(?=-)") if self._is_old else self._operand(columns)
            found = found if found is None or found is UNKNOWN_FIELD else negated(found, self._work)
        elif self._take(b"~"):
            self.asks_for_ranking = True
            found = (found := self._operand(columns)) and EVERYTHING._replace(words=found.words)
        elif names := self._take(rb"@(%b(?>\|%b){0,255}+)" % (WORD, WORD)):
            found = self._in_fields([*map(unescaped, re.findall(WORD, names[1]))], names.start(1) - 1)
        elif not self._is_old and (name := self._take(rb"(?i:ismissing)\s*+\(\s*+@(%b)\s*+\)" % WORD)):
            found = self._missing(self._given(name[1]), name.start(1) - 1)
        else:
            parts = [self._words(columns)]
            while self._is_old and self._is_next(rb"(?=[\w\\\x80-\xff])"):
                parts.append(self._words(columns))
            found = _combined(all_of, parts)
        if (weight := self._take(rb"=>\s*+\{\s*+\$(?i:weight)\s*+:\s*+([^\s;}-][^\s;}]*+)[\s;]*+\}")) and found:
            factor = self._number(weight[1])
            found = found._replace(words=tuple(Word(word.forms, word.weight * factor) for word in found.words))
        if weight:
            self.asks_for_ranking = True
        if attribute := self._take(rb"=>\s*+\{\s*+(\$\w++)"):
            raise unsupported(f"the query attribute {shown(attribute[1])}")
        self._depth -= 1
        return found

    # -- conditions ---------------------------------------------------------------------------------------------------

    def _in_fields(self, names: list[bytes], offset: int) -> Filter | None:
        if not self._is_old and (comparison := self._take(rb"([=!<>]=|[<>])\s*+([-+$\w.]++)")):
            return any_of(
                [self._compared(each, *comparison.groups()) for each in self._columns(names, NUMERIC, offset)]
            )
        self._need(b":")
        if self._take(rb"\{"):
            columns = self._columns(names, TAG, offset)
            found: Filter | None = self._tags(columns)
        elif bounds := self._take(rb"\[([^\]]{1,4096}+)\]"):
            words = re.sub(rb"\(\s++", b"(", bounds[1]).replace(b",", b" ").split()
            is_vector = len(words) == 3 and words[0].upper() == b"VECTOR_RANGE"
            if not (is_vector or len(words) in (1, 2, 4)):
                raise self._syntax_error()
            kind = VECTOR if is_vector else GEO if len(words) == 4 else NUMERIC
            parse = {VECTOR: self._vector_range, GEO: self._circle, NUMERIC: self._range}[kind]
            columns = self._columns(names, kind, offset)
            found = any_of([parse(column, words) for column in columns])
        elif self._take(rb"(?=[-(\s]*+(?:[\[{]|\Z))"):
            raise self._syntax_error()
        else:
            columns = self._columns(names, TEXT, offset)
            found = self._any(columns) if self._is_old else self._operand(columns)
        return UNKNOWN_FIELD if self._is_old and not columns else found

    def _missing(self, name: bytes, offset: int) -> Filter:
        columns = self._columns([name], None, offset)
        if not (columns and "INDEXMISSING" in columns[0].field.flags):
            text = "'ismissing' requires defining the field with 'INDEXMISSING'"
            raise SearchError(f"{text} at offset {offset} near {shown(name)}")
        return columns[0].missing()

    def _refuse_operators(self) -> None:
        if self._take(rb"w'[^']*+'"):
            raise unsupported("the wildcard pattern (w'...')")

    def _words(self, columns: list[Column]) -> Filter | None:
        self._refuse_operators()
        stop_words, more = self._index.schema.stop_words, max(0, len(columns) - 1)
        if found := self._take(_QUOTED):
            words = [
                term_of(self._count(unescaped(word), 1 + more)) for word in re.findall(WORD, self._count(found[2]))
            ]
            if self._is_old and not stop_words.isdisjoint(words):
                raise self._syntax_error("; a phrase cannot contain a stop word")
            scored = tuple(Word([(column, [word]) for column in columns]) for word in words)
            return any_of([column.phrase(words) for column in columns])._replace(words=scored)
        found = self._take(rb"(%%{1,3})(\$?%b)(\1)" % WORD) or self._need(rb"(\*?)(%b|\$?%b)(\*?)" % (_SIGNED, WORD))
        before, word, after = found[1], self._count(term_of(self._given(found[2])), more), found[3]
        if before.startswith(b"%"):
            if len(word) > FUZZY_BYTES_MAX:
                raise RequestError(f"a fuzzy word may have at most {FUZZY_BYTES_MAX} bytes")
            return any_of([column.fuzzy(word, len(before)) for column in columns])
        if before or after:
            return any_of([column.affix(word, is_start=not before, is_end=not after) for column in columns])
        if word in stop_words:
            return None
        is_exact = self._is_verbatim or not word
        forms = [[word] if is_exact or "NOSTEM" in each.field.flags else each.forms(word) for each in columns]
        return any_of([*map(Column.any_tag, columns, forms)])._replace(words=(Word([*zip(columns, forms)]),))

    def _tags(self, columns: list[Column]) -> Filter:
        tags = [self._tag()]
        while self._is_next(rb"\|"):
            tags.append(self._tag())
        if not self._take(rb"\}"):
            raise self._syntax_error("; in a tag, escape punctuation with a backslash")
        parts = []
        for number, column in enumerate(columns):
            whole = []
            for before, text, after in tags:
                tag = term_of(self._count(text, min(number, 1)), keeps_case="CASESENSITIVE" in column.field.flags)
                if before or after:
                    parts.append(column.affix(tag, is_start=not before, is_end=not after))
                else:
                    whole.append(tag)
            parts += [column.any_tag(whole)] if whole else []
        return any_of(parts)

    def _tag(self) -> tuple[bool, bytes, bool]:
        """Return a tag, and whether it has a star before and after it."""
        self._refuse_operators()
        before = self._is_next(rb"\*")
        if found := self._take(_QUOTED):
            return before, self._count(unescaped(found[2])), bool(self._take(rb"\*"))
        word = rb"(%b|\$?(?>%b)++)" % (_SIGNED, WORD)
        words = [self._given(self._need(word)[1])]
        while found := self._take(self._separators + word):
            words.append(self._given(found[1]))
        return before, b" ".join(words), bool(self._take(rb"\*"))

    def _range(self, column: Column, words: list[bytes]) -> Filter:
        low = self._number(words[0].removeprefix(b"("), "lower range")
        high = self._number(words[-1].removeprefix(b"("), "upper range")
        if low > high:
            raise SearchError(f"Invalid numeric range (min > max): @{shown(column.field.name)}:[{low:f} {high:f}]")
        low = nextafter(low, inf) if words[0].startswith(b"(") else low
        return column.between(low, nextafter(high, -inf) if words[-1].startswith(b"(") else high)

    def _compared(self, column: Column, operator: bytes, word: bytes) -> Filter:
        bound = word if operator.endswith(b"=") else b"(" + word
        found = self._range(column, [b"-inf" if b"<" in operator else bound, b"inf" if b">" in operator else bound])
        return negated(found, self._work) if operator == b"!=" else found

    def _circle(self, column: Column, words: list[bytes]) -> Filter:
        longitude, latitude, radius = map(self._number, words[:3])
        if (unit_m := UNITS_M.get(self._given(words[3]).upper())) is None:
            raise SearchError("Invalid GeoFilter unit")
        if not is_place(longitude, latitude):
            raise SearchError("Invalid GeoFilter lat/lon")
        if radius <= 0:
            raise SearchError("Invalid GeoFilter radius")
        return column.around(longitude, latitude, radius * unit_m)

    # -- vectors ------------------------------------------------------------------------------------------------------

    def _target(self, column: Column, word: bytes) -> Target:
        form, blob = column.field.vector, self._given(word)
        assert form is not None
        if len(blob) != (expected := vectors.blob_bytes(form)):
            text = f"query vector blob size ({len(blob)}) does not match index's expected size ({expected})."
            raise SearchError(f"Error parsing vector similarity query: {text}")
        return Target(form, vectors.from_blob(form, blob), self._index.vectors[column.position], self._work)

    def _name_distance(self, target: Target, options: list[bytes], name: bytes) -> bytes:
        """Read the options of a vector query, with the attributes that follow it. Return the name of its distance."""
        if self._take(rb"=>\s*+\{"):
            while not self._take(rb"\}"):
                options += self._need(rb"\$(\w++)\s*+:\s*+([^\s;}]++)\s*+;?").groups()
                self._count(b"")
        arguments = Arguments(options)
        while arguments:
            if not (option := arguments.keyword("AS", "YIELD_DISTANCE_AS", *VECTOR_TUNING)):
                raise unsupported(f"the vector option {shown(arguments.word())}")
            value = self._given(arguments.word(option))
            name = name if option in VECTOR_TUNING else value
        if name in self._index.schema.columns or name in self.distances:
            raise SearchError(f"Property `{shown(name)}` already exists in schema")
        if name:
            self.distances[name] = target
        return name

    def _vector_range(self, column: Column, words: list[bytes]) -> Filter:
        radius, target, work = self._number(words[1]), self._target(column, words[2]), self._work
        self._name_distance(target, [], b"")
        return Filter(lambda rows: where(rows, lambda numbers: target.distances(numbers) <= radius, work), stage=3)

    def _parse_nearest(self, found: re.Match[bytes]) -> None:
        count, name, options = count_in(self._given(found[1])), unescaped(found[2]), found[3].split()
        columns = self._columns([name], VECTOR, found.start(2) - 1)
        if count is None or not (columns and options):
            raise self._syntax_error("; KNN needs a count, an indexed field and a vector")
        if not (name := self._name_distance(self._target(columns[0], options[0]), options[1:], b"__%b_score" % name)):
            raise self._syntax_error("; the name of the distance is empty")
        self.nearest = count, name


def _combined(combine: Callable[[list[Filter]], Filter], parts: list[Filter | None]) -> Filter | None:
    found = [part for part in parts if part is not None]
    return combine(found) if found else None
