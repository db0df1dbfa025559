"""The size limits of each type's compact encoding, which OBJECT ENCODING reports and DUMP writes.

Guarantees: the limits are the same on every node, because CONFIG SET changes them for the whole cluster
(state_machine/tables/cluster_settings).
Leaves to the caller: validating the values. A collection remembers in ``encoding`` that it once exceeded a limit.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from kvservice.structures.idempotence import DURATION_S, DURATIONS_S, IDS_MAX, SIZES

THRESHOLDS: Final[Mapping[str, str]] = {
    "list-max-listpack-size": "-2", "list-compress-depth": "0",
    "hash-max-listpack-entries": "512", "hash-max-listpack-value": "64",
    "set-max-intset-entries": "512", "set-max-listpack-entries": "128", "set-max-listpack-value": "64",
    "zset-max-listpack-entries": "128", "zset-max-listpack-value": "64",
    "stream-node-max-bytes": "4096", "stream-node-max-entries": "100", "hll-sparse-max-bytes": "3000",
    "stream-idmp-duration": str(DURATION_S), "stream-idmp-maxsize": str(IDS_MAX),
}  # fmt: skip
"""The settings, with the defaults of Redis. The last two are the defaults of XCFGSET, which are shared the same way."""
RANGES: Final[Mapping[str, range]] = {"stream-idmp-duration": DURATIONS_S, "stream-idmp-maxsize": SIZES}


class EncodingLimits:
    """The limits as attributes, named after their Redis settings."""

    __slots__ = tuple(name.replace("-", "_") for name in THRESHOLDS)

    hash_max_listpack_entries: int
    hash_max_listpack_value: int
    hll_sparse_max_bytes: int
    list_max_listpack_size: int
    set_max_intset_entries: int
    set_max_listpack_entries: int
    set_max_listpack_value: int
    stream_idmp_duration: int
    stream_idmp_maxsize: int
    stream_node_max_bytes: int
    stream_node_max_entries: int
    zset_max_listpack_entries: int
    zset_max_listpack_value: int

    def __init__(self, changed: Mapping[str, str]) -> None:
        for name, default in THRESHOLDS.items():
            setattr(self, name.replace("-", "_"), int(changed.get(name, default)))
