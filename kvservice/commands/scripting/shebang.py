"""Parses the shebang line (`#!`) of a script or library: the engine, and the flags or the library's name.

Guarantees: the error texts of Redis.
Reference: redis/src/eval.c, evalExtractShebangFlags; redis/src/functions.c, functionExtractLibMetaData.
"""

from __future__ import annotations

import re
from typing import Final

from kvservice.errors import RequestError
from kvservice.protocol.strict_parser import split_inline

FLAGS: Final = frozenset({"no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"})
_MARK: Final = b"#!"
_LINE_BYTES_MAX: Final = 64 * 1024
"""As for an inline command: splitting a line with quotes does not pause."""
_NAME: Final = re.compile(rb"[A-Za-z0-9_]+")


def script_flags(source: bytes) -> frozenset[str] | None:
    """Return a script's flags, or None if it has no shebang line, like all scripts before Redis 7."""
    if not source.startswith(_MARK):
        return None
    engine, *options = _words_of(source, "Invalid script shebang", "Invalid engine in script shebang")
    if engine != b"#!lua":
        raise RequestError(f"Unexpected engine in script shebang: {_printable(engine)}")
    flags: set[str] = set()
    for option in options:
        if not option.startswith(b"flags="):
            raise RequestError(f"Unknown lua shebang option: {_printable(option)}")
        for flag in _printable(option[6:]).split(",") if option[6:] else ():
            if flag not in FLAGS:
                raise RequestError(f"Unexpected flag in script shebang: {flag}")
            flags.add(flag)
    return frozenset(flags)


def library_name(source: bytes) -> bytes:
    """Return the name in a function library's shebang line."""
    if not source.startswith(_MARK):
        raise RequestError("Missing library metadata")
    engine, *options = _words_of(source, "Invalid library metadata", "Invalid library metadata")
    name = None
    for option in options:
        if option[:5].lower() != b"name=":
            raise RequestError(f"Invalid metadata value given: {_printable(option)}")
        if name is not None:
            raise RequestError("Invalid metadata value, name argument was given multiple times")
        name = option[5:]
    if name is None:
        raise RequestError("Library name was not given")
    if _NAME.fullmatch(name) is None:
        raise RequestError(
            "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long"
        )
    if engine[2:].lower() != b"lua":
        raise RequestError(f"Engine '{_printable(engine[2:])}' not found")
    return name


def _words_of(source: bytes, if_unended: str, if_unbalanced: str) -> list[bytes]:
    """Return the words of the first line, which may be quoted. Raise RequestError with one of two texts."""
    end = source.find(b"\n", 0, _LINE_BYTES_MAX)
    if end < 0 or b"\0" in (line := source[:end]):
        raise RequestError(if_unended)
    words = split_inline(line)
    if words is None:
        raise RequestError(if_unbalanced)
    return words


def body_of(source: bytes) -> bytes:
    """Return the source with its shebang line emptied, so that line numbers in errors stay correct."""
    return source[source.find(b"\n") :] if source.startswith(_MARK) else source


def _printable(text: bytes) -> str:
    return text.decode("utf-8", "surrogateescape")
