"""The expressions of APPLY and FILTER: properties, literals, arithmetic, comparisons, logic and ``exists``."""

from __future__ import annotations

import operator
import re
from collections.abc import Callable
from math import inf
from typing import Any, Final

from kvservice.errors import RequestError, SearchError
from kvservice.search.arguments import number_in, shown, unsupported
from kvservice.search.rows import unescaped

Record = dict[bytes, Any]
"""The properties of one result. Each is a float, a text, a list or None."""
Expression = Callable[[Record], Any]

EXPRESSION_BYTES_MAX: Final = 32 * 1024
DEPTH_MAX: Final = 16
_TOKEN: Final = re.compile(rb"""(["'])(?>\\.|(?!\1)[^\\])*+\1|[0-9.]++(?:e[-+]?[0-9]++)?|@?\w++|[=!<>]=|&&|\|\||\S""")
_LEVELS: Final = [each.split() for each in (b"||", b"&&", b"== != < <= > >=", b"+ -", b"* /")]
_COMPARISONS: Final = dict(zip(_LEVELS[2], operator.attrgetter("eq", "ne", "lt", "le", "gt", "ge")(operator)))
_ARITHMETIC: Final = {
    b"+": operator.add,
    b"-": operator.sub,
    b"*": operator.mul,
    b"/": lambda a, b: a / b if b else a * inf,
}


def as_number(value: Any) -> float | None:
    """Return the number that a property is or spells."""
    return value if type(value) is float else number_in(value) if type(value) is bytes else None


def _combined(sign: bytes, left: Any, right: Any) -> float:
    if sign in _COMPARISONS and (left is None or right is None):
        return float(sign == b"!=")
    if sign in _ARITHMETIC or not (type(left) is type(right) is bytes):
        if (left := as_number(left)) is None or (right := as_number(right)) is None:
            raise SearchError("Could not convert value to a number")
    return float((_ARITHMETIC.get(sign) or _COMPARISONS[sign])(left, right))


def parse_expression(text: bytes, property_of: Callable[[bytes], bytes]) -> Expression:
    """Return an expression as a function. ``property_of`` checks a name, and returns it without its ``@``."""
    if len(text) > EXPRESSION_BYTES_MAX:
        raise RequestError(f"an expression may have at most {EXPRESSION_BYTES_MAX} bytes")
    tokens = [b"", *reversed([found[0] for found in _TOKEN.finditer(text)])]

    def until(end: bytes, depth: int) -> Expression:
        found = chain(0, depth)
        if (token := tokens.pop()) != end:
            raise unsupported(f"`{shown(token)}` at this place of an expression")
        return found

    def chain(level: int, depth: int) -> Expression:
        if level == len(_LEVELS):
            return operand(depth + 1)
        first, rest = chain(level + 1, depth), []
        while tokens[-1] in _LEVELS[level]:
            rest.append((tokens.pop(), chain(level + 1, depth)))

        def value(record: Record) -> Any:
            if level < 2:
                return float((all if level else any)(part(record) for _sign, part in [(b"", first), *rest]))
            result = first(record)
            for sign, part in rest:
                result = _combined(sign, result, part(record))
            return result

        return value if rest else first

    def operand(depth: int) -> Expression:
        if depth > DEPTH_MAX or not (token := tokens.pop()):
            raise SearchError("Syntax error: the expression is incomplete, or nested too deeply")
        if token == b"(":
            return until(b")", depth)
        if token in (b"!", b"-", b"exists"):
            inner = operand(depth + 1)
            if token == b"-":
                return lambda record: _combined(b"-", 0.0, inner(record))
            return lambda record: float(not inner(record) if token == b"!" else inner(record) is not None)
        if token.startswith(b"@"):
            return operator.methodcaller("get", property_of(token))
        if (literal := unescaped(token[1:-1]) if token[0] in b"\"'" and token[1:] else number_in(token)) is None:
            raise unsupported(f"`{shown(token)}` in an expression")
        return lambda _record: literal

    return until(b"", 0)
