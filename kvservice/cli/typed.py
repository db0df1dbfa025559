r"""Parses keys and values that a user types: the escapes that tables show (``\n``, ``\x00``), and quoted words.

Guarantees: ``unescaped`` reverses ``escaped`` (cli/keys). An invalid escape is rejected and named in the error.
Leaves to the caller: deciding whether to interpret escapes. Without --escapes, a shell argument is taken literally.
"""

from __future__ import annotations

import os
import re
from typing import Annotated, Final

import typer

Escapes = Annotated[bool, typer.Option("--escapes", help=r"Interpret escapes such as \n, \x00 and \\ in arguments.")]

_NAMED: Final = {b"\\": b"\\", b'"': b'"', b"n": b"\n", b"r": b"\r", b"t": b"\t"}
_ESCAPE: Final = re.compile(rb'\\(x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|[\\"nrt]|.?)', re.DOTALL)
_WORD: Final = re.compile(rb"""[ \t]*(?:"((?:[^"\\]|\\.)*)"|'([^']*)'|([^\s"']\S*))(?=[ \t]|$)""")


def typed(text: str, escapes: bool) -> bytes:
    """Return the bytes that an argument stands for. Raise ValueError."""
    raw = os.fsencode(text)
    return unescaped(raw) if escapes else raw


def unescaped(text: bytes) -> bytes:
    """Return text with its escapes replaced by what they stand for. Raise ValueError."""
    return _ESCAPE.sub(_decode_escape, text)


def _decode_escape(found: re.Match[bytes]) -> bytes:
    code = found[1]
    if code in _NAMED:
        return _NAMED[code]
    if len(code) < 3:
        shown = found[0].decode("utf-8", "backslashreplace")
        raise ValueError(f'{shown} is not a valid escape; use \\\\, \\", \\n, \\r, \\t, \\xHH, \\uHHHH and \\UHHHHHHHH')
    number = int(code[1:], 16)
    return bytes([number]) if code[:1] == b"x" else chr(number).encode("utf-8", "surrogatepass")


def words_of(line: bytes) -> list[bytes]:
    """Split a line into words: unquoted, in "double quotes" with escapes, or literal in 'single quotes'.

    Raises ValueError.
    """
    words: list[bytes] = []
    line, at = line.rstrip(), 0
    while at < len(line):
        found = _WORD.match(line, at)
        if found is None:
            raise ValueError(f"unbalanced quotes after {line[:at].decode('utf-8', 'backslashreplace')!r}")
        quoted, literal, bare = found.groups()
        words.append(unescaped(quoted) if quoted is not None else literal if literal is not None else bare)
        at = found.end()
    return words
