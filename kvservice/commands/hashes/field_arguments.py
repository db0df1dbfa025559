# cython: nonecheck=True, annotation_typing=False
"""Parses the arguments of the commands that name hash fields after ``FIELDS numfields``.

Guarantees: errors have the texts and the order of Redis 8.8, which accepts options before and after the fields.
Reference: the Redis command pages of HEXPIRE, HGETEX and HSETEX; Valkey's of HSETEX for NX and XX.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.absolute_times import check_time
from kvservice.commands.base.arguments import SYNTAX_ERROR, integer, upper
from kvservice.errors import RequestError
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.structures.expiring_hash import DEADLINE_MAX_MS

FIELDS: Final = b"FIELDS"
COUNT_MAX: Final = (1 << 31) - 1
UNITS: Final = {b"EX": (1000, True), b"PX": (1, True), b"EXAT": (1000, False), b"PXAT": (1, False)}
"""For each option with a time: the milliseconds of its unit, and whether it is relative."""
CONDITIONS: Final = frozenset({b"NX", b"XX", b"GT", b"LT"})


def deadline_in(ctx: Context, args: Args, at: int, unit: bytes) -> int:
    """Parse a time in one of the ``UNITS`` as a deadline in ms. Raise RequestError."""
    number = integer(args[at])
    if number < 0:
        raise RequestError("invalid expire time, must be >= 0")
    unit_ms, is_relative = UNITS[unit]
    deadline_ms = number * unit_ms + (ctx.clock.now_ms if is_relative else 0)
    if deadline_ms > DEADLINE_MAX_MS:
        raise RequestError(f"invalid expire time in '{args[0].decode().lower()}' command")
    if not is_relative:
        check_time(ctx, deadline_ms)
    return deadline_ms


def only_fields(args: Args) -> Args:
    """Return the fields of ``command key FIELDS numfields field …``. Raise RequestError."""
    if upper(args[2]) != FIELDS:
        raise RequestError("Mandatory argument FIELDS is missing or not at the right position")
    invalid = "Number of fields must be a positive integer"
    count = integer(args[3], invalid)
    if count < 1:
        raise RequestError(invalid)
    if count != len(args) - 4:
        raise RequestError("The `numfields` parameter must match the number of arguments")
    return args[4:]


def _counted(args: Args, at: int, width: int, invalid: str) -> Args:
    """Return the arguments that the count at ``at`` announces, ``width`` for each field."""
    count = integer(args[at], invalid)
    if not 1 <= count <= COUNT_MAX:
        raise RequestError(invalid)
    if at + count * width >= len(args):
        raise RequestError("wrong number of arguments")
    return args[at + 1 : at + 1 + count * width]


class _Options:
    """FIELDS with its arguments, between options that a subclass parses."""

    def _parse(self, args: Args, at: int) -> None:
        self.fields: Args = ()
        """The arguments after FIELDS and its count: for HSETEX, alternating fields and values."""
        while at < len(args):
            word = upper(args[at])
            if word != FIELDS:
                length = self._option_at(args, at, word)
                if not length:
                    shown = args[at].partition(b"\0")[0].decode("utf-8", "surrogateescape")
                    raise RequestError(f"unknown argument: {shown}")
                at += length
            elif self.fields:
                raise RequestError("FIELDS keyword specified multiple times")
            else:
                self.fields = self._fields_at(args, at + 1)
                at += 2 + len(self.fields)
        if not self.fields:
            raise RequestError("missing FIELDS argument")

    def _fields_at(self, args: Args, at: int) -> Args:
        """Return the arguments that the count at a position announces."""
        raise NotImplementedError

    def _option_at(self, args: Args, at: int, word: bytes) -> int:
        """Parse an option; return its number of arguments, or 0 if it is unknown."""
        raise NotImplementedError


class Condition(_Options):
    """The parsed arguments of HEXPIRE after its time. Raises RequestError."""

    def __init__(self, args: Args) -> None:
        self.word = b""
        """One of the ``CONDITIONS``, or empty."""
        self._has_several = False
        self._parse(args, 3)
        if self._has_several:
            raise RequestError("Multiple condition flags specified")

    def _fields_at(self, args: Args, at: int) -> Args:
        if at + 1 >= len(args):
            raise RequestError("FIELDS requires at least numfields and one field argument")
        return _counted(args, at, 1, "Parameter `numFields` should be greater than 0")

    def _option_at(self, args: Args, at: int, word: bytes) -> int:
        self._has_several |= self.word not in (b"", word)
        self.word = word
        return word in CONDITIONS


class FieldOptions(_Options):
    """The parsed arguments of HGETEX or HSETEX. Raises RequestError."""

    def __init__(self, ctx: Context, args: Args, is_set: bool) -> None:
        self._ctx, self._is_set = ctx, is_set
        self.expiry = b""
        """One of the ``UNITS``, PERSIST or KEEPTTL. Like the conditions, it is empty if there is none."""
        self.deadline_ms: int | None = None
        self.field_condition = self.key_condition = b""
        self._parse(args, 2)

    def _fields_at(self, args: Args, at: int) -> Args:
        if at == len(args):
            raise RequestError(f"wrong number of arguments for '{args[0].decode().lower()}' command")
        return _counted(args, at, 1 + self._is_set, "invalid number of fields")

    def _option_at(self, args: Args, at: int, word: bytes) -> int:
        timeless = b"KEEPTTL" if self._is_set else b"PERSIST"
        if word in UNITS or word == timeless:
            if self.expiry:
                raise RequestError(f"Only one of EX, PX, EXAT, PXAT or {timeless.decode()} arguments can be specified")
            self.expiry = word
            if word == timeless:
                return 1
            if at + 1 == len(args):
                raise RequestError("missing expire time")
            self.deadline_ms = deadline_in(self._ctx, args, at + 1, word)
            return 2
        if self._is_set and word in (b"FNX", b"FXX"):
            if self.field_condition:
                raise RequestError("Only one of FXX or FNX arguments can be specified")
            self.field_condition = word
            return 1
        if self._is_set and word in (b"NX", b"XX"):
            if self.key_condition not in (b"", word):
                raise RequestError(SYNTAX_ERROR)
            self.key_condition = word
            return 1
        return 0
