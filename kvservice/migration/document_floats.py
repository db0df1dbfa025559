"""Compares the floats of a document in Redis with those that the same writes have left in Redan.

Redan keeps the value of every number. Redis's parser can miss the last digit of a float, and takes an integer beyond 64
bits for a float. Redis also stores an array in 16 or 32 bits if that loses nothing, and then shows fewer digits.
No digest can allow for that without hiding real differences too, so floats are kept beside the digest of the rest.
"""

from __future__ import annotations

import sys
from math import ulp
from typing import Final

from msgspec import json, msgpack

from kvservice.rdb.cbor import narrow_spellings

ERROR_ULPS_MAX: Final = 3
"""Redis rounds three times: the digits, a power of ten, and their product or quotient."""
EXACT_INTEGERS: Final = range(-(1 << 63), 1 << 64)

_decode: Final = msgpack.Decoder(tuple[list[float], list[float]]).decode


def split_floats(text: bytes) -> tuple[bytes, bytes]:
    """Return a document with sorted names and 0.0 for each float, and its floats for ``are_floats_alike``."""
    in_arrays: list[float] = []
    others: list[float] = []

    def without_floats(value: object, floats: list[float]) -> object:
        if isinstance(value, dict):
            return {name: without_floats(value[name], others) for name in sorted(value)}
        if isinstance(value, list):
            return [without_floats(element, in_arrays) for element in value]
        if isinstance(value, int) and value not in EXACT_INTEGERS and abs(value) <= sys.float_info.max:
            value = float(value)
        if isinstance(value, float):
            floats.append(value)
            return 0.0
        return value

    rest = without_floats(json.decode(text), others)
    return json.encode(rest), msgpack.encode((in_arrays, others))


def are_floats_alike(source: bytes, cluster: bytes) -> bool:
    """Return whether Redis may have made the source's floats of the cluster's. The documents are otherwise equal."""
    if source == cluster:
        return True
    source_in_arrays, source_others = _decode(source)
    cluster_in_arrays, cluster_others = _decode(cluster)
    return all(map(_is_close, source_others, cluster_others)) and all(
        _is_close(theirs, ours) or theirs in narrow_spellings(ours)
        for theirs, ours in zip(source_in_arrays, cluster_in_arrays, strict=True)
    )


def _is_close(theirs: float, ours: float) -> bool:
    return abs(theirs - ours) <= ERROR_ULPS_MAX * ulp(ours)
