"""The steps of an aggregation, as a client gives them. search/aggregation runs them."""

from __future__ import annotations

from typing import Final, NamedTuple

REDUCERS: Final = ("COUNT", "SUM", "AVG", "MIN", "MAX")


class Load(NamedTuple):
    """Reads properties from each result's key."""

    sources: dict[bytes, bytes]
    """For each property, the name of a field or a path."""


class LoadAll(NamedTuple):
    """Reads all fields of a hash, or a whole document as the property ``$``."""


class Apply(NamedTuple):
    """Computes a property."""

    expression: bytes
    name: bytes


class Keep(NamedTuple):
    """FILTER: keeps the results for which an expression is true."""

    expression: bytes


class Reducer(NamedTuple):
    """Computes one property of a group."""

    function: str
    source: bytes | None
    """The property of the members that it reads. COUNT has none."""
    name: bytes


class Group(NamedTuple):
    """Replaces the results that agree in some properties with one."""

    names: list[bytes]
    reducers: list[Reducer]


class SortKey(NamedTuple):
    """One property of SORTBY."""

    name: bytes
    is_descending: bool


class Page(NamedTuple):
    """SORTBY and LIMIT, which are one step so that only the results up to the end of the page are kept."""

    keys: tuple[SortKey, ...] = ()
    offset: int = 0
    size: int = 10


Step = Load | LoadAll | Apply | Keep | Group | Page
