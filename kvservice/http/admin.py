"""The admin plane: HTTP without and with TLS, on the event loop of the node.

Guarantees: an address that cannot be bound raises OSError before anything is served; signals stay with the node; a
    scrape holds the loop for SAMPLES_A_SLICE lines at a time. It never says why in more words than an operator needs,
    and nothing of the keyspace.
    /livez     200 as soon as the loop turns: never depends on a leader, on the disk or on replay
    /startupz  200 once the data is loaded, else 503
    /readyz    200 while clients should be sent here, else 503; in both cases a JSON body with the reasons against
    /metrics   Prometheus's text format 0.0.4, which every scraper takes, whatever it asks for
    Where clients have to show a certificate, a TLS caller without one gets the three probes and 403 for all else.
Leaves to the caller: what readiness means (node/health), all other paths with their passwords (kvservice/http/api), and
when
    to stop.
"""

import asyncio
import contextlib
import socket
from collections.abc import Iterator
from typing import Final

import uvicorn
from prometheus_client import CollectorRegistry
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4, generate_latest
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import BaseRoute, Mount, Route
from starlette.types import ASGIApp
from uvicorn.protocols.http.h11_impl import H11Protocol

from kvservice.node.health import NodeHealth
from kvservice.observability.logs import Event, Log
from kvservice.security.client_tls import ClientTls
from kvservice.security.handshakes import Handshakes
from kvservice.settings.values import HostPort
from kvservice.sockets.listening import bound

BACKLOG: Final = 128  # probes and a scraper or two; what is beyond is refused by the kernel
CONNECTIONS_MAX: Final = 64
"""One more closes the one that has waited longest: probes are answered however many connections are open."""
CALL_SECONDS: Final = 30.0
"""For a connection to bring a whole request and take the answer; it is closed then."""
STOP_SECONDS: Final = 2.0
DATE_SECONDS: Final = 1.0
SAMPLES_A_SLICE: Final = 64  # the library takes 7 us a line: half a millisecond
ABORT: Final = "abort"
"""In the ``state`` of a request's scope: the function that closes its connection at once."""

_log = Log("admin")


class AdminPlane:
    """One HTTP server for metrics and probes."""

    def __init__(
        self, address: HostPort, registry: CollectorRegistry, health: NodeHealth, pages: ASGIApp | None = None
    ) -> None:
        self.address = address
        """Where it listens; the port is the true one once it has started."""
        self._registry = registry
        self._health = health
        self._pages = pages
        self._handshakes: Handshakes | None = None
        self._server: _NodeUvicorn | None = None
        self._task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Bind and serve; raise OSError when the address cannot be bound."""
        listeners = await bound("admin_addr", self.address)
        self.address = self.address._replace(port=listeners[0].getsockname()[1])
        for listener in listeners:
            listener.listen(BACKLOG)  # now, for callers that come as soon as the log says so
        config = uvicorn.Config(
            self.application(),
            http=Caller,
            ws="none",
            lifespan="off",
            log_config=None,
            access_log=False,
            server_header=False,
            proxy_headers=False,
            backlog=BACKLOG,
            timeout_graceful_shutdown=1,
        )
        self._server = _NodeUvicorn(config)
        self._task = asyncio.create_task(self._server.serve(sockets=listeners), name="admin")
        _log.info(Event.LISTENING, plane="admin", address=str(self.address))

    async def start_tls(self, address: HostPort, tls: ClientTls) -> None:
        """Serve the same by TLS too, after ``start``; raise OSError when the address cannot be bound."""
        server, loop = self._server, asyncio.get_running_loop()
        assert server is not None
        refusal = PlainTextResponse("a client certificate is required (tls_auth_clients)\n", status_code=403)
        probes = Starlette(routes=[*self._probes(), Mount("", refusal)])

        def new_caller() -> Caller:
            caller = Caller(server.config, server.server_state, {})
            caller.without_certificate = probes if tls.requires_certificate else None
            return caller

        async def secure(connected: socket.socket) -> None:
            await loop.connect_accepted_socket(new_caller, connected, ssl=tls.context("admin"))

        listeners = await bound("admin_tls_addr", address)
        self._handshakes = Handshakes(
            secure,
            lambda: CONNECTIONS_MAX,
            lambda host, error: _log.warning(Event.HANDSHAKE_FAILED, plane="admin_tls", address=host, error=error),
        )
        self._handshakes.listen(listeners, BACKLOG)
        _log.info(Event.LISTENING, plane="admin_tls", address=str(address._replace(port=listeners[0].getsockname()[1])))

    async def stop(self) -> None:
        """Stop serving, within STOP_SECONDS; may be called twice, and without a start."""
        if self._server is None or self._task is None:
            return
        self._server.end()
        task, self._task = self._task, None
        if self._handshakes is not None:
            await self._handshakes.close()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(task, STOP_SECONDS)

    def application(self) -> Starlette:
        """Return the HTTP application, which tests call without a socket."""
        application = Starlette(routes=[*self._probes(), Route("/metrics", self._metrics)])
        if self._pages is not None:
            application.router.default = self._pages
        return application

    def _probes(self) -> list[BaseRoute]:
        return [Route("/livez", self._live), Route("/startupz", self._started), Route("/readyz", self._ready)]

    async def _live(self, _request: Request) -> Response:
        return JSONResponse({"live": True})

    async def _started(self, _request: Request) -> Response:
        started = self._health.is_started
        return JSONResponse({"started": started}, status_code=200 if started else 503)

    async def _ready(self, _request: Request) -> Response:
        reasons = list(self._health.reasons_not_ready())
        return JSONResponse({"ready": not reasons, "reasons": reasons}, status_code=503 if reasons else 200)

    async def _metrics(self, _request: Request) -> Response:
        text = bytearray()
        for part in _rendered(self._registry):
            text += part
            await asyncio.sleep(0)  # commands of clients go first
        return Response(bytes(text), headers={"content-type": CONTENT_TYPE_PLAIN_0_0_4})


def _rendered(registry: CollectorRegistry) -> Iterator[bytes]:
    """Yield the text of a scrape in parts that hold the event loop for about SAMPLES_A_SLICE lines each."""
    for family in registry.collect():
        samples = family.samples
        for start in range(0, max(1, len(samples)), SAMPLES_A_SLICE):
            family.samples = samples[start : start + SAMPLES_A_SLICE]
            part = generate_latest(_OneFamily(family))
            # Every part comes with the family's HELP and TYPE, and a family may have them once.
            yield part if start == 0 else part.split(b"\n", 2)[2]


class _OneFamily(Collector):
    """A collector of one family, so that the library's encoder can be run on one at a time."""

    def __init__(self, family: Metric) -> None:
        self._family = family

    def collect(self) -> Iterator[Metric]:
        yield self._family


class Caller(H11Protocol):
    """A connection to the admin port."""

    since_s = 0.0
    """When it was made or last answered, in the loop's time."""
    without_certificate: ASGIApp | None = None
    """What serves it if it shows no certificate; None where it needs none."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Take the place of the longest waiting one if there is none left."""
        super().connection_made(transport)
        self.app_state = {**self.app_state, ABORT: transport.abort}
        if self.without_certificate is not None and not transport.get_extra_info("peercert"):
            self.app = self.without_certificate
        self.since_s = self.loop.time()
        callers = [one for one in self.connections if isinstance(one, Caller) and not one.transport.is_closing()]
        if len(callers) > CONNECTIONS_MAX:
            min(callers, key=lambda caller: caller.since_s).transport.abort()

    def on_response_complete(self) -> None:
        """Give it time for another request."""
        super().on_response_complete()
        self.since_s = self.loop.time()


class _NodeUvicorn(uvicorn.Server):
    """uvicorn without its signal handlers, as SIGTERM is the node's to handle, and without its ten looks a second."""

    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self._ending = asyncio.Event()

    def end(self) -> None:
        """Serve no more."""
        self.should_exit = True
        self._ending.set()

    async def main_loop(self) -> None:
        """Wait for the end; once a second the date is told and silent callers are closed."""
        while not await self.on_tick(0):
            overdue_s = asyncio.get_running_loop().time() - CALL_SECONDS
            for caller in list(self.server_state.connections):
                if isinstance(caller, Caller) and caller.since_s < overdue_s:
                    caller.transport.abort()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._ending.wait(), DATE_SECONDS)

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave the signals alone."""
        yield
