"""Escapes untrusted text, such as keys, server errors and file names, for a terminal or a log line.

Guarantees: terminal control characters, bidirectional overrides and line breaks are escaped, and printable characters
    are unchanged. Escaped JSON parses to the same document.
Leaves to the caller: doubling backslashes if the text must be parsed again.
"""

from __future__ import annotations

import json


def printable(text: str) -> str:
    r"""Return the text with unprintable characters replaced by escapes such as \x1b and \u202e."""
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else one.encode("unicode_escape").decode("ascii") for one in text)


def printable_json(document: object, *, indent: int | None = None) -> str:
    """Return a document as JSON with unprintable characters escaped. Only indentation adds line breaks."""
    text = json.dumps(document, indent=indent, ensure_ascii=False)
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() or one == "\n" else json.dumps(one)[1:-1] for one in text)
