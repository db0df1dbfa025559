"""Text that people write for the program, as editors and shells of every system leave it.

Guarantees: a byte-order mark, the kind of line ends, and blanks around the text make no difference. A file in another
    encoding than UTF-8 is refused with the name of the encoding or the line, and none of its content.
Leaves to the caller: what the text means.
"""

from __future__ import annotations

import codecs
from os import PathLike
from typing import Final

BYTE_ORDER_MARK: Final = "\ufeff"
# A file that holds a password needs no more.
SECRET_FILE_BYTES_MAX: Final = 4096
# Far above a file with every setting and its comments (ours has about 10 KiB, that of Redis 100).
CONFIG_FILE_BYTES_MAX: Final = 1024 * 1024
_QUOTES: Final = ('""', "''", "\u201c\u201d", "\u2018\u2019", "\u201e\u201c")
_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "UTF-32"),  # before the mark of UTF-16, with which it begins
    (codecs.BOM_UTF32_BE, "UTF-32"),
    (codecs.BOM_UTF16_LE, "UTF-16"),
    (codecs.BOM_UTF16_BE, "UTF-16"),
)


def read_written(path: str | PathLike[str], bytes_max: int) -> str:
    """Return the text of a file; raise OSError, or ValueError if it is longer than that or no UTF-8."""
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
    """Return text without what stands around it unseen."""
    return text.removeprefix(BYTE_ORDER_MARK).strip()


def unquoted(text: str) -> str:
    """Return text without the pair of quotes that `docker run --env-file` or `set` of Windows leaves around it."""
    return text[1:-1] if len(text) > 1 and text[0] + text[-1] in _QUOTES else text


def _decoded(raw: bytes) -> str:
    encoding = next((name for mark, name in _MARKS if raw.startswith(mark)), "")
    if not encoding and b"\0" in raw[:2]:  # one of the first two bytes is zero where ASCII stands in UTF-16
        encoding = "UTF-16"
    if encoding:
        raise ValueError(f"it is in {encoding}; save it as UTF-8")
    try:
        return raw.decode().replace("\r\n", "\n")
    except UnicodeDecodeError as error:
        line = raw.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line} is not UTF-8; save it as UTF-8") from None
