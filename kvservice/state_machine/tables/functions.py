"""The metadata that a Redis function library registers when it is loaded."""

from __future__ import annotations

from typing import NamedTuple


class FunctionDetails(NamedTuple):
    """One function of a library."""

    name: bytes
    description: bytes | None
    flags: frozenset[str]


class Library(NamedTuple):
    """What a library registered when it was loaded."""

    name: bytes
    functions: list[FunctionDetails]
