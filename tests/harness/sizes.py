"""How much of a long test `make test` and CI run. Every other target runs it at its full size.

Guarantees: `make nightly-tests` runs what is left out. It takes the cases with the marker ``nightly``, all Hypothesis
tests, and all tests of a module that imports ``sized``.
Leaves to the caller: calling ``sized`` in the test's own module, and making the same assertions at both sizes.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Any, Final

import pytest

IS_SAMPLE: Final = os.environ.get("TEST_SIZE") == "sample"


def sized[Size](sample: Size, full: Size) -> Size:
    """Return the size of a loop or of a list of cases."""
    return sample if IS_SAMPLE else full


def examples(full: int) -> int:
    """Return how many examples Hypothesis tries. A sample has half of them."""
    return sized(-(-full // 2), full)


def nightly(*cases: Any) -> list[Any]:
    """Mark cases of a parametrized test as nightly. Each case is one argument of the test."""
    return [pytest.param(case, marks=pytest.mark.nightly) for case in cases]


def first_in_ci(cases: Iterable[Any], count: int = 1) -> list[Any]:
    """Mark all but the first cases as nightly."""
    listed = list(cases)
    return [*listed[:count], *nightly(*listed[count:])]
