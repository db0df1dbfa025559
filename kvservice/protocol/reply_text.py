"""Prints a reply as `redis-cli -3` does in a terminal, except that printable UTF-8 is not escaped.

Guarantees: the text has no control, invisible or direction-changing characters besides its line ends, and a quoted
    string can be pasted back into a command. The work of ``printed`` is bounded, however large the reply is.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from sys import maxsize
from typing import Final, cast

from kvservice.protocol.encoding import format_double
from kvservice.protocol.long_reply import ENCODED_LISTS
from kvservice.protocol.reply import (
    ByProtocol,
    ErrorReply,
    MapReply,
    NullArray,
    PairsReply,
    Reply,
    SetReply,
    Status,
    Verbatim,
)
from kvservice.settings.printable import printable, quoted

LINES_MAX: Final = 1000
BYTES_MAX: Final = 64 * 1024
"""For all strings of a reply together, before escaping."""
DEPTH_MAX: Final = 20
"""Only a script nests its reply deeper."""


def printed(reply: Reply) -> tuple[str, bool]:
    """Return the text of a reply, and whether a part of the reply was left out."""
    printer = _Printer(LINES_MAX, BYTES_MAX, DEPTH_MAX)
    return "\n".join(printer.lines(reply, 0)), printer.is_truncated


def printed_whole(reply: Reply) -> str:
    """Return the text of a reply without any limit. A node must not use this."""
    return "\n".join(_Printer(maxsize, maxsize, maxsize).lines(reply, 0))


class _Printer:
    def __init__(self, lines_max: int, bytes_max: int, depth_max: int) -> None:
        self.is_truncated = False
        self._lines_left = lines_max
        self._bytes_left = bytes_max
        self._depth_max = depth_max

    def lines(self, reply: Reply, depth: int) -> list[str]:
        match reply:
            case ByProtocol():
                return self.lines(reply.resp3, depth)
            case Verbatim():
                return self._verbatim(reply.text)
            case dict():
                return self._numbered(reply.items(), len(reply), "#", depth)
            case MapReply():
                return self._numbered(_pairs(reply), len(reply) // 2, "#", depth)
            case PairsReply():
                return self._numbered(map(list, _pairs(reply)), len(reply) // 2, ")", depth)
            case list() if type(reply) not in ENCODED_LISTS:
                return self._numbered(reply, len(reply), "~" if isinstance(reply, SetReply) else ")", depth)
        self._lines_left -= 1
        return [self._scalar(reply)]

    def _scalar(self, reply: Reply) -> str:
        match reply:
            case bytes() if type(reply) is bytes:
                return self._string(reply, quoted)
            case bool():
                return "(true)" if reply else "(false)"
            case int():
                return f"(integer) {reply}"
            case float():
                return f"(double) {format_double(reply).decode()}"
            case Status():
                return self._string(reply.text)
            case ErrorReply():
                return f"(error) {self._string(reply.text)}"
            case None | NullArray():
                return "(nil)"
        raise TypeError(f"{type(reply).__name__} cannot be printed")

    def _string(self, value: bytes, show: Callable[[bytes], str] = printable) -> str:
        start = self._start_of(value)
        text = show(start)
        return text if len(start) == len(value) else f"{text}… ({len(value) - len(start):,} more bytes)"

    def _start_of(self, value: bytes) -> bytes:
        start = value[: self._bytes_left]
        self._bytes_left -= len(start)
        self.is_truncated |= len(start) < len(value)
        return start

    def _verbatim(self, text: bytes) -> list[str]:
        lines = self._start_of(text).splitlines() or [b""]
        shown = lines[: max(1, self._lines_left)]
        self._lines_left -= len(shown)
        self.is_truncated |= len(shown) < len(lines)
        return [*map(printable, shown)]

    def _numbered(
        self, elements: Iterable[Reply | tuple[Reply, Reply]], count: int, mark: str, depth: int
    ) -> list[str]:
        if not count:
            self._lines_left -= 1
            return [{")": "(empty array)", "#": "(empty hash)", "~": "(empty set)"}[mark]]
        lines: list[str] = []
        width = len(str(count))
        for number, element in enumerate(elements, 1):
            if self._lines_left <= 0 or self._bytes_left <= 0 or depth == self._depth_max:
                self.is_truncated = True
                self._lines_left -= 1
                return [*lines, f"… ({count - number + 1:,} more)"]
            if mark == "#":
                inner = self._entry(*cast("tuple[Reply, Reply]", element), depth + 1)
            else:
                inner = self.lines(cast("Reply", element), depth + 1)
            lines.append(f"{number:{width}}{mark} {inner[0]}")
            lines += [" " * (width + 2) + line for line in inner[1:]]
        return lines

    def _entry(self, key: Reply, value: Reply, depth: int) -> list[str]:
        *before, name = self.lines(key, depth)
        lines = self.lines(value, depth)
        if len(lines) > 1:
            return [*before, f"{name} =>", *lines]
        self._lines_left += 1  # the key and the value share a line
        return [*before, f"{name} => {lines[0]}"]


def _pairs(flat: list[Reply]) -> Iterable[tuple[Reply, Reply]]:
    in_turn = iter(flat)
    return zip(in_turn, in_turn, strict=True)
