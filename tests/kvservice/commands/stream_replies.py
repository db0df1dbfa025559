"""What servers say of streams and their groups, without what differs though they hold the same.

Times differ by those that pass while two servers are asked. 7.0 does not tell when a consumer got something last, and
the tree in which Redis keeps entries is its own matter. 7.0 also has wrong counters for a group that a trim has
passed; streams/test_progress.py compares those with it for older entries, and with later versions for newer ones.
"""

from __future__ import annotations

from typing import Any

import hiredis

TIME_TOLERANCE_MS = 5_000
UNTOLD = (b"inactive", b"active-time", b"radix-tree-keys", b"radix-tree-nodes", b"lag", b"entries-read")
TIMES = (b"idle", b"seen-time")


class Time:
    """A time that is equal to one close by."""

    def __init__(self, time_ms: int) -> None:
        self.time_ms = time_ms

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Time) and abs(self.time_ms - other.time_ms) <= TIME_TOLERANCE_MS

    __hash__ = None  # type: ignore[assignment]  # equal ones could not have one hash


def told_of_streams(command: list[bytes], reply: bytes) -> Any:
    """Return what a raw reply to XINFO or XPENDING says."""
    reader = hiredis.Reader()
    reader.feed(reply)
    tree = reader.gets()
    if command[0].upper() == b"XPENDING":
        return _pending(tree) if len(command) > 3 else tree
    if command[1].upper() == b"STREAM":
        return _named(tree)
    return [_named(each) for each in tree]


def _pending(entries: list[list[Any]]) -> list[list[Any]]:
    """Return deliveries, whose last number but one is a time."""
    return [[*entry[:-2], Time(entry[-2]), entry[-1]] for entry in entries]


def _named(flat: list[Any]) -> dict[bytes, Any]:
    """Return names with values."""
    named = {name: value for name, value in zip(flat[::2], flat[1::2], strict=True) if name not in UNTOLD}
    for name, value in named.items():
        if name in TIMES:
            named[name] = Time(value)
        elif name == b"pending" and isinstance(value, list):
            named[name] = _pending(value)
        elif name in (b"groups", b"consumers") and isinstance(value, list):
            named[name] = [_named(each) for each in value]
    return named
