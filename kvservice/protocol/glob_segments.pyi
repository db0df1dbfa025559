"""Matches names against a glob pattern that protocol/glob has split at its stars, or against prefixes."""

from typing import Any, final

@final
class Segments:
    """The parts of a pattern between its stars. Calling it tests a name."""

    def __init__(self, segments: tuple[tuple[bytes, ...], ...]) -> None: ...
    def __call__(self, name: bytes, /) -> bool: ...

def is_covered(prefixes: tuple[Any, ...], key: bytes) -> bool:
    """Return whether a key starts with one of the prefixes, or matches a function among them (node/acl/prefixes)."""
