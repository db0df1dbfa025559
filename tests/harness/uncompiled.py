"""A pytest plugin for tests that patch a compiled .py file, whose C functions and methods cannot be patched.

Guarantees: a test with the marker ``uncompiled`` runs in an interpreter that has TEST_UNCOMPILED set. If this one has
not, the test gets a new one, which takes about two seconds.
"""

from __future__ import annotations

import os
import subprocess
import sys

import pytest


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    if os.environ.get("TEST_UNCOMPILED") or not pyfuncitem.get_closest_marker("uncompiled"):
        return None
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    ended = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-rP", pyfuncitem.nodeid],
        cwd=pyfuncitem.config.rootpath, env=environment | {"TEST_UNCOMPILED": "1"},
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    print(ended.stdout, ended.stderr)
    if ended.returncode:
        pytest.fail("the test fails with TEST_UNCOMPILED=1; see its output", pytrace=False)
    return True
