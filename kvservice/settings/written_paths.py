"""Interprets paths that no shell has expanded: in a config file, a container's variable, or after `--flag=`.

Guarantees: quotes around a path and a leading `~` have the same meaning as in a shell. If the literal path exists it is
    used, because a data directory may have such a name.
Leaves to the caller: showing the warning, and opening the path.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

from kvservice.settings.written_text import BYTE_ORDER_MARK, unquoted

# A node would create any other path, such as `$HOME/data`, below its working directory, and start without its data.
_PLAIN_START: Final = re.compile(r"[\w./@+-](?!:|.?\\)|$")


def path_of(written: str) -> tuple[str, str]:
    """Return the expanded path, or the literal one with a warning if that exists. Raises ValueError."""
    # A leading tab is not padding: it is what TOML makes of "\temp".
    path = os.path.expanduser(unquoted(written.removeprefix(BYTE_ORDER_MARK).rstrip().lstrip(" ")))
    if path != written and os.path.lexists(written):
        return written, f"{written!r} exists under this very name, so it is used instead of {path!r}"
    new_names = [each.name for each in (Path(path), *Path(path).parents) if not os.path.lexists(each)]
    if (_PLAIN_START.match(path) and all(map(str.isprintable, new_names))) or os.path.lexists(path):
        return path, ""
    raise ValueError(
        "a new path must be printable, and begin with /, ./, ~/ or a plain name; variables are not replaced in it"
    )
