"""Parses the expressions of APPLY and FILTER into functions of a result's properties.

    expression = both ("||" both)*
    both       = comparison ("&&" comparison)*
    comparison = sum (("==" | "!=" | "<" | "<=" | ">" | ">=") sum)*
    sum        = product (("+" | "-") product)*
    product    = operand (("*" | "/") operand)*
    operand    = number | quoted text | @property | "exists(" @property ")" | "(" expression ")" | ("!" | "-") operand

A condition is 1 or 0, and 0, the empty text and null count as false. As in Redis, it is an error to use a property that
a result lacks, except in ``exists``.

Guarantees: parsing and evaluating pause, and their depth is bounded. Any wrong expression raises RequestError.
Leaves to the caller: bounding the length.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable
from math import inf
from typing import Final

from kvservice.errors import RequestError, SearchError
from kvservice.search.arguments import number_in, shown, unsupported
from kvservice.search.words import unescaped
from kvservice.search.work import Work

Value = float | bytes | None
"""None is JSON's null, or the value of a group whose members lack the property."""
Properties = dict[bytes, Value]
Expression = Callable[[Properties], Value]

DEPTH_MAX: Final = 16
"""Each level takes a dozen frames of Python's stack."""
UNITS_PER_TOKEN: Final = 3
COMPARED_BYTES_PER_UNIT: Final = 8192

_TOKEN: Final = re.compile(
    rb"""\s*+(?P<token>
        (?P<text>"(?>[^"\\]++|\\.)*+"|'(?>[^'\\]++|\\.)*+')
        | (?P<property>@(?>[\w\x80-\xff]++|\\.)++)
        | (?P<function>[A-Za-z_]\w*+)\s*+\(
        | [0-9.]++(?:[eE][-+]?[0-9]++)?
        | \$?\w++ | [=!<>]= | && | \|\| | . | \Z
    )""",
    re.VERBOSE | re.DOTALL,
)
_COMPARISONS: Final = {
    b"==": operator.eq, b"!=": operator.ne, b"<": operator.lt, b"<=": operator.le, b">": operator.gt,
    b">=": operator.ge,
}  # fmt: skip
_ARITHMETIC: Final[dict[bytes, Callable[[float, float], float]]] = {
    b"+": operator.add,
    b"-": operator.sub,
    b"*": operator.mul,
    b"/": lambda dividend, divisor: dividend / divisor if divisor else dividend * inf,
}


def parse_expression(text: bytes, work: Work) -> tuple[Expression, list[bytes]]:
    """Return an expression as a function, and the names of the properties that it uses."""
    parser = _Parser(text, work)
    expression = parser.expression(end=b"")
    return expression, [*parser.names]


def as_number(value: Value) -> float | None:
    """Return the number that a value is or spells, if any."""
    return number_in(value) if isinstance(value, bytes) else value


class _Parser:
    """A recursive descent, with one method for each rule of the grammar."""

    def __init__(self, text: bytes, work: Work) -> None:
        self.names: dict[bytes, None] = {}
        self._work = work
        self._tokens = _TOKEN.finditer(text)
        self._next = next(self._tokens)
        self._depth = 0

    def expression(self, end: bytes) -> Expression:
        """Parse an expression, and the token that must follow it."""
        parsed = self._logic(b"||", self._both, ends_at=True)
        self._expect(end)
        return parsed

    def _take(self) -> re.Match[bytes]:
        """Return the next token. At the end of the text it is empty."""
        self._work.spend(UNITS_PER_TOKEN)
        taken = self._next
        self._next = next(self._tokens, taken)
        return taken

    def _expect(self, token: bytes) -> None:
        found = self._take()
        if found["token"] != token:
            raise _unexpected(found)

    def _both(self) -> Expression:
        return self._logic(b"&&", self._comparison, ends_at=False)

    def _comparison(self) -> Expression:
        return self._chain(tuple(_COMPARISONS), self._sum)

    def _sum(self) -> Expression:
        return self._chain((b"+", b"-"), self._product)

    def _product(self) -> Expression:
        return self._chain((b"*", b"/"), self._operand)

    def _logic(self, sign: bytes, parse_part: Callable[[], Expression], *, ends_at: bool) -> Expression:
        """Parse parts that are evaluated only until one of them has the truth value ``ends_at``."""
        work, parts = self._work, [parse_part()]
        while self._next["token"] == sign:
            self._take()
            parts.append(parse_part())

        def evaluate(properties: Properties) -> Value:
            for part in parts:
                work.spend(1)
                if bool(part(properties)) == ends_at:
                    return float(ends_at)
            return float(not ends_at)

        return evaluate if len(parts) > 1 else parts[0]

    def _chain(self, signs: tuple[bytes, ...], parse_part: Callable[[], Expression]) -> Expression:
        """Parse parts that are combined from left to right. A loop keeps the stack flat, however many there are."""
        work, first = self._work, parse_part()
        rest: list[tuple[bytes, Expression]] = []
        while self._next["token"] in signs:
            rest.append((self._take()["token"], parse_part()))

        def evaluate(properties: Properties) -> Value:
            result = first(properties)
            for sign, part in rest:
                result = _combined(result, sign, part(properties), work)
            return result

        return evaluate if rest else first

    def _operand(self) -> Expression:
        found = self._take()
        if found["token"] in (b"(", b"!", b"-"):
            return self._nested(found["token"])
        if found["function"]:
            return self._function(found["function"])
        if found["property"]:
            return _property(self._name_in(found))
        literal = unescaped(found["text"][1:-1]) if found["text"] else number_in(found["token"])
        if literal is None:
            raise _unexpected(found)
        return lambda _properties: literal

    def _nested(self, sign: bytes) -> Expression:
        if self._depth == DEPTH_MAX:
            raise RequestError(f"an expression may be nested at most {DEPTH_MAX} levels deep")
        self._depth += 1
        inner = self.expression(end=b")") if sign == b"(" else self._operand()
        self._depth -= 1
        if sign == b"(":
            return inner

        def evaluate(properties: Properties) -> Value:
            self._work.spend(1)
            value = inner(properties)
            return float(not value) if sign == b"!" else -_number(value)

        return evaluate

    def _function(self, function: bytes) -> Expression:
        if function.lower() != b"exists":
            raise unsupported(f"the function {shown(function)}")
        name = self._name_in(self._take())
        self._expect(b")")
        return lambda properties: float(name in properties)

    def _name_in(self, found: re.Match[bytes]) -> bytes:
        if not found["property"]:
            raise _unexpected(found)
        name = unescaped(found["property"].removeprefix(b"@"))
        self.names[name] = None
        return name


def _unexpected(found: re.Match[bytes]) -> RequestError:
    token = found["token"]
    if token in (b"^", b"%", b"NULL") or token.startswith(b"$"):
        return unsupported(f"`{shown(token)}` in an expression")
    return SearchError(f"Syntax error at offset {found.start('token')} near '{shown(token)}'")


def _property(name: bytes) -> Expression:
    def evaluate(properties: Properties) -> Value:
        if name not in properties:
            advice = f"consider using EXISTS if applicable for {shown(name)}"
            raise SearchError(f"Could not find the value for a parameter name, {advice}")
        return properties[name]

    return evaluate


def _number(value: Value) -> float:
    number = as_number(value)
    if number is None:
        raise SearchError("Could not convert value to a number")
    return number


def _combined(left: Value, sign: bytes, right: Value, work: Work) -> float:
    work.spend(1)
    if sign in _ARITHMETIC:
        return _ARITHMETIC[sign](_number(left), _number(right))
    compare = _COMPARISONS[sign]
    if left is None or right is None:
        # Null is less than every other value, as in SORTBY.
        return float(compare(left is not None, right is not None))
    if isinstance(left, bytes) and isinstance(right, bytes):
        work.spend(min(len(left), len(right)) // COMPARED_BYTES_PER_UNIT)
        return float(compare(left, right))
    if sign in (b"==", b"!=") and None in (as_number(left), as_number(right)):
        # A text that spells no number equals none.
        return float(sign == b"!=")
    return float(compare(_number(left), _number(right)))
