"""Parses and formats the durations that users type, such as `90`, `500ms` and `1h30m`.

Leaves to the caller: the bounds of a particular flag, and naming it in errors.
"""

import re
from contextlib import suppress
from fractions import Fraction
from typing import Final

from kvservice.settings.written_text import bare

_UNITS: Final = {
    "w week weeks": Fraction(604_800),
    "d day days": Fraction(86_400),
    "h hr hrs hour hours": Fraction(3600),
    "m min mins minute minutes": Fraction(60),
    "s sec secs second seconds": Fraction(1),
    "ms milliseconds": Fraction(1, 1000),
    "us microseconds": Fraction(1, 1_000_000),
}
UNIT_SECONDS: Final = {name: seconds for names, seconds in _UNITS.items() for name in names.split()}
_AMOUNT: Final = r"(\d{1,15}(?:\.\d{1,20})?) *([a-z]+) *"


def parse_duration(text: str, unit_seconds: float = 1) -> float:
    """Return the seconds of a duration, in which a number without a unit counts ``unit_seconds``. Raises ValueError."""
    with suppress(ValueError):
        if (number := float(bare(text))) >= 0:
            return number * unit_seconds
    return float(parse_with_units(text))


def parse_with_units(text: str) -> Fraction:
    """Return the exact seconds of a duration in which each number has a unit. Raises ValueError."""
    text = bare(text).lower()
    if re.fullmatch(f"(?:{_AMOUNT})+", text):
        with suppress(KeyError):
            return sum(
                (Fraction(number) * UNIT_SECONDS[unit] for number, unit in re.findall(_AMOUNT, text)), Fraction()
            )
    raise ValueError("not a duration; write one such as 500ms, 30s, 1h30m or 2d")


def in_unit(text: str, unit: str) -> str:
    """Convert a duration such as `2s` to the unit in which a setting counts. Raises ValueError.

    A plain number, and the value of a setting that is no duration, are returned unchanged.
    """
    if unit not in UNIT_SECONDS or not any(map(str.isalpha, text)):
        return text
    try:
        count = parse_with_units(text) / UNIT_SECONDS[unit]
    except ValueError as error:
        raise ValueError(f"{text!r} is {error}") from None
    if count.denominator != 1:
        raise ValueError(f"{text!r} is not a whole number of {unit}")
    return str(count)


def format_duration(seconds: float) -> str:
    """Write seconds with the largest unit that divides them."""
    exact = Fraction(str(seconds))
    units = (unit for unit in ("d", "h", "m", "s", "ms") if exact and exact % UNIT_SECONDS[unit] == 0)
    unit = next(units, "s")
    return f"{float(exact / UNIT_SECONDS[unit]):.15g}{unit}"
