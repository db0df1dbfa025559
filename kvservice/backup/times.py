"""Parses times from the command line, and formats times for the backup commands.

Guarantees: the output of ``format_time`` parses to the same millisecond. A time without a zone is local, and is refused
if a daylight saving change skips or repeats it.
"""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final

from kvservice.settings.durations import parse_duration
from kvservice.settings.written_text import bare

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_OTHER_FORMS: Final = ("%a %b %d %H:%M:%S %z %Y", "%a, %d %b %Y %H:%M:%S %z")
"""The output formats of `date -u` and `date -R`."""


def format_time(stamp_ms: int) -> str:
    """Format a time as RFC 3339, in UTC."""
    return (_EPOCH + stamp_ms * _MILLISECOND).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def parse_time(text: str, now: datetime) -> int:
    """Parse a time into milliseconds since 1970. ``now`` must have a time zone. Raises ValueError."""
    try:
        moment = _moment(_words(text), now)
        first, second = ((moment.replace(fold=fold).astimezone(UTC) - _EPOCH) // _MILLISECOND for fold in (0, 1))
    except ValueError, OverflowError:
        raise ValueError(
            "write a time such as 2026-03-01T14:30:00Z, '2026-03-01 15:30 +01:00', 14:30, '10m ago' or 1772375400"
        ) from None
    if first != second:
        raise ValueError("a daylight saving change skips or repeats this local time; add an offset, such as +02:00")
    return first


def is_absolute(text: str) -> bool:
    """Return whether a time that ``parse_time`` accepts means the same on every machine, and on every day."""
    first, second = (_moment(_words(text), _EPOCH + timedelta(days)) for days in (20_000, 20_002))
    return first == second and first.tzinfo is not None


def _words(text: str) -> str:
    return " ".join(bare(text).upper().split())


def _moment(text: str, now: datetime) -> datetime:
    if text.endswith(" AGO") or text.startswith("-"):
        return now - timedelta(seconds=parse_duration(text.removesuffix(" AGO").removeprefix("-")))
    if found := re.fullmatch(r"@?(\d{10})(?:\.(\d+)|(\d{3}))?", text):
        return _EPOCH + int(found[1] + (found[2] or found[3] or "").ljust(3, "0")[:3]) * _MILLISECOND
    text = re.sub(r"(UTC|GMT)(?= |$)|Z$", "+0000", text)
    for form in _OTHER_FORMS:
        with suppress(ValueError):
            return datetime.strptime(text, form)
    text = re.sub(r"(^|[ T])(\d:)", r"\g<1>0\2", re.sub(r" (?=[+-]\d)", "", text))
    if found := re.fullmatch(r"(?:(TODAY|YESTERDAY) )?(\d\d:.*)", text):
        clock = datetime.fromisoformat(f"2000-01-01 {found[2]}").timetz()
        return datetime.combine(now.astimezone(clock.tzinfo).date() - timedelta(found[1] == "YESTERDAY"), clock)
    # fromisoformat would read an offset directly after a date as a time of day.
    return datetime.fromisoformat(re.sub(r"^(\d{4}-\d\d-\d\d)(?=[+-])", r"\1T00:00", text))
