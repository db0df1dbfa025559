"""A pytest plugin that fails a test module which leaves many file descriptors open.

A worker runs hundreds of modules, so a leak would otherwise fail some later test.
"""

import gc
import os
from collections.abc import Iterator
from typing import Final

import pytest

KEPT_MAX: Final = 200
"""Libraries and the fork servers open a few dozen at their first use, and keep them. So does each node
that has run in the test's own process, with six."""


def open_descriptors() -> int:
    return len(os.listdir("/dev/fd"))


@pytest.fixture(scope="module", autouse=True)
def _no_leaked_descriptors() -> Iterator[None]:
    before = open_descriptors()
    yield
    if open_descriptors() - before > KEPT_MAX:
        # Some objects close theirs only when they are freed.
        gc.collect()
    assert (kept := open_descriptors() - before) <= KEPT_MAX, f"this module has left {kept} file descriptors open"
