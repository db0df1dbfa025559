"""INCREX: a counter with bounds and an expiry time.

Guarantees: errors are raised before anything changes, in the order of Redis. An increment that is out of bounds changes
neither the value nor its expiry time, and creates no key.
Reference: the Redis command page of INCREX.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from kvservice.commands.base import long_double
from kvservice.commands.base.arguments import NOT_A_FLOAT, SYNTAX_ERROR, UNIT_MS, expiry_of_option, integer
from kvservice.commands.base.collections import dropped
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.long_double import LongDouble
from kvservice.commands.base.lookup import current_string, number_text_of
from kvservice.errors import RequestError
from kvservice.keyspace.events import GENERIC, STRING
from kvservice.keyspace.values import INT64_MAX, INT64_MIN
from kvservice.protocol.reply import PrintedDouble, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context

_AMOUNTS: Final = frozenset({b"BYINT", b"BYFLOAT"})
_LIFETIMES: Final = frozenset({b"PERSIST", *UNIT_MS})
_EXCLUDED_BY: Final = {
    **dict.fromkeys(_AMOUNTS, _AMOUNTS),
    **dict.fromkeys(UNIT_MS, _LIFETIMES),
    b"PERSIST": _LIFETIMES | {b"ENX"},
    b"ENX": frozenset({b"ENX", b"PERSIST"}),
    **{word: frozenset({word}) for word in (b"LBOUND", b"UBOUND", b"SATURATE")},
}
"""Each option, with those that must not come before it."""
_WITHOUT_OPERAND: Final = (b"PERSIST", b"ENX", b"SATURATE")

Options = dict[bytes, bytes]

command = CommandGroup("string")


class _Outcome(NamedTuple):
    """What an increment comes to."""

    reply: Reply
    value: int | bytes | None
    """What to store; None if the increment is out of bounds."""


class _Integers:
    """An increment of a 64-bit integer."""

    event = b"incrby"

    def __init__(self, options: Options) -> None:
        self._amount = _integer("Increment", options.get(b"BYINT", b"1"))
        self._lowest = _integer("LBOUND", options[b"LBOUND"]) if b"LBOUND" in options else INT64_MIN
        self._highest = _integer("UBOUND", options[b"UBOUND"]) if b"UBOUND" in options else INT64_MAX
        _check_bounds(self._lowest > self._highest)

    def add_to(self, text: bytes, *, saturates: bool) -> _Outcome:
        current = integer(text)
        total = min(max(current + self._amount, self._lowest), self._highest)
        if total != current + self._amount and not saturates:
            return _Outcome([current, 0], None)
        if not INT64_MIN <= total - current <= INT64_MAX:
            raise RequestError("applied increment would overflow")
        return _Outcome([total, total - current], total)


class _Float:
    """A long double, or an infinity."""

    __slots__ = ("finite", "infinite_sign")

    def __init__(self, finite: LongDouble | None, is_negative: bool = False) -> None:
        self.finite = finite
        self.infinite_sign = 0 if finite is not None else -1 if is_negative else 1

    @classmethod
    def parse(cls, text: bytes, refusal: str) -> _Float:
        try:
            return cls(long_double.parse(text), text.startswith(b"-"))
        except ValueError:
            raise RequestError(refusal) from None

    def __gt__(self, other: _Float) -> bool:
        if self.finite is None or other.finite is None:
            return self.infinite_sign > other.infinite_sign
        # Rounding keeps the sign of a difference. One that is too large has the sign of the first number.
        return (long_double.add(self.finite, long_double.negated(other.finite)) or self.finite).mantissa > 0


_LOWEST: Final = _Float(long_double.negated(long_double.LARGEST))
_HIGHEST: Final = _Float(long_double.LARGEST)


class _Floats:
    """An increment of a long double."""

    event = b"incrbyfloat"

    def __init__(self, options: Options) -> None:
        self._amount = _float_amount(options[b"BYFLOAT"])
        lowest, highest = options.get(b"LBOUND"), options.get(b"UBOUND")
        self._lowest = _LOWEST if lowest is None else _Float.parse(lowest, "LBOUND is not a valid float")
        self._highest = _HIGHEST if highest is None else _Float.parse(highest, "UBOUND is not a valid float")
        _check_bounds(self._lowest > self._highest)

    def add_to(self, text: bytes, *, saturates: bool) -> _Outcome:
        current = _Float.parse(text, NOT_A_FLOAT).finite
        if current is None:
            raise RequestError("value cannot be Infinity")
        total = _Float(long_double.add(current, self._amount), self._amount.mantissa < 0)
        if total.finite is None or self._lowest > total or total > self._highest:
            if not saturates:
                return _Outcome([_printed(current), _printed(long_double.ZERO)], None)
            total = self._lowest if self._highest > total else self._highest
        applied = None if total.finite is None else long_double.add(total.finite, long_double.negated(current))
        if total.finite is None or applied is None:
            raise RequestError("applied increment would be Infinity")
        printed = _printed(total.finite)
        return _Outcome([printed, _printed(applied)], printed.text)


def _integer(name: str, text: bytes) -> int:
    return integer(text, f"{name} is not an integer or out of range")


def _float_amount(text: bytes) -> LongDouble:
    amount = _Float.parse(text, "Increment is not a valid float").finite
    if amount is None:
        raise RequestError("BYFLOAT increment cannot be Infinity")
    return amount


def _check_bounds(are_reversed: bool) -> None:
    if are_reversed:
        raise RequestError("LBOUND can't be greater than UBOUND")


def _printed(number: LongDouble) -> PrintedDouble:
    return PrintedDouble(long_double.text_of_number(number))


def _options_of(args: Args) -> Options:
    """Return the options with their operands. Raise RequestError."""
    options: Options = {}
    words = iter(args[2:])
    for given in words:
        word = given.upper()
        operand = b"" if word in _WITHOUT_OPERAND else next(words, None)
        if word not in _EXCLUDED_BY or operand is None or not _EXCLUDED_BY[word].isdisjoint(options):
            raise RequestError(SYNTAX_ERROR)
        # Redis reports a wrong increment before a syntax error that comes after it.
        if word == b"BYINT":
            _integer("Increment", operand)
        elif word == b"BYFLOAT":
            _float_amount(operand)
        options[word] = operand
    return options


def _expiry_time(ctx: Context, options: Options) -> int | None:
    """Return the expiry time that the options ask for, or None. Raise RequestError."""
    for word in options:
        if word in UNIT_MS:
            return expiry_of_option(ctx, word, options[word], "increx")
    if b"ENX" in options:
        raise RequestError("ENX flag requires an expiration")
    return None


@command(
    "increx key:0 [increment<BYFLOAT=float:double | BYINT=integer:integer>] [SATURATE] [LBOUND=lowerbound] "
    "[UBOUND=upperbound] [expiration<EX=seconds:integer | PX=milliseconds:integer | EXAT=unix-time-seconds:unix-time | "
    "PXAT=unix-time-milliseconds:unix-time | PERSIST>] [ENX]", "write denyoom fast", keys="RW access update",
    since="8.8.0",
)  # fmt: skip
def increx(ctx: Context, args: Args) -> Reply:
    """Adds to a number within bounds, and sets when it expires.

    The reply is the new value and the increment that was applied.
    """
    key, db = args[1], ctx.db
    options = _options_of(args)
    increment = _Floats(options) if b"BYFLOAT" in options else _Integers(options)
    expiry_ms = _expiry_time(ctx, options)
    current = current_string(ctx, key)
    text = number_text_of(current)
    reply, value = increment.add_to(text, saturates=b"SATURATE" in options)
    if value is None:
        return reply
    if b"ENX" in options and db.expiry_of(key) is not None:
        expiry_ms = None
    if expiry_ms is not None and ctx.clock.is_due(expiry_ms):
        dropped(ctx, key)
        return reply
    db.put(key, value)
    event = b""
    if expiry_ms is not None:
        db.set_expiry(key, expiry_ms)
        event = b"expire"
    elif b"PERSIST" in options and db.persist(key):
        event = b"persist"
    if event:
        db.count_changes(-1)  # Redis counts the value and its expiry time as one change.
    if ctx.on_event is not None:
        ctx.on_event(STRING, increment.event, key)
        if event:
            ctx.on_event(GENERIC, event, key)
    return reply
