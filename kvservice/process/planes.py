"""Starts and stops the two client-facing servers other than RESP: gRPC and admin HTTP.

Guarantees: both answer even while the node loads. Probes and metrics report the real state, and gRPC returns LOADING.
"""

from __future__ import annotations

from kvservice.assembly.replica import ReplicaParts
from kvservice.cluster.members import Members
from kvservice.grpc.metrics import CallMetrics
from kvservice.grpc.server import ApiServer
from kvservice.health.metrics import VitalsMetrics
from kvservice.health.monitor import Vitals
from kvservice.http.admin import AdminPlane
from kvservice.http.api.application import WebApplication
from kvservice.node.health import NodeHealth
from kvservice.node.metrics import add_log_metrics, node_registry
from kvservice.observability.loop_lag import LoopLag
from kvservice.settings.values import HostPort


class Planes:
    """gRPC and admin HTTP of one node."""

    def __init__(
        self, replica: ReplicaParts, health: NodeHealth, members: Members, lag: LoopLag, vitals: Vitals
    ) -> None:
        self._this_node = this_node = replica.this_node
        self._vitals = vitals
        self.registry = node_registry(this_node, lag)
        self._api = ApiServer(
            replica.machine,
            replica.this_node,
            replica.status,
            replica.ids,
            replica.timers,
            replica.client,
            replica.router,
            replica.throttle,
            replica.backpressure,
            replica.divergence,
            replica.connections,
            replica.catch_up,
            health,
            members,
            vitals,
        )
        self._web = WebApplication(
            replica.machine,
            replica.this_node,
            replica.status,
            replica.ids,
            replica.timers,
            replica.connections,
            replica.catch_up,
            vitals,
            self._api.gate,
        )
        self._admin = AdminPlane(replica.config.admin_addr, self.registry, health, self._web)
        self.registry.register(CallMetrics(self._api.gate))
        self.registry.register(VitalsMetrics(vitals))

    async def start(self) -> None:
        """Bind both servers. Raises OSError if an address is unavailable."""
        await self._admin.start()
        tls, tls_address = self._this_node.client_tls, self._this_node.config.admin_tls_addr
        if tls is not None and tls_address is not None:
            await self._admin.start_tls(tls_address, tls)
        self._vitals.admin_listens(self._admin.address, self._admin.tls_address)
        await self._api.start()

    @property
    def grpc_address(self) -> HostPort:
        """Where gRPC clients reach this node; the port is the true one once it has started."""
        return self._api.address

    @property
    def grpc_tls_address(self) -> HostPort | None:
        """The gRPC address with TLS, if there is one."""
        return self._api.tls_address

    def log_opened(self) -> None:
        """Register the log and Raft metrics, now that both exist."""
        add_log_metrics(self.registry, self._this_node)

    async def stop_api(self) -> None:
        """Finish gRPC calls that run, and close."""
        await self._api.stop()

    async def stop_admin(self) -> None:
        """Close the probes, last of all."""
        self._web.end_all()
        await self._admin.stop()
