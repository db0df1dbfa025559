"""A pytest plugin for tests that need an environment variable from the start of their interpreter.

Guarantees: a test with the marker ``environment`` runs in an interpreter that has the given variables, and one with
``uncompiled`` in one that has TEST_UNCOMPILED. If this one has not, the test gets a new one, which takes two seconds.
"""

from __future__ import annotations

import os
import subprocess
import sys

import pytest


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    wanted = {name: value for mark in pyfuncitem.iter_markers("environment") for name, value in mark.kwargs.items()}
    if pyfuncitem.get_closest_marker("uncompiled"):
        wanted["TEST_UNCOMPILED"] = os.environ.get("TEST_UNCOMPILED") or "1"
    if wanted.items() <= os.environ.items():
        return None
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    ended = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-rP", pyfuncitem.nodeid],
        cwd=pyfuncitem.config.rootpath, env=environment | wanted,
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    print(ended.stdout, ended.stderr)
    if ended.returncode:
        pytest.fail(f"the test fails with {wanted}; see its output", pytrace=False)
    return True
