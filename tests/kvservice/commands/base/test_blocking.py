"""The timeouts of blocking commands are parsed as in Redis 7.2."""

from __future__ import annotations

import pytest

from kvservice.commands.base.blocking import timeout_ms_of
from kvservice.errors import RequestError


@pytest.mark.parametrize(
    ("text", "milliseconds"),
    [
        ("0", 0),
        ("-0", 0),
        ("0x0", 0),
        ("1", 1000),
        ("0.0001", 1),
        ("1e-400", 1),
        ("-0.0001", 0),
        ("2.5", 2500),
        ("0x1p3", 8000),
    ],
)
def test_blocking_timeout_is_rounded_up_to_milliseconds(text: str, milliseconds: int) -> None:
    assert timeout_ms_of(text.encode()) == milliseconds


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("-0.5", "timeout is negative"),
        ("-inf", "timeout is negative"),
        ("inf", "timeout is out of range"),
        ("1e400", "timeout is out of range"),
        ("9223372036854775807", "timeout is out of range"),
        ("x", "timeout is not a float or out of range"),
        ("", "timeout is not a float or out of range"),
        ("nan", "timeout is not a float or out of range"),
        ("1e5000", "timeout is not a float or out of range"),
    ],
)
def test_invalid_blocking_timeout_is_rejected(text: str, error: str) -> None:
    with pytest.raises(RequestError) as raised:
        timeout_ms_of(text.encode())
    assert raised.value.text == error
