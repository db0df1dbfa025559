"""LOLWUT: the version, and small drawings that are never the same twice.

LOLWUT VERSION 5 draws squares that lose their order towards the bottom, as Georg Nees had a plotter do in 1968. LOLWUT
VERSION 6 draws a town at night.

Guarantees: a drawing of the largest size takes some ms; larger ones are cut to it.
Reference: the Redis command page of LOLWUT.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from itertools import pairwise
from math import cos, pi, sin, sqrt
from typing import Final

from kvservice.commands.base.arguments import integer
from kvservice.commands.base.declare import CommandGroup
from kvservice.node.ports import ServerCall
from kvservice.protocol.redis_version import REDIS_VERSION
from kvservice.protocol.reply import Reply, Verbatim
from kvservice.protocol.table import Args, Plane

SQUARES: Final = ((66, 160), (8, 30), (12, 30))
"""The default and the maximum of: text columns, squares in a row, and rows of squares."""
TOWN: Final = ((80, 160), (20, 60))
"""Columns and lines."""
DOTS: Final = ((0x01, 0x02, 0x04, 0x40), (0x08, 0x10, 0x20, 0x80))
"""Bits of the dots of a Braille letter, by column and line."""
BRAILLE: Final = 0x2800
FAR, NEAR, WINDOW = "░", "█", "▒"

command = CommandGroup("server", plane=Plane.SERVER)


def _sizes(texts: Sequence[bytes], sizes: Sequence[tuple[int, int]]) -> list[int]:
    """Parse the sizes in the arguments, using the defaults for the missing ones. Raise RequestError."""
    given = [integer(text) for text in texts[: len(sizes)]]
    return [max(1, min(size, most)) for size, (_, most) in zip(given, sizes, strict=False)] + [
        default for default, _ in sizes[len(given) :]
    ]


def squares(columns: int, beside: int, below: int) -> str:
    """Return a drawing of squares in dots, two to a letter's width and four to its height."""
    side = 2 * columns / (beside + 1)
    height = int(side * (below + 1)) + 4
    lines = [bytearray(columns) for _ in range(height // 4)]
    for row in range(below):
        disorder = row / below
        for column in range(beside):
            turn = (random.random() - 0.5) * disorder * pi / 2
            x = side * (column + 1 + (random.random() - 0.5) * disorder)
            y = side * (row + 1 + (random.random() - 0.5) * disorder)
            corners = [turn + pi * (2 * corner + 1) / 4 for corner in range(5)]
            points = [(x + cos(corner) * side / sqrt(2), y + sin(corner) * side / sqrt(2)) for corner in corners]
            for (x_from, y_from), (x_to, y_to) in pairwise(points):
                steps = int(side) + 1
                for step in range(steps):
                    _dot(lines, x_from + (x_to - x_from) * step / steps, y_from + (y_to - y_from) * step / steps)
    return "\n".join("".join(chr(BRAILLE + dots) for dots in line) for line in lines)


def _dot(lines: list[bytearray], x: float, y: float) -> None:
    column, line = int(x), int(y)
    if 0 <= line // 4 < len(lines) and 0 <= column // 2 < len(lines[0]):
        lines[line // 4][column // 2] |= DOTS[column & 1][line & 3]


def town(columns: int, rows: int) -> str:
    """Return a drawing of houses, some far away and some near with lights in their windows."""
    lines = [[" "] * columns for _ in range(rows)]
    for wall, tallest in ((FAR, rows), (NEAR, (rows + 1) // 2)):
        left = 0
        while left < columns:
            width, top = random.randint(4, 11), rows - random.randint(1, tallest)
            for line in range(top, rows):
                for column in range(left, min(left + width - 1, columns)):
                    has_window = wall == NEAR and (line - top) % 2 and (column - left) % 2 and random.random() < 0.4
                    lines[line][column] = WINDOW if has_window else wall
            left += width
    return "\n".join(map("".join, lines))


@command("lolwut [VERSION=version:integer]", "readonly fast", since="5.0.0")
def lolwut(call: ServerCall, args: Args) -> Reply:
    """Shows the version, or draws something."""
    drawing = ""
    if len(args) > 2 and args[1].upper() == b"VERSION":
        version = integer(args[2])
        if version == 5:
            drawing = squares(*_sizes(args[3:], SQUARES)) + "\n\n"
        elif version == 6:
            drawing = town(*_sizes(args[3:], TOWN)) + "\n\n"
    return Verbatim(f"{drawing}Redis ver. {REDIS_VERSION}\n".encode())
