"""Keeps the log indexes that clients have saved from meaning other entries after a restore.

A restored or recovered cluster writes new entries under indexes that its predecessor has used. A Watch that resumed
from a position of the predecessor would therefore miss changes. So such a cluster adds an offset, which follows from
its id, to the indexes that clients see, as etcd does with ``--bump-revision``.

Its id begins with RESTORED_MARK, which is how members that join later know. The ids of restored shards are computed in
the log and cannot have the mark, so every shard has an offset from feature level 8 on.

Guarantees: a position of one cluster falls into the log of another with a chance of that log's length in 2 ** 46.
"""

from __future__ import annotations

from functools import lru_cache
from hashlib import sha256
from secrets import token_hex
from typing import Final

from kvservice.state_machine.behaviour_levels import SHARDS_OFFSET_INDEXES
from kvservice.state_machine.machine import Machine

RESTORED_MARK: Final = "ffffff"
ID_DIGITS: Final = 16
OFFSET_MIN: Final = 1 << 46
"""No log is this long. Twice as much still leaves the bits of a shard's number free (grpc/change_feed)."""


def restored_cluster_id() -> str:
    """Return a new id for a cluster that continues the log of another."""
    return RESTORED_MARK + token_hex((ID_DIGITS - len(RESTORED_MARK)) // 2)


def index_offset(cluster_id: str, machine: Machine) -> int:
    """Return what a node adds to the log indexes that clients see."""
    if cluster_id.startswith(RESTORED_MARK) or (
        machine.shards.plan is not None and machine.level >= SHARDS_OFFSET_INDEXES
    ):
        return _offset_of(cluster_id)
    return 0


def log_index(index: int, cluster_id: str) -> int:
    """Return the log index for one that a client of a cluster has seen. Any other index is returned as it is."""
    offset = _offset_of(cluster_id)
    return index - offset if offset <= index < offset + OFFSET_MIN else index


@lru_cache(maxsize=64)
def _offset_of(cluster_id: str) -> int:
    return OFFSET_MIN + int.from_bytes(sha256(cluster_id.encode()).digest(), "big") % OFFSET_MIN
