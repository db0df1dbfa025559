"""Chooses between a module compiled with Cython and its Python fallback.

Guarantees: both give the same results and leave the same state. `REDAN_COMPILED=no` forces the fallback.
Leaves to the caller: providing the fallback, and using it when ``load`` returns None.
"""

import os
from importlib import import_module
from typing import Any, Final

IS_WANTED: Final = os.environ.get("REDAN_COMPILED", "yes").strip().lower() not in ("no", "0", "false", "off")
NOT_BUILT: Final = "not built"

_loaded: Final[set[str]] = set()
_missing: Final[dict[str, str]] = {}
"""The modules that were asked for and could not be loaded, each with the reason."""


def implementation() -> str:
    """Return which implementation is in use: "compiled", "partly compiled" or "python"."""
    if not _loaded:
        return "python"
    return "partly compiled" if _missing else "compiled"


def missing_modules() -> str:
    """Return which modules could not be loaded and why, for the log. It is empty if none is missing."""
    if _missing and not _loaded and set(_missing.values()) == {NOT_BUILT}:
        return f"all: {NOT_BUILT}"
    return "; ".join(f"{name}: {reason}" for name, reason in _missing.items())


def load(name: str) -> Any | None:
    """Return the compiled module of a full name; None if it was not built or is not wanted."""
    if not IS_WANTED:
        return None
    try:
        module = import_module(name)
    except ImportError as error:
        _missing[name] = NOT_BUILT if isinstance(error, ModuleNotFoundError) else str(error)
        return None
    _loaded.add(name)
    return module
