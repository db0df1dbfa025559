"""The Python fallback of functions that a compiled module has taken the place of."""

from __future__ import annotations

from importlib.util import module_from_spec, spec_from_file_location
from types import ModuleType
from unittest.mock import patch


def in_python(module: ModuleType) -> ModuleType:
    """Return a module anew, without its compiled functions."""
    assert module.__file__ is not None
    spec = spec_from_file_location(f"{module.__name__}_in_python", module.__file__)
    assert spec is not None
    assert spec.loader is not None
    fallback = module_from_spec(spec)
    with patch("persistence.compiled.IS_WANTED", False):
        spec.loader.exec_module(fallback)
    return fallback
