"""The client of `redan ctl` and `redan import`, which stays with the cluster that it has found first.

An application's client follows its given addresses to a new cluster, as after a restore. A command must not, because
its earlier calls went to the old one.

Guarantees: after the first Status, each call names that cluster or one of its shards, at the given addresses too.
A user who may not call Status has no such protection.
"""

from __future__ import annotations

from redan_client import Client
from redan_client.connections import Checkout
from redan_client.stubs import cluster_pb2


class PinnedClient(Client):
    """A client for one run of a command."""

    def _ask_status(self, checkout: Checkout, seconds: float) -> cluster_pb2.StatusResponse:
        status = super()._ask_status(checkout, seconds)
        if self._routes.given and status.cluster_id:
            self._routes.given = []
            # A given address may balance between shards.
            self._learn_shards(checkout.address, self._attempts())
        return status
