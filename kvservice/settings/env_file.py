"""Reads environment files such as `.env`, with python-dotenv.

Guarantees: no line is skipped, and a value is exactly what is written, without its quotes. One that shells, systemd and
    Docker would read differently is rejected. Error messages never include a value, which may be a secret.
Leaves to the caller: interpreting the variables.
"""

from __future__ import annotations

import re
from io import StringIO
from pathlib import Path
from typing import Final

from kvservice.settings.rows import ENVIRONMENT_PREFIX
from kvservice.settings.written_text import CONFIG_FILE_BYTES_MAX, read_lines

_INTERPRETED: Final = {"'": "", '"': "$\\`", "": "$\\`'\""}
"""For each way to quote a value, the characters that some programs interpret in it."""
_OTHER_ASSIGNMENT: Final = re.compile(rf"\s*(export\s+)?(?!{ENVIRONMENT_PREFIX})\w+\s*=", re.IGNORECASE)


def is_env_file(path: Path) -> bool:
    """Return whether the name is that of an environment file: `.env`, `.env.production` or `redan.env`."""
    return "env" in path.name.lower().split(".")[1:] and path.suffix.lower() not in (".toml", ".conf")


def read_variables(path: Path) -> dict[str, str]:
    """Return the REDAN_… variables of a file; the last assignment of a name wins. Raises OSError, ValueError."""
    from dotenv.parser import parse_stream  # imported late, because most nodes have no such file

    variables: dict[str, str] = {}
    # Line by line, so that a quote that is not closed cannot swallow the next setting.
    for number, line in enumerate(read_lines(path, CONFIG_FILE_BYTES_MAX), start=1):
        if _OTHER_ASSIGNMENT.match(line):
            continue  # Another program's variable, in whatever syntax that program takes.
        # Unlike a shell, the library takes a backslash between single quotes for an escape.
        written = line.replace("\\", "\\\\") if "'" in line else line
        for name, value, _, is_malformed in parse_stream(StringIO(written)):
            if is_malformed or (name and (value is None or not name.isidentifier())):
                raise ValueError(f"line {number} is not NAME=value, or has a quote that is not closed")
            if name and value is not None and name.upper().startswith(ENVIRONMENT_PREFIX):
                if not _is_literal(value, line.partition("=")[2]):
                    raise ValueError(
                        f"line {number}: the value of {name} has $, \\, ` or a quote, which programs read in different "
                        "ways; write it out between single quotes"
                    )
                variables[name] = value
    return variables


def _is_literal(value: str, written: str) -> bool:
    return any(
        set(value).isdisjoint(interpreted)
        and re.match(rf"\s*+{quote}{re.escape(value)}{quote}(\s|$|(?<=\s)#)", written)
        for quote, interpreted in _INTERPRETED.items()
    )
