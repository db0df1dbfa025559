"""Interprets paths that no shell has expanded: in a config file, a container's variable, or after `--flag=`.

Guarantees: quotes around a path and a leading `~` have the same meaning as in a shell. A path that is most likely a
    mistake is rejected with the reason. If the literal path exists it is used, because earlier versions created data
    directories under such names.
Leaves to the caller: showing the warning, and opening the path.
"""

from __future__ import annotations

import os
import re
from typing import Final

from kvservice.settings.written_text import bare, unquoted

_MISTAKES: Final = (
    (
        re.compile(r"[\x00-\x1f\x7f]"),
        "it has a tab, a line end or another control character; between double quotes, TOML makes them of \\t and \\n. "
        "Write the path with /",
    ),
    (re.compile(r"^[A-Za-z]:[\\/]|^\.{0,2}\\"), "it is a path of Windows; write one of this machine, with /"),
    (re.compile(r"^\$|^%\w+%"), "variables are not replaced in it; write the path out"),
    (re.compile(r"^~"), "its home directory is not known; write the path out"),
    (re.compile(r"^[\"'\u2018\u201c\u201e]"), "it begins with a quote that is not closed"),
)


def path_of(written: str) -> tuple[str, str]:
    """Return the expanded path, or the literal one with a warning if that exists. Raises ValueError."""
    try:
        expanded = _expand(written)
    except ValueError as error:
        if not os.path.lexists(written):
            raise
        return written, f"{written!r} exists and is used, but {error}"
    if expanded != written and os.path.lexists(written):
        return written, f"{written!r} exists under this very name, so it is used instead of {expanded!r}"
    return expanded, ""


def _expand(written: str) -> str:
    # A leading tab is not padding: it is what TOML makes of "\temp". Keep it, so that the path is rejected below.
    path = os.path.expanduser(written if re.match(r"\t\w", written) else unquoted(bare(written)))
    for pattern, cause in _MISTAKES:
        if pattern.search(path):
            raise ValueError(cause)
    return path
