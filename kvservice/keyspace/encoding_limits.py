"""Up to where a type has its small encoding, which OBJECT ENCODING names and DUMP writes.

Guarantees: the same on every node, for CONFIG SET changes them for the whole cluster
(state_machine/tables/cluster_settings).
Leaves to the caller: lawful values; a collection keeps in ``form`` that it was larger once.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

THRESHOLDS: Final[Mapping[str, str]] = {
    "list-max-listpack-size": "-2", "list-compress-depth": "0",
    "hash-max-listpack-entries": "512", "hash-max-listpack-value": "64",
    "set-max-intset-entries": "512", "set-max-listpack-entries": "128", "set-max-listpack-value": "64",
    "zset-max-listpack-entries": "128", "zset-max-listpack-value": "64",
    "stream-node-max-bytes": "4096", "stream-node-max-entries": "100", "hll-sparse-max-bytes": "3000",
}  # fmt: skip
"""Up to where a type has its small encoding, with the values of Redis 7.2. The same on every node, or OBJECT ENCODING
would differ: CONFIG SET changes them for the whole cluster."""


class EncodingLimits:
    """The numbers, under their Redis names."""

    __slots__ = tuple(name.replace("-", "_") for name in THRESHOLDS)

    hash_max_listpack_entries: int
    hash_max_listpack_value: int
    hll_sparse_max_bytes: int
    list_max_listpack_size: int
    set_max_intset_entries: int
    set_max_listpack_entries: int
    set_max_listpack_value: int
    stream_node_max_bytes: int
    stream_node_max_entries: int
    zset_max_listpack_entries: int
    zset_max_listpack_value: int

    def __init__(self, changed: Mapping[str, str]) -> None:
        for name, usual in THRESHOLDS.items():
            setattr(self, name.replace("-", "_"), int(changed.get(name, usual)))
