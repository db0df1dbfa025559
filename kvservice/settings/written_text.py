"""Reads hand-written text, allowing for the quirks of editors and shells on all operating systems.

Guarantees: a byte-order mark, the line ending style, and surrounding whitespace are ignored. A file that is not UTF-8
    is rejected with its encoding or the offending line number, and without showing its content.
Leaves to the caller: interpreting the text.
"""

from __future__ import annotations

import codecs
from os import PathLike
from typing import Final

BYTE_ORDER_MARK: Final = "\ufeff"
# Enough for any password file.
SECRET_FILE_BYTES_MAX: Final = 4096
# Far more than a file with every setting and its comments needs (Redan's has about 10 KiB, Redis's about 100 KiB).
CONFIG_FILE_BYTES_MAX: Final = 1024 * 1024
_QUOTES: Final = ('""', "''", "\u201c\u201d", "\u2018\u2019", "\u201e\u201c")
_BYTE_ORDER_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "UTF-32"),  # must precede UTF-16, whose mark is a prefix of this one
    (codecs.BOM_UTF32_BE, "UTF-32"),
    (codecs.BOM_UTF16_LE, "UTF-16"),
    (codecs.BOM_UTF16_BE, "UTF-16"),
)


def read_written(path: str | PathLike[str], bytes_max: int) -> str:
    """Return the stripped text of a file. Raises OSError, or ValueError if it is too long or not UTF-8."""
    return bare(_read(path, bytes_max))


def read_lines(path: str | PathLike[str], bytes_max: int) -> list[str]:
    """Return the lines of a file as an editor counts them; raises as `read_written` does."""
    return _read(path, bytes_max).removeprefix(BYTE_ORDER_MARK).replace("\r", "\n").split("\n")


def _read(path: str | PathLike[str], bytes_max: int) -> str:
    # The bound keeps a mistaken path (/dev/zero) from filling memory.
    with open(path, "rb") as file:
        raw = file.read(bytes_max + 1)
    if len(raw) > bytes_max:
        raise ValueError(f"longer than {bytes_max} bytes")
    return _decoded(raw)


def bare(text: str) -> str:
    """Strip a byte-order mark and surrounding whitespace."""
    return text.removeprefix(BYTE_ORDER_MARK).strip()


def unquoted(text: str) -> str:
    """Strip the pair of quotes that `docker run --env-file` or the Windows `set` command leaves in a value."""
    return text[1:-1] if len(text) > 1 and text[0] + text[-1] in _QUOTES else text


def _decoded(raw: bytes) -> str:
    encoding = next((name for mark, name in _BYTE_ORDER_MARKS if raw.startswith(mark)), "")
    if not encoding and b"\0" in raw[:2]:  # ASCII text in UTF-16 has a zero in one of its first two bytes
        encoding = "UTF-16"
    if encoding:
        raise ValueError(f"it is in {encoding}; save it as UTF-8")
    try:
        return raw.decode().replace("\r\n", "\n")
    except UnicodeDecodeError as error:
        line = raw.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line} is not UTF-8; save it as UTF-8") from None
