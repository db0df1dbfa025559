"""Paths that no shell has read: those in a file of settings, in a variable of a container, or behind `--flag=`.

Guarantees: quotes around a path and a leading `~` mean what they mean in a shell. A path that is most likely a mistake
    is refused with the cause. What exists under the literal name is still found, because earlier versions made data
    directories under such names.
Leaves to the caller: showing the note, and opening the path.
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
    """Return the path that a text means, and a note if it is taken literally against all looks. Raise ValueError."""
    try:
        meant = _meant(written)
    except ValueError as error:
        if not os.path.lexists(written):
            raise
        return written, f"{written!r} exists and is used, but {error}"
    if meant != written and os.path.lexists(written):
        return written, f"{written!r} exists under this very name, so it is used instead of {meant!r}"
    return meant, ""


def _meant(written: str) -> str:
    # A tab at the start is no blank around the path, but what TOML makes of "\temp".
    path = os.path.expanduser(written if re.match(r"\t\w", written) else unquoted(bare(written)))
    for pattern, cause in _MISTAKES:
        if pattern.search(path):
            raise ValueError(cause)
    return path
