"""Chooses between a module compiled with Cython and its Python fallback.

Guarantees: both give the same results and leave the same state. `REDAN_COMPILED=no` forces the fallback.
Leaves to the caller: providing the fallback, and using it when ``load`` returns None.
"""

import os
from importlib import import_module
from typing import Any, Final

IS_WANTED: Final = os.environ.get("REDAN_COMPILED", "yes").strip().lower() not in ("no", "0", "false", "off")


_loaded: Final[set[str]] = set()
_missing: Final[set[str]] = set()
"""Modules that were asked for and are not there."""


def implementation() -> str:
    """Return which implementation is in use: "compiled", "partly compiled" or "python"."""
    if not _loaded:
        return "python"
    return "partly compiled" if _missing else "compiled"


def load(name: str) -> Any | None:
    """Return the compiled module of a full name; None if it was not built or is not wanted."""
    if not IS_WANTED:
        return None
    try:
        module = import_module(name)
    except ImportError:
        _missing.add(name)
        return None
    _loaded.add(name)
    return module
