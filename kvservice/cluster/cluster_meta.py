"""What a node must know about its cluster before it can read its log. Stored in the META file of the data directory.

Guarantees: cluster id, configuration and founders are written when the node enters a cluster. They change only if the
disk loses data or an operator recovers the node as a single-node cluster. ``latest`` follows membership changes.
Layout: msgpack array of version, cluster_id, configuration (replication/core/membership), index, founders,
is_quarantined, term, latest (a configuration).
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple

import msgspec

from replication.core import membership
from replication.core.membership import Configuration

VERSION = 1


class ClusterMeta(NamedTuple):
    """A node's cluster metadata."""

    cluster_id: str
    configuration: Configuration
    """The members as of entry ``index``. It applies until the log or a later snapshot has a newer configuration."""
    index: int = 0  # type: ignore[assignment]  # a log index; tuple.index is never needed
    founders: Mapping[str, str] = MappingProxyType({})
    """The directory id that each initial member had when the cluster was founded, by member name."""
    is_quarantined: bool = False
    """The log starts empty although this node may have acknowledged entries. It votes only after catching up."""
    term: int = 0
    """The node may have answered in this term, so it takes part in no earlier one."""
    latest: Configuration = Configuration(())
    """The last known members. If the log is unreadable, they show whether other nodes can restore the data."""


_Fields = tuple[int, str, bytes, int, dict[str, str], bool, int, bytes]
_DECODER = msgspec.msgpack.Decoder(_Fields)


def recovery_point(name: str, cluster_id: str, last_index: int) -> str:
    """Return the text that identifies one member's log. Every election and every recovery makes it outdated."""
    return f"{name}:{cluster_id}:{last_index}"


def encode(cluster_meta: ClusterMeta) -> bytes:
    """Serialize cluster metadata."""
    cluster_id, configuration, index, founders, is_quarantined, term, latest = cluster_meta
    fields: _Fields = (
        VERSION,
        cluster_id,
        membership.encode(configuration),
        index,
        dict(founders),
        is_quarantined,
        term,
        membership.encode(latest),
    )
    return msgspec.msgpack.encode(fields)


def decode(encoded: bytes) -> ClusterMeta:
    """Deserialize what ``encode`` wrote. Raises ValueError on anything else."""
    try:
        version, cluster_id, configuration, index, founders, is_quarantined, term, latest = _DECODER.decode(encoded)
    except msgspec.MsgspecError as error:
        raise ValueError(f"invalid cluster metadata: {error}") from error
    if version != VERSION:
        raise ValueError(f"the cluster metadata has version {version}, this program knows version {VERSION}")
    return ClusterMeta(
        cluster_id, membership.decode(configuration), index, founders, is_quarantined, term, membership.decode(latest)
    )
