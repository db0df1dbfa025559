"""A compiled module that is missing or switched off leaves the work to its Python fallback."""

from __future__ import annotations

import pytest

from persistence import compiled


@pytest.fixture(autouse=True)
def _nothing_loaded(monkeypatch):
    monkeypatch.setattr(compiled, "IS_WANTED", True)
    monkeypatch.setattr(compiled, "_loaded", set())
    monkeypatch.setattr(compiled, "_missing", {})


def test_unbuilt_compiled_modules_are_reported_as_not_built():
    assert [compiled.load("persistence.first"), compiled.load("persistence.second")] == [None, None]
    assert (compiled.implementation(), compiled.missing_modules()) == ("python", "all: not built")


def test_compiled_module_that_fails_to_import_is_reported_with_cause(tmp_path, monkeypatch):
    (tmp_path / "needs_a_library.py").write_text("raise ImportError('liblua5.1.so.0: cannot open')")
    monkeypatch.syspath_prepend(tmp_path)
    assert compiled.load("persistence.compiled") is compiled
    assert (compiled.implementation(), compiled.missing_modules()) == ("compiled", "")
    assert compiled.load("needs_a_library") is None
    assert compiled.implementation() == "partly compiled"
    assert compiled.missing_modules() == "needs_a_library: liblua5.1.so.0: cannot open"


def test_disabled_compiled_modules_are_neither_loaded_nor_reported_missing(monkeypatch):
    monkeypatch.setattr(compiled, "IS_WANTED", False)
    assert compiled.load("persistence.compiled") is None
    assert (compiled.implementation(), compiled.missing_modules()) == ("python", "")
