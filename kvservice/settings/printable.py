r"""Shows untrusted bytes and text, such as keys, server errors and file names, on a terminal or in a log line.

Format: printable characters, also beyond ASCII, are unchanged. All others, such as control characters, bidirectional
    overrides and bytes that are not UTF-8, have the escapes of redis-cli: \n, \r, \t, \a, \b, or \xHH for each byte.
Guarantees: redis-cli and protocol.strict_parser.split_inline read the result of ``quoted`` as the same bytes. Escaped
    JSON parses to the same document.
"""

from __future__ import annotations

import json
from typing import Final

ESCAPES: Final = {"\n": r"\n", "\r": r"\r", "\t": r"\t", "\a": r"\a", "\b": r"\b", '"': r"\"", "\\": r"\\"}


def printable(text: str | bytes) -> str:
    """Return a message with its unprintable characters escaped. Backslashes stay, so it may contain escapes already."""
    if isinstance(text, bytes):
        text = text.decode("utf-8", "surrogateescape")
    if text.isprintable():
        return text
    return text.translate({ord(one): ESCAPES.get(one) or _in_hex(one) for one in set(text) if not one.isprintable()})


def escaped(content: bytes) -> str:
    """Return a key or a value for a table. Backslashes are doubled, so different bytes never look the same."""
    return printable(content.replace(b"\\", b"\\\\"))


def quoted(content: bytes) -> str:
    """Return a key or a value in double quotes, as one word of a command."""
    return '"' + escaped(content).replace('"', ESCAPES['"']) + '"'


def printable_json(document: object, *, indent: int | None = None) -> str:
    """Return a document as JSON with unprintable characters escaped. Only indentation adds line breaks."""
    text = json.dumps(document, indent=indent, ensure_ascii=False)
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() or one == "\n" else json.dumps(one)[1:-1] for one in text)


def _in_hex(character: str) -> str:
    # Python keeps a byte that is not UTF-8 as one of these surrogates. JSON can bring in any other.
    errors = "surrogateescape" if "\udc80" <= character <= "\udcff" else "surrogatepass"
    return "".join(f"\\x{byte:02x}" for byte in character.encode("utf-8", errors))
