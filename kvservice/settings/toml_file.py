"""Reads TOML config files, and adds hints to syntax errors whose cause is hard to see in an editor.

Guarantees: error messages never include any part of a value, which may be a secret.
Leaves to the caller: interpreting the names and values.
"""

from __future__ import annotations

import re
import tomllib
import unicodedata
from pathlib import Path
from typing import Any, Final

from kvservice.settings.written_text import CONFIG_FILE_BYTES_MAX, read_lines

_POSITION: Final = re.compile(r"\(at line (\d+), column (\d+)\)")
_TYPOGRAPHIC_QUOTE: Final = re.compile("[\u2018-\u201f\u00ab\u00bb]")


def read_table(path: Path) -> dict[str, Any]:
    """Parse a TOML file. Raises OSError, ValueError."""
    lines = read_lines(path, CONFIG_FILE_BYTES_MAX)
    try:
        # The final newline makes the parser report a line number for an unclosed quote too.
        return tomllib.loads("\n".join(lines).rstrip() + "\n")
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f"{error}{_hint(str(error), lines)}") from None


def _hint(message: str, lines: list[str]) -> str:
    if place := _POSITION.search(message):
        line = lines[int(place[1]) - 1]
        letter = line[int(place[2]) - 1 :][:1]
    else:  # The parser searched for a closing single quote up to the end of the file.
        line, letter = "".join(each for each in lines if not each.lstrip().startswith("#")), ""
    if not letter.isascii() and unicodedata.category(letter) in ("Zs", "Cf"):
        return f"; an invisible {unicodedata.name(letter).lower()} (U+{ord(letter):04X}) stands there: delete it"
    if _TYPOGRAPHIC_QUOTE.search(letter or line):
        return "; a typographic quote stands in place of a straight one (\" or ')"
    if message.startswith(("Unescaped '\\'", "Invalid hex value")):
        return "; between double quotes \\ begins an escape: write a path with /, and other text in single quotes"
    return ""
