"""The cluster-wide settings that apply to a query without DIALECT or SCORER."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

DEFAULT_DIALECT: Final = "search-default-dialect"
DEFAULT_SCORER: Final = "search-default-scorer"
SEARCH_DEFAULTS: Final[Mapping[str, str]] = {DEFAULT_DIALECT: "1", DEFAULT_SCORER: ""}
"""The stored values until CONFIG SET changes them."""

DIALECTS: Final = (1, 2, 3)
BM25: Final = "BM25STD"
"""Redis's name of the only scorer."""


def parse_default(name: str, value: str) -> str:
    """Return a setting as the cluster stores it, which is empty for its initial value. Raise ValueError."""
    if value in ("", SEARCH_DEFAULTS[name]):
        return ""
    choices = [BM25] if name == DEFAULT_SCORER else [str(dialect) for dialect in DIALECTS]
    if value.upper() not in choices:
        raise ValueError(f"argument must be one of the following: {', '.join(choices)}")
    return value.upper()
