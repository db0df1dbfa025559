"""Parses the expressions of APPLY and FILTER into functions of a result's properties.

    expression = both ("||" both)*
    both       = comparison ("&&" comparison)*
    comparison = sum (("==" | "!=" | "<" | "<=" | ">" | ">=") sum)*
    sum        = product (("+" | "-") product)*
    product    = operand (("*" | "/") operand)*
    operand    = number | quoted text | @property | "exists(" @property ")" | "(" expression ")" | ("!" | "-") operand

A condition is 1 or 0, and 0, the empty text and null count as false. As in Redis, it is an error to use a property that
a result lacks, except in ``exists``. Operators that apply from left to right add no depth, even with parentheses as
in ``((a || b) || c) || d``.

Guarantees: parsing and evaluating pause, and their depth is bounded. Any wrong expression raises RequestError.
Leaves to the caller: bounding the length.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from kvservice.errors import RequestError, SearchError
from kvservice.search.arguments import number_in, shown, unsupported
from kvservice.search.words import unescaped
from kvservice.search.work import Work

Value = float | bytes | None
"""None is JSON's null, or the value of a group whose members lack the property."""


class Matches(NamedTuple):
    """What a path gives in dialect 3."""

    first: Value
    """What steps compute with."""
    text: bytes
    """What a reply shows: the JSON array of all matches."""


Property = Value | Matches
Properties = dict[bytes, Property]
Expression = Callable[[Properties], Property]
"""Only one that is just a property can return Matches."""

DEPTH_MAX: Final = 128
"""Of operators whose operand is to their right. Each takes a frame of Python's stack."""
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
_PRECEDENCE: Final = {b"||": 1, b"&&": 2, **dict.fromkeys(_COMPARISONS, 3), b"+": 4, b"-": 4, b"*": 5, b"/": 5}
_OPENING, _PREFIX = 0, 6
"""The precedence of an open parenthesis, and that of a sign before an operand."""


def parse_expression(text: bytes, work: Work) -> tuple[Expression, list[bytes]]:
    """Return an expression as a function, and the names of the properties that it uses."""
    parser = _Parser(text, work)
    return parser.expression().evaluate, [*parser.names]


def value_of(found: Property) -> Value:
    """Return what steps compute with. Hot path."""
    return found.first if isinstance(found, Matches) else found


def as_number(value: Value) -> float | None:
    """Return the number that a value is or spells, if any."""
    return number_in(value) if isinstance(value, bytes) else value


class _Chain:
    """An operand, and the operators that are applied to it in turn. A loop keeps the stack flat."""

    __slots__ = ("_depth", "_first", "_rest", "_work")

    def __init__(self, first: Expression, work: Work) -> None:
        self._first, self._work = first, work
        self._rest: list[tuple[bytes, _Chain | None]] = []
        self._depth = 0

    def add(self, sign: bytes, right: _Chain | None) -> None:
        """Apply one more operator. Without a right operand, it is the "!" or "-" before all that the chain has."""
        self._work.spend(1)
        self._rest.append((sign, right))
        if right is not None:
            self._depth = max(self._depth, 1 + right._depth)
            if self._depth > DEPTH_MAX:
                raise RequestError(f"an expression may be nested at most {DEPTH_MAX} levels deep")

    def evaluate(self, properties: Properties) -> Property:
        """Return the value for a result."""
        if not self._rest:
            return self._first(properties)
        result, work = value_of(self._first(properties)), self._work
        for sign, right in self._rest:
            work.spend(1)
            if right is None:
                result = float(not result) if sign == b"!" else -_number(result)
            elif sign == b"||":
                result = float(bool(result or value_of(right.evaluate(properties))))
            elif sign == b"&&":
                result = float(bool(result and value_of(right.evaluate(properties))))
            else:
                result = _combined(result, sign, value_of(right.evaluate(properties)), work)
        return result


class _Parser:
    """Dijkstra's shunting-yard algorithm, which needs no recursion for parentheses."""

    def __init__(self, text: bytes, work: Work) -> None:
        self.names: dict[bytes, None] = {}
        self._work = work
        self._tokens = _TOKEN.finditer(text)
        self._next = next(self._tokens)
        self._operands: list[_Chain] = []
        self._waiting: list[tuple[int, bytes]] = []
        """The operators and parentheses whose right side has not ended, each after its precedence."""

    def expression(self) -> _Chain:
        """Parse the whole text."""
        while True:
            while (found := self._take())["token"] in (b"(", b"!", b"-"):
                self._waiting.append((_OPENING if found["token"] == b"(" else _PREFIX, found["token"]))
            self._operands.append(_Chain(self._operand(found), self._work))
            while (sign := (found := self._take())["token"]) not in _PRECEDENCE:
                self._apply_from(_OPENING + 1)
                if sign != (b")" if self._waiting else b""):
                    raise _unexpected(found)
                if not self._waiting:
                    return self._operands.pop()
                self._waiting.pop()
            self._apply_from(_PRECEDENCE[sign])
            self._waiting.append((_PRECEDENCE[sign], sign))

    def _apply_from(self, precedence_min: int) -> None:
        """Give the waiting operators with at least some precedence their operands."""
        while self._waiting and self._waiting[-1][0] >= precedence_min:
            precedence, sign = self._waiting.pop()
            right = None if precedence == _PREFIX else self._operands.pop()
            self._operands[-1].add(sign, right)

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

    def _operand(self, found: re.Match[bytes]) -> Expression:
        if found["function"]:
            return self._function(found["function"])
        if found["property"]:
            return _property(self._name_in(found))
        literal = unescaped(found["text"][1:-1]) if found["text"] else number_in(found["token"])
        if literal is None:
            raise _unexpected(found)
        return lambda _properties: literal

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
    def evaluate(properties: Properties) -> Property:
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
