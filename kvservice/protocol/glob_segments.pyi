"""Matches names against a glob pattern that protocol/glob has split at its stars."""

from typing import final

@final
class Segments:
    """The parts of a pattern between its stars. Calling it tests a name."""

    def __init__(self, segments: tuple[tuple[bytes, ...], ...]) -> None: ...
    def __call__(self, name: bytes, /) -> bool: ...
