"""Refuses a gRPC call or HTTP request that names another cluster, as happens when an address has been reused.

Guarantees: the check comes before the password's, so that a client learns to leave the node whatever its password is
there. The error does not reveal this cluster's id. A node that is in no cluster yet refuses every id.
Leaves to the caller: checking before anything runs. Links between shards compare ids when they connect (shards/links).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvservice.cluster.client import CLUSTER_ID
from kvservice.errors import WrongCluster

if TYPE_CHECKING:
    from grpc.aio import ServicerContext


def check_cluster(named: str | bytes, own: str) -> None:
    """Raise WrongCluster unless a caller has named this node's cluster, or none."""
    if named and named != own:
        raise WrongCluster


def cluster_named_by(context: ServicerContext[bytes, bytes]) -> str | bytes:
    """Return the cluster id in a call's metadata; empty if there is none."""
    for key, value in context.invocation_metadata() or ():
        if key == CLUSTER_ID:
            return value
    return ""
