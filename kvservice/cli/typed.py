r"""Parses what a user types: the lines of `ctl exec` and `ctl txn`, and arguments with escapes (``\n``, ``\x00``).

Guarantees: a line has the words that redis-cli finds in it. ``unescaped`` reverses ``escaped`` (settings/printable),
    and rejects an invalid escape.
Leaves to the caller: deciding whether to interpret escapes. Without --escapes, a shell argument is taken literally.
"""

from __future__ import annotations

import os
import re
from codecs import BOM_UTF8
from typing import Final

from kvservice.cli.options import option
from kvservice.settings.printable import ESCAPES, printable
from kvservice.settings.written_text import NOT_UTF8

escapes_option = option("--escapes", is_flag=True, help=r"Interpret escapes such as \n, \x00 and \\ in arguments.")

_NAMED: Final = {escape.encode(): character.encode() for character, escape in ESCAPES.items()}
_ESCAPE: Final = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|.?)", re.DOTALL)


def typed(text: str, escapes: bool) -> bytes:
    """Return the bytes that an argument stands for. Raise ValueError."""
    raw = os.fsencode(text)
    return unescaped(raw) if escapes else raw


def unescaped(text: bytes) -> bytes:
    """Return text with its escapes replaced by what they stand for. Raise ValueError."""
    return _ESCAPE.sub(_decode_escape, text)


def _decode_escape(found: re.Match[bytes]) -> bytes:
    if found[1]:
        return bytes([int(found[1], 16)])
    if found[0] not in _NAMED:
        raise ValueError(f"{printable(found[0])} is not a valid escape; use {', '.join(ESCAPES.values())} and \\xHH")
    return _NAMED[found[0]]


def words_of(line: bytes) -> list[bytes]:
    """Return the words of a line, which has none if it is a comment. Raise ValueError.

    The line is not decoded, because redis-cli takes any bytes too.
    """
    from kvservice.protocol.strict_parser import split_inline  # imported late, because most commands read no lines

    if b"\0" in line:
        raise ValueError(NOT_UTF8)
    line = line.removeprefix(BOM_UTF8).strip()
    words = [] if line.startswith(b"#") else split_inline(line)
    if words is None:
        raise ValueError("a quote is not closed, or there is no space after a closing quote")
    return words
