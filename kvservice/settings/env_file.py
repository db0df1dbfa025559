"""Reads environment files such as `.env`.

Format: NAME=value lines, with or without `export`. A value may be quoted, and may be followed by a comment.
Guarantees: a byte-order mark and the line ending style are ignored. A value that shells, systemd and Docker would parse
    differently is rejected. Error messages never include a value, which may be a secret.
Leaves to the caller: interpreting the variables.
"""

from __future__ import annotations

import os
import re
from collections.abc import Container
from pathlib import Path
from typing import Final

from kvservice.settings.rows import ENVIRONMENT_PREFIX
from kvservice.settings.written_text import BYTE_ORDER_MARK, CONFIG_FILE_BYTES_MAX, read_lines

DEFAULT_FILE: Final = Path(".env")
_ASSIGNMENT: Final = re.compile(r"(?:export\s+)?(\w+)\s*=(.*)")
_VALUE: Final = re.compile(r"""(?:\s+(?=[^#\s]))?(?:'([^']*)'|"([^"$\\`]*)"|([^'"$\\`]*?))(?:\s+#.*)?""")


def is_env_file(path: Path) -> bool:
    """Return whether the name is that of an environment file: `.env`, `.env.production` or `redan.env`."""
    return "env" in path.name.lower().split(".")[1:] and path.suffix.lower() not in (".toml", ".conf")


def read_variables(path: Path) -> dict[str, str]:
    """Return the REDAN_… variables of a file; the last assignment of a name wins. Raises OSError, ValueError."""
    variables: dict[str, str] = {}
    for number, line in enumerate(map(str.strip, read_lines(path, CONFIG_FILE_BYTES_MAX)), start=1):
        if not line or line.startswith("#"):
            continue
        if (assignment := _ASSIGNMENT.fullmatch(line)) is None:
            raise ValueError(f"line {number} is not NAME=value")
        name, written = assignment.groups()
        if name.upper().startswith(ENVIRONMENT_PREFIX):
            if (value := _VALUE.fullmatch(written)) is None:
                raise ValueError(
                    f"line {number}: the value of {name} has $, \\, ` or a quote, which programs read in different "
                    "ways; write it out between single quotes"
                )
            variables[name] = "".join(filter(None, value.groups()))
    return variables


def note_on_lost_variables(arrived: Container[str]) -> str:
    """Return a warning that lists the variables of ./.env that a shell would have failed to source, or ""."""
    try:
        if not os.path.isfile(DEFAULT_FILE):
            return ""
        lines = read_lines(DEFAULT_FILE, CONFIG_FILE_BYTES_MAX)
        text = DEFAULT_FILE.read_bytes().decode()
    except (OSError, ValueError):  # The file may belong to another program.
        return ""
    if "\r" in text.replace("\r\n", ""):
        cause = "its lines end with CR alone"
    elif text.startswith(BYTE_ORDER_MARK):
        cause, lines = "it begins with a byte-order mark", lines[:1]
    else:
        return ""
    names = [assignment[1] for line in lines if (assignment := _ASSIGNMENT.match(line.strip()))]
    if lost := [name for name in names if name.startswith(ENVIRONMENT_PREFIX) and name not in arrived]:
        return (
            f"{DEFAULT_FILE}: not in effect: {', '.join(lost)}. A shell cannot read the file, because {cause}; "
            f"`redan serve {DEFAULT_FILE}` can"
        )
    return ""
