"""Reads the text files that users write: settings, passwords, ACL files and the like.

Guarantees: a byte-order mark and the line ending style are ignored. A file that is not UTF-8 is rejected without
    showing its content.
Leaves to the caller: interpreting the text.
"""

from __future__ import annotations

from os import PathLike
from typing import Final

BYTE_ORDER_MARK: Final = "\ufeff"
# Enough for any password file.
SECRET_FILE_BYTES_MAX: Final = 4096
# Far more than a file with every setting and its comments needs (Redan's has about 10 KiB, Redis's about 100 KiB).
CONFIG_FILE_BYTES_MAX: Final = 1024 * 1024
NOT_UTF8: Final = "it is not UTF-8 text; save it as UTF-8"


def read_text(path: str | PathLike[str], bytes_max: int) -> str:
    """Return the text of a file. Raises OSError, or ValueError if it is too long or not UTF-8 text."""
    # The bound keeps a mistaken path (/dev/zero) from filling memory.
    with open(path, "rb") as file:
        raw = file.read(bytes_max + 1)
    if len(raw) > bytes_max:
        raise ValueError(f"longer than {bytes_max} bytes")
    # Zero bytes are valid UTF-8, but no text has them. They would silently become a part of a password.
    if b"\0" in raw:
        raise ValueError(NOT_UTF8)
    try:
        return raw.decode("utf-8-sig").replace("\r\n", "\n")
    except UnicodeDecodeError:  # Its message shows a byte of the file.
        raise ValueError(NOT_UTF8) from None


def read_secret(path: str | PathLike[str]) -> str:
    """Return the text of a file without the whitespace around it; raises as `read_text` does."""
    return read_text(path, SECRET_FILE_BYTES_MAX).strip()


def read_lines(path: str | PathLike[str], bytes_max: int) -> list[str]:
    """Return the lines of a file as an editor counts them; raises as `read_text` does."""
    return read_text(path, bytes_max).replace("\r", "\n").split("\n")


def bare(text: str) -> str:
    """Strip a byte-order mark and surrounding whitespace, which `$(cat FILE)` leaves in a value."""
    return text.removeprefix(BYTE_ORDER_MARK).strip()


def unquoted(text: str) -> str:
    """Strip the pair of quotes that `docker run --env-file` leaves in a value."""
    return text[1:-1] if len(text) > 1 and text[0] + text[-1] in ('""', "''") else text
