"""Parses the shebang line (`#!`) of a script or library: the engine, and the flags or the library's name.

Guarantees: the error texts of Redis.
Reference: redis/src/eval.c, evalExtractShebangFlags; redis/src/functions.c, functionExtractLibMetaData.
"""

from __future__ import annotations

import re
from typing import Final

from kvservice.errors import RequestError

FLAGS: Final = frozenset({"no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"})
_MARK: Final = b"#!"
_NAME: Final = re.compile(rb"[A-Za-z0-9_]+")


def script_flags(source: bytes) -> frozenset[str] | None:
    """Return a script's flags, or None if it has no shebang line, like all scripts before Redis 7."""
    if not source.startswith(_MARK):
        return None
    line, line_end, _ = source.partition(b"\n")
    if not line_end:
        raise RequestError("Invalid script shebang")
    engine, *options = line.split()
    if engine != b"#!lua":
        raise RequestError(f"Unexpected engine in script shebang: {_printable(engine)}")
    flags: set[str] = set()
    for option in options:
        if not option.startswith(b"flags="):
            raise RequestError(f"Unknown lua shebang option: {_printable(option)}")
        for flag in _printable(option[6:]).split(","):
            if flag not in FLAGS:
                raise RequestError(f"Unexpected flag in script shebang: {flag}")
            flags.add(flag)
    return frozenset(flags)


def library_name(source: bytes) -> bytes:
    """Return the name in a function library's shebang line."""
    if not source.startswith(_MARK):
        raise RequestError("Missing library metadata")
    line, line_end, _ = source.partition(b"\n")
    if not line_end:
        raise RequestError("Invalid library metadata")
    engine, *options = line.split()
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


def body_of(source: bytes) -> bytes:
    """Return the source with its shebang line emptied, so that line numbers in errors stay correct."""
    return source[source.find(b"\n") :] if source.startswith(_MARK) else source


def _printable(text: bytes) -> str:
    return text.decode("utf-8", "surrogateescape")
