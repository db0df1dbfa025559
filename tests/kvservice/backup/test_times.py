"""Tests of parsing the times and durations that users type."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest

from kvservice.backup.times import format_time, is_absolute, parse_time
from kvservice.settings.durations import parse_duration

NOW = datetime(2026, 3, 1, 10, 0, tzinfo=UTC)


@pytest.fixture(autouse=True)
def central_european_time() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    "text",
    [
        *("2026-03-01T08:30:00Z", " 2026-03-01t08:30z\r\n", "2026-03-01 08:30 UTC", "2026-03-01 03:30:00 -0500"),
        *("2026-03-01 09:30 +01:00", "2026-03-01 9:30", "9:30", "today 09:30", "08:30 utc", "20260301T083000Z"),
        *("Sun Mar  1 08:30:00 UTC 2026", "Sun, 01 Mar 2026 08:30:00 GMT"),
        *("90m ago", "1 hour 30 minutes ago", "-1.5h", "1772353800", "@1772353800.0", "1772353800000"),
    ],
)
def test_restore_time_parser_accepts_all_common_formats(text: str) -> None:
    assert format_time(parse_time(text, NOW)) == "2026-03-01T08:30:00.000Z"


def test_restore_time_parser_handles_dates_and_milliseconds_exactly() -> None:
    assert format_time(parse_time("2026-03-01 +02:00", NOW)) == "2026-02-28T22:00:00.000Z"
    assert format_time(parse_time("yesterday 12:00", NOW)) == "2026-02-28T11:00:00.000Z"
    stamps = range(1772353800000, 1772353801000)
    assert [parse_time(format_time(stamp_ms), NOW) for stamp_ms in stamps] == list(stamps)


@pytest.mark.parametrize(
    "text", ["", "1041", "03/01/2026", "2026-02-30", "25:00", "9:30 CST", "2:30 pm", "999999999w ago"]
)
def test_restore_time_parser_rejects_invalid_or_ambiguous_times(text: str) -> None:
    with pytest.raises(ValueError, match="write a time such as"):
        parse_time(text, NOW)


@pytest.mark.parametrize("text", ["2026-03-29 02:30", "2026-10-25 02:30"])
def test_restore_time_parser_rejects_local_time_skipped_or_repeated_by_dst(text: str) -> None:
    with pytest.raises(ValueError, match="add an offset"):
        parse_time(text, NOW)


def test_duration_parser_defaults_to_seconds_and_rejects_negative_value() -> None:
    assert [parse_duration(text) for text in ("90", "500ms", "1h30m", "2 Days")] == [90, 0.5, 5400, 172_800]
    for text in ("-1s", "nan", "3 months", ""):
        with pytest.raises(ValueError, match="not a duration"):
            parse_duration(text)


def test_restore_time_counts_as_absolute_only_if_it_has_date_and_time_zone() -> None:
    assert all(map(is_absolute, ("2026-03-01T08:30:00Z", "2026-03-01 09:30 +01:00", "1772375400")))
    assert not any(map(is_absolute, ("10m ago", "-1h", "9:30", "08:30 utc", "yesterday 08:30Z", "2026-03-01 09:30")))
