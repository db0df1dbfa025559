"""Parses the query of FT.SEARCH into a filter, and into the vector that the results are to be near.

Both dialects (3 is parsed as 2)::

    query      = ("*" | expression) ["=>[KNN" count "@"name vector {option value} "]" [attributes]]
    operand    = ("(" expression ")" | "-" scope | "~" scope | fields condition | missing | texts) {attributes}
    fields     = "@"name {"|"name}
    condition  = ":{" tag {"|" tag} "}" | ":[" bound [bound] "]" | ":[" longitude latitude radius unit "]"
               | ":[VECTOR_RANGE" radius vector "]" | ("==" | "!=" | "<" | "<=" | ">" | ">=") number | ":" scope
    missing    = "ismissing(@"name ")"
    tag        = ["*"] (quotation | word {word}) ["*"]
    text       = word | quotation | affix | fuzzy
    affix      = word"*" | "*"word | "*"word"*"
    fuzzy      = "%"word"%" | "%%"word"%%" | "%%%"word"%%%"
    attributes = "=>{" {"$"name ":" value [";"]} "}"

Dialect 2, in which a word or a value may be a ``$parameter``, and the word of an affix a quotation::

    expression = all {"|" all}
    all        = operand {operand}
    scope      = operand {number | affix | fuzzy | parameter}
    texts      = text

Dialect 1, which lacks KNN, comparisons and ``ismissing``, and in which an unknown field is no error::

    expression = any {any}
    any        = operand {"|" operand}
    scope      = any                       after a field
               | expression                after "~" up to the next one; after "-" up to "-", "~" or a quotation
    texts      = text | word word {word}   up to a stop word, or from the third word on up to a number

The scopes are irregular because those of Redis are. In both dialects, punctuation without a meaning separates words,
and a stop word is left out of the query. Parentheses add no depth to a list with one operator, such as ``((a|b)|c)|d``.

Guarantees: the length, the depth and the number of terms are bounded. Any wrong query raises RequestError.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from math import inf
from typing import Final, NamedTuple

from kvservice.errors import RequestError, SearchError
from kvservice.search.arguments import Arguments, count_in, number_in, shown, unsupported
from kvservice.search.content import Index
from kvservice.search.definitions import GEO, NUMERIC, TAG, TEXT, VECTOR
from kvservice.search.filters import (
    EVERYTHING,
    NOTHING,
    Column,
    Filter,
    Target,
    all_of,
    any_of,
    negated,
    optional,
    weighted,
)
from kvservice.search.query_conditions import (
    HAS_PUNCTUATION,
    NUMBER_1,
    NUMBER_2,
    TEXT_WORD,
    WORDS,
    parse_circle,
    parse_range,
    parse_tags,
    parse_text,
)
from kvservice.search.query_scanner import QUOTED, TERMS_MAX, Scanner, token
from kvservice.search.words import WORD, term_of, unescaped
from kvservice.search.work import Work

SCOPES_MAX: Final = 128
"""Of fields, minuses and tildes inside each other. Parsing one takes four frames of Python's stack."""
DEPTH_MAX: Final = 400
"""Of filters. A scope can have three: its negation, an "and" and an "or"."""
FLAT_DEPTH: Final = 4
"""What a query without parentheses can have: an "or" of an "and" of a phrase in several fields."""
ROWS_PER_LEVEL_BYTE: Final = 8
"""While a filter runs, each level of nesting may hold a set with a bit for every row."""
PARENTHESES_MAX: Final = TERMS_MAX
"""So many may be open, which allows for one around each operator."""
PARENTHESIS_BYTES: Final = 200
JOINED_PARTS_PER_UNIT: Final = 256
UNITS_PER_OPERAND: Final = 5
VECTOR_TUNING: Final = ("EF_RUNTIME", "EPSILON", "HYBRID_POLICY", "BATCH_SIZE", "SHARD_K_RATIO")

UNKNOWN_FIELD: Final = Filter(NOTHING.select)
"""In dialect 1 it matches nothing, and neither does its negation."""
type TextColumns = list[Column] | None
"""The fields in which words are looked for; None for all TEXT fields."""

_AFTER_EXPRESSION: Final = (b"", b")", b"=")
_STAR: Final = token(rb"([(\s]*+)\*([)\s]*+)(?==>|\Z)")
_NEAREST: Final = token(rb"=>\s*+\[\s*+(?i:KNN)\s++(\S++)\s++@(%b)([^\]]++)\]" % WORD)
_END: Final = token(rb"\Z")
_CLOSING_PARENTHESIS: Final = token(rb"\)")
_MINUS: Final = token(rb"-(?![0-9])")
_TILDE: Final = token(rb"~")
_MISSING: Final = token(rb"(?i:ismissing)\s*+\(\s*+@(%b)\s*+\)" % WORD)

_FIELDS: Final = token(rb"@(%b(?>\|%b){0,255}+)" % (WORD, WORD))
_OPENING_OF_TAGS: Final = token(rb":\s*+\{")
_IN_BRACKETS: Final = token(rb":\s*+\[([^\]]{1,4096}+)\]")
_SPACED_PARENTHESIS: Final = re.compile(rb"\(\s++")
_COMPARISON: Final = token(rb"([=!<>]=|[<>])\s*+([-+$\w.]++)")
_COLON: Final = token(rb":")
_NO_TEXT: Final = token(rb"[-(\s]*+(?:[\[{]|\Z)")

_OPENING_OF_ATTRIBUTES: Final = token(rb"=>\s*+\{")
_ATTRIBUTE: Final = token(rb"\$(\w++)\s*+:\s*+([^\s;}]++)[\s;]*+")
_CLOSING_BRACE: Final = token(rb"\}")

_WHOLE_NUMBER: Final = rb"%b%b|%b(?!%b)" % (HAS_PUNCTUATION, NUMBER_2, NUMBER_2, WORD)
_STAYS_IN_SCOPE_2: Final = token(rb"[*%%$]|(?:%b|%b)\*|%b" % (WORD, QUOTED, _WHOLE_NUMBER))
_ENDS_NEGATION_1: Final = token(rb'-(?![0-9])|[~"]')
_PLAIN_WORD: Final = token(rb"(%b)(?!\*)" % TEXT_WORD)
_NUMBER_1: Final = re.compile(NUMBER_1)


class _List(NamedTuple):
    """An "and" or an "or" that is no filter yet, because it may turn out to be a part of a longer one."""

    combine: Callable[[list[Filter]], Filter]
    parts: list[Filter]


type _Part = Filter | _List | None


class Query:
    """A parsed query. The methods that return None have found only stop words."""

    def __init__(
        self, text: bytes, index: Index, work: Work, parameters: Mapping[bytes, bytes], dialect: int, is_verbatim: bool
    ) -> None:
        self._scanner = Scanner(text, parameters, dialect, work)
        self._index = index
        self._work = work
        self._is_dialect_1 = dialect == 1
        self._is_verbatim = is_verbatim
        self._scopes = self._parentheses = 0
        self._all_text_columns: TextColumns = None
        self._vector_ranges: dict[Callable[..., object], Target] = {}
        """By the function of their filter, which parentheses do not change, so that their attributes find them."""
        self.distances: dict[bytes, Target] = {}
        """By the name under which the results have them."""
        self.has_arrays = dialect >= 3
        """Whether the matches of a path are shown as an array, of which the first value is compared."""
        self.filter = self._filter()
        self.nearest = self._nearest()
        """For KNN, the number of results and the name of their distance."""
        self._scanner.need(_END)

    def _filter(self) -> Filter:
        scanner = self._scanner
        if star := scanner.take(_STAR):
            if star[1].count(b"(") != star[2].count(b")"):
                raise scanner.syntax_error()
            return EVERYTHING
        if not scanner.peek():
            return NOTHING
        found = self._expression(None) or NOTHING
        if found.depth > DEPTH_MAX:
            raise RequestError(f"the operators of a query may be nested at most {DEPTH_MAX} levels deep")
        if found.depth > FLAT_DEPTH:
            self._work.hold(found.depth * len(self._index.keys) // ROWS_PER_LEVEL_BYTE)
        return found

    def _columns(self, names: list[bytes], kind: str | None, offset: int) -> list[Column]:
        """Return those of some fields that are indexed. They must be of a kind, if one is given."""
        schema = self._index.schema
        columns = []
        self._work.spend(len(names))
        for name in dict.fromkeys(names):
            position = schema.columns.get(name)
            if position is not None and kind in (None, schema.fields[position].kind):
                if "NOINDEX" not in schema.fields[position].flags:
                    columns.append(Column(self._index, position, self._work))
            elif not self._is_dialect_1:
                problem = "Unknown field" if position is None else f"Expected a {kind} field"
                raise SearchError(f"{problem} at offset {offset} near {shown(name)}")
        return columns

    # -- operators ----------------------------------------------------------------------------------------------------

    def _expression(self, columns: TextColumns, end: re.Pattern[bytes] | None = None) -> Filter | None:
        scanner = self._scanner
        return self._operands(columns, lambda after: after not in _AFTER_EXPRESSION and not (end and scanner.sees(end)))

    def _any(self, columns: TextColumns) -> Filter | None:
        """Parse what a field applies to in dialect 1."""
        return self._operands(columns, lambda after: after == b"|")

    def _scope(self, columns: TextColumns) -> Filter | None:
        """Parse what a field, a minus or a tilde applies to in dialect 2."""
        return self._operands(columns, lambda _after: bool(self._scanner.sees(_STAYS_IN_SCOPE_2)))

    def _operands(self, columns: TextColumns, goes_on: Callable[[bytes], bool]) -> Filter | None:
        """Parse operands with their operators and parentheses.

        Outside the parentheses, ``goes_on`` gets the byte after each operand. Libraries put parentheses around every
        operator, so a long list would be too deep for a recursion.
        """
        scanner = self._scanner
        # For the outside and each open parenthesis: the runs of operands that the stronger operator joins.
        levels: list[list[list[_Part]]] = [[[]]]
        while True:
            while scanner.peek() == b"(":
                self._open_parenthesis()
                levels.append([[]])
            levels[-1][-1].append(self._operand(columns))
            while len(levels) > 1 and scanner.peek() in _AFTER_EXPRESSION:
                closed = self._close_parenthesis(levels.pop())
                levels[-1][-1].append(closed)
            after = scanner.peek()
            if len(levels) == 1 and not goes_on(after):
                return _built(self._joined_runs(levels[0]))
            if after == b"|":
                scanner.skip()
            if (after == b"|") != self._is_dialect_1:
                levels[-1].append([])

    def _open_parenthesis(self) -> None:
        self._scanner.skip()
        self._parentheses += 1
        if self._parentheses > PARENTHESES_MAX:
            raise RequestError(f"the parentheses of a query may be nested at most {PARENTHESES_MAX} levels deep")
        self._work.hold(self._parentheses * PARENTHESIS_BYTES)
        self._work.spend(UNITS_PER_OPERAND)

    def _close_parenthesis(self, runs: list[list[_Part]]) -> _Part:
        self._scanner.need(_CLOSING_PARENTHESIS)
        self._parentheses -= 1
        found = self._joined_runs(runs)
        return self._with_all_attributes(_built(found)) if self._scanner.peek() == b"=" else found

    def _joined_runs(self, runs: list[list[_Part]]) -> _Part:
        stronger, weaker = (any_of, all_of) if self._is_dialect_1 else (all_of, any_of)
        return self._joined(weaker, [self._joined(stronger, run) for run in runs])

    def _joined(self, combine: Callable[[list[Filter]], Filter], parts: list[_Part]) -> _Part:
        self._work.spend(1)
        found = [part for part in parts if part is not None]
        if len(found) <= 1:
            return found[0] if found else None
        flat: list[Filter] = []
        for part in found:
            if isinstance(part, Filter):
                flat.append(part)
            else:
                self._work.spend(1 + len(part.parts) // JOINED_PARTS_PER_UNIT)
                flat += part.parts if part.combine is combine else [part.combine(part.parts)]
        return _List(combine, flat)

    def _operand(self, columns: TextColumns) -> Filter | None:
        """Parse an operand that does not begin with a parenthesis."""
        self._scopes += 1
        if self._scopes > SCOPES_MAX:
            raise RequestError(f"fields, minuses and tildes may be nested at most {SCOPES_MAX} levels deep")
        self._work.spend(UNITS_PER_OPERAND)
        scanner = self._scanner
        first = scanner.peek()
        if first == b"@":
            found = self._condition()
        elif first == b"~":
            scanner.skip()
            found = self._optional(columns)
        elif scanner.take(_MINUS):
            found = self._negation(columns)
        elif self._is_dialect_1:
            found = self._texts(columns)
        elif name := scanner.take(_MISSING):
            found = self._missing(scanner.value_of(name[1]), name.start(1) - 1)
        else:
            found = self._text(columns)
        self._scopes -= 1
        return self._with_all_attributes(found)

    def _negation(self, columns: TextColumns) -> Filter | None:
        self._scanner.count(b"-")
        part = self._expression(columns, _ENDS_NEGATION_1) if self._is_dialect_1 else self._scope(columns)
        if part is None or part is UNKNOWN_FIELD:
            return part
        return negated(part, self._work)

    def _optional(self, columns: TextColumns) -> Filter | None:
        self._scanner.count(b"~")
        part = self._expression(columns, _TILDE) if self._is_dialect_1 else self._scope(columns)
        return None if part is None else optional(part, self._work)

    # -- attributes ---------------------------------------------------------------------------------------------------

    def _attributes(self) -> list[tuple[bytes, bytes]]:
        """Parse names and values up to the closing brace."""
        attributes = []
        self._work.spend(UNITS_PER_OPERAND)
        while not self._scanner.take(_CLOSING_BRACE):
            name, value = self._scanner.need(_ATTRIBUTE).groups()
            self._scanner.count(b"")
            attributes.append((name, value))
        return attributes

    def _with_all_attributes(self, part: Filter | None) -> Filter | None:
        while self._scanner.peek() == b"=" and self._scanner.take(_OPENING_OF_ATTRIBUTES):
            part = self._with_attributes(part)
        return part

    def _with_attributes(self, part: Filter | None) -> Filter | None:
        target = None if part is None else self._vector_ranges.get(part.select)
        vector_options = []
        for name, value in self._attributes():
            if name.lower() == b"weight":
                weight = self._weight(value)
                if part is not None:
                    part = weighted(part, weight)
            elif target is not None:
                vector_options += [name, value]
            else:
                raise unsupported(f"the query attribute ${shown(name)}")
        if target is not None:
            self._name_distance(target, vector_options, b"")
        return part

    def _weight(self, word: bytes) -> float:
        text = self._scanner.value_of(word)
        weight = number_in(text)
        if weight is None or not 0 <= weight < inf:
            raise SearchError(f"Invalid value ({shown(text)}) for `weight`")
        return weight

    # -- conditions ---------------------------------------------------------------------------------------------------

    def _text(self, columns: TextColumns) -> Filter | None:
        schema = self._index.schema
        if columns is None:
            if self._all_text_columns is None:
                names = [field.name for field in schema.definition.fields if field.kind == TEXT]
                self._all_text_columns = self._columns(names, TEXT, 0)
            columns = self._all_text_columns
        return parse_text(self._scanner, columns, schema.stop_words, self._is_verbatim)

    def _texts(self, columns: TextColumns) -> Filter | None:
        """Parse a text, or a run of plain words, which is one operand in dialect 1."""
        parts: list[_Part] = []
        while self._scanner.peek() and (word := self._scanner.sees(_PLAIN_WORD)):
            is_stop_word = term_of(unescaped(word[1])) in self._index.schema.stop_words
            if is_stop_word or (len(parts) >= 2 and _NUMBER_1.fullmatch(word[1])):
                break
            parts.append(self._text(columns))
        return _built(self._joined(all_of, parts)) if parts else self._text(columns)

    def _condition(self) -> Filter | None:
        scanner = self._scanner
        fields = scanner.need(_FIELDS)
        names = [*map(unescaped, WORDS.findall(fields[1]))]
        offset = fields.start()
        found: Filter | None
        if scanner.take(_OPENING_OF_TAGS):
            columns = self._columns(names, TAG, offset)
            found = parse_tags(scanner, columns)
        elif brackets := scanner.take(_IN_BRACKETS):
            words = _SPACED_PARENTHESIS.sub(b"(", brackets[1]).replace(b",", b" ").split()
            if len(words) in (1, 2):
                columns = self._columns(names, NUMERIC, offset)
                found = any_of([parse_range(scanner, column, words[0], words[-1]) for column in columns])
            elif len(words) == 3 and words[0].upper() == b"VECTOR_RANGE":
                columns = self._columns(names, VECTOR, offset)
                found = self._vector_range(columns, radius=words[1], vector=words[2])
            elif len(words) == 4:
                columns = self._columns(names, GEO, offset)
                found = any_of([parse_circle(scanner, column, words) for column in columns])
            else:
                raise scanner.syntax_error()
        elif not self._is_dialect_1 and (comparison := scanner.take(_COMPARISON)):
            columns = self._columns(names, NUMERIC, offset)
            found = any_of([self._compared(column, *comparison.groups()) for column in columns])
        else:
            scanner.need(_COLON)
            if scanner.sees(_NO_TEXT):
                raise scanner.syntax_error()
            columns = self._columns(names, TEXT, offset)
            found = self._any(columns) if self._is_dialect_1 else self._scope(columns)
        return UNKNOWN_FIELD if self._is_dialect_1 and not columns else found

    def _compared(self, column: Column, operator: bytes, number: bytes) -> Filter:
        bound = number if operator.endswith(b"=") else b"(" + number
        lower = b"-inf" if operator.startswith(b"<") else bound
        upper = b"inf" if operator.startswith(b">") else bound
        found = parse_range(self._scanner, column, lower, upper)
        return negated(found, self._work) if operator == b"!=" else found

    def _missing(self, name: bytes, offset: int) -> Filter:
        columns = self._columns([name], None, offset)
        if not (columns and "INDEXMISSING" in columns[0].field.flags):
            text = "'ismissing' requires defining the field with 'INDEXMISSING'"
            raise SearchError(f"{text} at offset {offset} near {shown(name)}")
        return columns[0].missing()

    # -- vectors ------------------------------------------------------------------------------------------------------

    def _vector_range(self, columns: list[Column], radius: bytes, vector: bytes) -> Filter:
        targets = [column.target(self._scanner.value_of(vector)) for column in columns]
        found = any_of([target.within(self._scanner.number_of(radius)) for target in targets])
        if targets:
            self._vector_ranges[found.select] = targets[0]
        return found

    def _nearest(self) -> tuple[int, bytes] | None:
        scanner = self._scanner
        found = None if self._is_dialect_1 else scanner.take(_NEAREST)
        if found is None:
            return None
        count = count_in(scanner.value_of(found[1]))
        field_name = unescaped(found[2])
        columns = self._columns([field_name], VECTOR, found.start(2) - 1)
        if count is None or not columns or found[3].isspace():
            raise scanner.syntax_error("KNN needs a count, an indexed field and a vector")
        vector, *options = found[3].split()
        target = columns[0].target(scanner.value_of(vector))
        if scanner.take(_OPENING_OF_ATTRIBUTES):
            for attribute in self._attributes():
                options.extend(attribute)
        name = self._name_distance(target, options, b"__%b_score" % field_name)
        if not name:
            raise scanner.syntax_error("the name of the distance is empty")
        return count, name

    def _name_distance(self, target: Target, options: list[bytes], name: bytes) -> bytes:
        """Read the options of a vector query. Return the name of its distance, for which ``name`` is the default."""
        arguments = Arguments(options)
        while arguments:
            option = arguments.keyword("AS", "YIELD_DISTANCE_AS", *VECTOR_TUNING)
            if not option:
                raise unsupported(f"the vector option {shown(arguments.word())}")
            value = self._scanner.value_of(arguments.word(option))
            if option not in VECTOR_TUNING:
                name = value
        if name in self._index.schema.columns or name in self.distances:
            raise SearchError(f"Property `{shown(name)}` already exists in schema")
        if name:
            self.distances[name] = target
        return name


def _built(part: _Part) -> Filter | None:
    return part.combine(part.parts) if isinstance(part, _List) else part
