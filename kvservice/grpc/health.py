"""The standard gRPC health service, which reports liveness, readiness and leadership.

Service names: `""`, `readiness` and `redan.kv.v1.KVService` are SERVING while the node is ready for clients. `leader`
is SERVING while the node is ready and is the leader, so a stock client with round_robin and a health check on `leader`
follows the leader automatically. `liveness` and `redan.cluster.v1.ClusterService` are SERVING as long as the event loop
runs.

Guarantees: ``Check`` and ``List`` return the current status, and ``Watch`` reports a change within ``POLL_SECONDS``. A
client that does not read delays no other.
Leaves to the caller: the definition of readiness; limits, and turning errors into a status (grpc/unauthenticated).
Reference: grpc.health.v1.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc  # type: ignore[import-untyped]

from kvservice.errors import RequestError
from kvservice.node.health import NodeHealth as NodeHealth

POLL_SECONDS: Final = 0.1
ALWAYS: Final = ("liveness", "redan.cluster.v1.ClusterService")
WHEN_READY: Final = ("", "readiness", "redan.kv.v1.KVService")
WHEN_LEADING: Final = ("leader",)

HealthContext = grpc.aio.ServicerContext[Any, Any]


class UnknownService(RequestError):  # noqa: N818 - named like the other errors
    """The health check names an unknown service."""

    grpc_status = "NOT_FOUND"
    reason = "UNKNOWN_SERVICE"


class HealthService(health_pb2_grpc.HealthServicer):  # type: ignore[misc]  # the library has no types
    """Replaces grpcio's health servicer, which holds a lock while it writes, so that one slow client blocks all."""

    def __init__(self, health: NodeHealth, is_leader: Callable[[], bool]) -> None:
        self._health = health
        self._is_leader = is_leader
        self._is_stopping = False
        self._waiting: dict[tuple[str, int | None], set[asyncio.Event]] = {}
        """The Watches by their service and its last status. They share one timer, so an idle one costs no time."""
        self._timer: asyncio.TimerHandle | None = None

    def stop(self) -> None:
        """Report NOT_SERVING for every service, and end the health ``Watch`` streams."""
        self._is_stopping = True

    def status_of(self, service: str) -> int | None:
        """Return the current status of a service, or None if the name is unknown."""
        if service in ALWAYS:
            serving = True
        elif service in WHEN_READY:
            serving = not self._health.reasons_not_ready()
        elif service in WHEN_LEADING:
            serving = not self._health.reasons_not_ready() and self._is_leader()
        else:
            return None
        statuses = health_pb2.HealthCheckResponse
        return int(statuses.SERVING if serving and not self._is_stopping else statuses.NOT_SERVING)

    async def Check(self, request: Any, context: HealthContext) -> Any:  # noqa: N802 - the name of the call
        """Return the status of one service."""
        status = self.status_of(request.service)
        if status is None:
            raise UnknownService(f"there is no health of '{request.service:.64}'")
        return health_pb2.HealthCheckResponse(status=status)

    async def List(self, request: Any, context: HealthContext) -> Any:  # noqa: N802 - the name of the call
        """Return the status of every service."""
        names = (*ALWAYS, *WHEN_READY, *WHEN_LEADING)
        return health_pb2.HealthListResponse(statuses={name: {"status": self.status_of(name)} for name in names})

    async def Watch(self, request: Any, context: HealthContext) -> AsyncIterator[Any]:  # noqa: N802 - the name of the call
        """Stream the status of one service, and every change of it."""
        last: int | None = None
        while True:
            is_last = self._is_stopping
            found = self.status_of(request.service)
            status = int(health_pb2.HealthCheckResponse.SERVICE_UNKNOWN) if found is None else found
            if status != last:
                yield health_pb2.HealthCheckResponse(status=status)
                last = status
            if is_last:
                return
            await self._wait_for_change("unknown" if found is None else request.service, found)

    async def _wait_for_change(self, service: str, status: int | None) -> None:
        changed, waiting = asyncio.Event(), self._waiting.setdefault((service, status), set())
        waiting.add(changed)
        self._poll_later()
        try:
            await changed.wait()
        finally:
            waiting.remove(changed)

    def _poll_later(self) -> None:
        if self._timer is None and any(self._waiting.values()):
            self._timer = asyncio.get_running_loop().call_later(POLL_SECONDS, self._poll)

    def _poll(self) -> None:
        self._timer = None
        self._poll_later()
        for (service, status), waiting in self._waiting.items():
            if waiting and (self._is_stopping or self.status_of(service) != status):
                for changed in waiting:
                    changed.set()
