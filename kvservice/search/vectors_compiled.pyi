"""Distances between vectors. search/vectors has the rules."""

from collections.abc import Buffer

import numpy as np
from numpy.typing import NDArray

from kvservice.search.definitions import VectorFormat

def measure(
    form: VectorFormat,
    query: bytes,
    vectors: list[bytes | None],
    numbers: Buffer | NDArray[np.uint32],
    found: NDArray[np.float64],
) -> None:
    """Fill ``found`` with the distances from a packed vector to those at some positions; NaN where there is none."""
