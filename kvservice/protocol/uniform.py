"""Splits runs of uniform commands without a parser, such as a pipeline of SETs or the log entry made from it.

Pipelined commands often share one shape: the same name and the same length for each argument. Their bytes then repeat
with a fixed stride. ``struct`` splits them into arguments and separators, and if every separator equals that of the
first command, the bytes provably encode exactly these commands. For 64-byte SETs in RESP, a client's 16 take 280 ns
each, against 530 ns with hiredis and encoding them again; an entry's 128 take 160 ns against 260 ns.

Guarantees: the result is what a full parser would return for the bytes consumed. RESP must be in canonical form
(``encode_commands``).
Leaves to the caller: everything after the last command that has the first one's shape.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import repeat
from struct import Struct
from typing import Final

from kvservice.protocol.table import Args

LEARN_BYTES_MIN: Final = 256
"""Shorter input is left to the general parser unless its shape is cached, because deriving a shape takes 4 us."""
COMMAND_BYTES_MAX: Final = 1024
"""For longer commands, copying costs more than parsing."""
ARGUMENTS_MAX: Final = 4
"""Arguments per command, including the name."""
GROUP_COMMANDS_MAX: Final = 128
GROUP_BYTES_MAX: Final = 16 * 1024
"""This much stays in the processor's cache until it has run."""
SHAPES_MAX: Final = 64
"""The size of the shape cache. A shape takes up to 70 KB, mostly for the structs of 128 and 64 commands."""

_LINE_END: Final = b"\r\n"
_LENGTH_LINE_BYTES_MAX: Final = 8
"""The length of ``$1024`` and CRLF, plus one."""
_RESP_KEY_BYTES: Final = 16


class Shape:
    """What commands of one name and one length for each argument have in common."""

    __slots__ = (
        "_end",
        "_format",
        "_gaps",
        "_group_max",
        "_head",
        "_name",
        "_places",
        "_step",
        "_structs",
        "_tail",
        "stride",
    )

    def __init__(self, name: bytes, head: bytes, lengths: list[int], gaps: list[bytes], end: bytes) -> None:
        # head: the bytes before the first argument after the name. lengths: the lengths of those arguments.
        # gaps: the bytes between them. end: the bytes after the last.
        self._name = name
        self._head = head
        self._gaps = gaps
        self._end = end
        self._tail = end + head
        self._places: list[tuple[bytes, int]] = [(head, 0)]
        """The fixed byte strings of a command, with their offsets."""
        self._format = ""
        self._step = 2 * len(lengths)
        self._structs: dict[int, Struct] = {}
        place = len(head)
        for length, gap in zip(lengths, [*gaps, end], strict=True):
            self._places.append((gap, place + length))
            self._format += f"{length}s{len(gap)}s"
            place += length + len(gap)
        self.stride = place
        """The encoded size of one command."""
        self._group_max = min(GROUP_COMMANDS_MAX, GROUP_BYTES_MAX // place)

    def begins(self, data: bytes) -> bool:
        """Return whether the first command has this shape."""
        return all(data.startswith(text, place) for text, place in self._places)

    def group_at(self, data: bytes, start: int) -> list[Args] | None:
        """Return a run of commands of this shape at ``start``; None if there are none or one of them differs.

        The count is a power of two, because each count needs its own struct.
        """
        left = (len(data) - start) // self.stride
        if not left:
            return None
        count = 1 << (min(left, self._group_max).bit_length() - 1)
        head = self._head
        if not (data.startswith(head, start + (count - 1) * self.stride) and data.startswith(head, start)):
            return None
        pieces = (self._structs.get(count) or self._struct(count)).unpack_from(data, start + len(head))
        step = self._step
        at = 1
        for gap in self._gaps:
            if pieces[at::step].count(gap) != count:
                return None
            at += 2
        if pieces[-1] != self._end or pieces[at::step].count(self._tail) != count - 1:
            return None
        name = self._name
        if step == 4:
            return list(zip(repeat(name), pieces[0::4], pieces[2::4], strict=False))
        return list(zip(repeat(name), *[pieces[at::step] for at in range(0, step, 2)], strict=False))

    def _struct(self, count: int) -> Struct:
        """Build and cache the struct that splits ``count`` commands, starting after the first head."""
        inner = self._format.removesuffix(f"{len(self._end)}s") + f"{len(self._tail)}s"
        struct = self._structs[count] = Struct(inner * (count - 1) + self._format)
        return struct


class UniformReader:
    """Reads uniform commands in one encoding, and caches the shapes it has seen."""

    def __init__(self, shape_of: Callable[[bytes], Shape | None], key_bytes: int) -> None:
        # key_bytes: the length of the prefix by which shapes are cached; little more than a command's head.
        self._shape_of = shape_of
        self._key_bytes = key_bytes
        self._shapes: dict[bytes, Shape] = {}

    def groups(self, data: bytes) -> Iterator[tuple[list[Args], int]]:
        """Yield runs of the leading commands while they share a shape, each with its end offset. Hot path."""
        shape = self._shapes.get(data[: self._key_bytes])
        commands = None if shape is None else shape.group_at(data, 0)
        if commands is None:
            if len(data) < LEARN_BYTES_MIN or (shape is not None and shape.begins(data)):
                return
            shape = self._learn(data)
            commands = None if shape is None else shape.group_at(data, 0)
        end = 0
        while shape is not None and commands is not None:
            end += len(commands) * shape.stride
            yield commands, end
            commands = shape.group_at(data, end)

    def read(self, data: bytes) -> tuple[list[Args], int]:
        """Return all complete commands and their end offset if they share a shape; otherwise no commands."""
        commands: list[Args] = []
        end = 0
        for group, group_end in self.groups(data):
            commands += group
            end = group_end
        if commands and (len(data) - end) * len(commands) < end:
            return commands, end
        return [], 0

    def _learn(self, data: bytes) -> Shape | None:
        """Derive and cache the shape of the first command, if it has one."""
        shape = self._shape_of(data)
        if shape is not None:
            if len(self._shapes) >= SHAPES_MAX:
                self._shapes.clear()
            self._shapes[data[: self._key_bytes]] = shape
        return shape


def resp_shape_of(data: bytes) -> Shape | None:
    """Return the shape of the first command; None if it is long, not canonical, or of few or many arguments."""
    if not (data.startswith(b"*") and data[2:4] == _LINE_END and b"2" <= data[1:2] <= b"%d" % ARGUMENTS_MAX):
        return None
    heads: list[bytes] = []
    arguments: list[bytes] = []
    end = 4
    for _ in range(int(data[1:2])):
        line_end = data.find(_LINE_END, end, end + _LENGTH_LINE_BYTES_MAX)
        head = data[end : line_end + 2] if line_end > 0 else b""
        length = head[1:-2]
        if not length.isdigit() or head != b"$%d\r\n" % int(length):
            return None
        end = line_end + 2 + int(length)
        if end > COMMAND_BYTES_MAX or data[end : end + 2] != _LINE_END:
            return None
        heads.append(head)
        arguments.append(data[line_end + 2 : end])
        end += 2
    head = b"%b%b%b\r\n%b" % (data[:4], heads[0], arguments[0], heads[1])
    lengths = list(map(len, arguments[1:]))
    return Shape(arguments[0], head, lengths, [_LINE_END + text for text in heads[2:]], _LINE_END)


_RESP: Final = UniformReader(resp_shape_of, _RESP_KEY_BYTES)
uniform_groups: Final = _RESP.groups
read_uniform: Final = _RESP.read
