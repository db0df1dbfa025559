"""The admin port: an HTTP and HTTPS server on the node's event loop.

Guarantees: an address that cannot be bound raises OSError before anything is served. Signal handling stays with the
    node. A scrape yields to the event loop after every SAMPLES_A_SLICE lines. Probes give only a brief reason, and
    reveal nothing about the keys.
    /livez     200 while the event loop and the node's timers run, regardless of leader, disk and log replay
    /startupz  200 once the data is loaded, else 503
    /readyz    200 while the node should receive client traffic, else 503; the JSON body lists the reasons
    /metrics   Prometheus's text format 0.0.4, which every scraper accepts, regardless of the Accept header
    If client certificates are required, a TLS client without one can use the three probes and gets 403 elsewhere.
Leaves to the caller: defining readiness (node/health), serving and authenticating all other paths (kvservice/http/api),
    and deciding when to stop.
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
from starlette.routing import Mount, Route
from starlette.types import ASGIApp, Receive, Scope, Send

from kvservice.http.caller import CONNECTIONS_MAX, Caller
from kvservice.node.health import NodeHealth
from kvservice.observability.logs import Event, Log
from kvservice.security.client_tls import ClientTls
from kvservice.security.handshakes import Handshakes
from kvservice.settings.values import HostPort
from kvservice.sockets.listening import bound
from replication.tasks import start_task

BACKLOG: Final = 128  # enough for probes and a scraper or two; the kernel refuses the rest
CALL_SECONDS: Final = 30.0
"""A connection is closed if it does not complete a request and its response within this time."""
IDLE_SECONDS: Final = 660
"""How long a connection stays open between requests. Proxies keep theirs for up to ten minutes, and must be the side
that closes: a request that crosses the node's close fails with 502."""
STOP_SECONDS: Final = 2.0
DATE_SECONDS: Final = 1.0
SAMPLES_A_SLICE: Final = 64  # the library takes 7 us per line, so a slice takes half a millisecond

_log = Log("admin")


class AdminPlane:
    """One HTTP server for metrics and probes."""

    def __init__(
        self, address: HostPort, registry: CollectorRegistry, health: NodeHealth, pages: ASGIApp | None = None
    ) -> None:
        self.address = address
        """The listen address. After `start`, it has the actual port even if port 0 was requested."""
        self.tls_address: HostPort | None = None
        """The listen address with TLS, after `start_tls`."""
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
            listener.listen(BACKLOG)  # listen before logging, for clients that connect on seeing the log line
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
            timeout_keep_alive=IDLE_SECONDS,
            timeout_graceful_shutdown=1,
        )
        self._server = _NodeUvicorn(config)
        self._task = start_task(self._server.serve(sockets=listeners), "admin")
        _log.info(Event.LISTENING, plane="admin", address=str(self.address))

    async def start_tls(self, address: HostPort, tls: ClientTls) -> None:
        """Also serve over TLS. Call it after ``start``. Raises OSError if the address cannot be bound."""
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
        self.tls_address = address._replace(port=listeners[0].getsockname()[1])
        _log.info(Event.LISTENING, plane="admin_tls", address=str(self.tls_address))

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

    def application(self) -> ASGIApp:
        """Return the HTTP application, which tests call without a socket."""
        routes = self.routes()
        own, paths = Starlette(routes=routes), {route.path for route in routes}
        pages = self._pages or own

        # Passing through Starlette's router and middleware would cost more than most commands.
        async def application(scope: Scope, receive: Receive, send: Send) -> None:
            await (own if scope["path"].rstrip("/") in paths else pages)(scope, receive, send)

        return application

    def routes(self) -> list[Route]:
        """Return the routes that this class answers itself."""
        return [*self._probes(), Route("/metrics", self._metrics)]

    def _probes(self) -> list[Route]:
        return [Route("/livez", self._live), Route("/startupz", self._started), Route("/readyz", self._ready)]

    async def _live(self, _request: Request) -> Response:
        is_live = self._health.is_live()
        return JSONResponse({"live": is_live}, status_code=200 if is_live else 503)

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
            await asyncio.sleep(0)  # let client commands run between slices
        return Response(bytes(text), headers={"content-type": CONTENT_TYPE_PLAIN_0_0_4})


def _rendered(registry: CollectorRegistry) -> Iterator[bytes]:
    """Yield the text of a scrape in parts of about SAMPLES_A_SLICE lines."""
    for family in registry.collect():
        samples = family.samples
        for start in range(0, max(1, len(samples)), SAMPLES_A_SLICE):
            family.samples = samples[start : start + SAMPLES_A_SLICE]
            part = generate_latest(_OneFamily(family))
            # The encoder repeats the family's HELP and TYPE lines in each part, but they may appear only once.
            yield part if start == 0 else part.split(b"\n", 2)[2]


class _OneFamily(Collector):
    """A collector of one family, so that the library's encoder can be run on one at a time."""

    def __init__(self, family: Metric) -> None:
        self._family = family

    def collect(self) -> Iterator[Metric]:
        yield self._family


class _NodeUvicorn(uvicorn.Server):
    """uvicorn without its signal handlers, because the node handles SIGTERM, and without its 100 ms polling."""

    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self._ending = asyncio.Event()

    def end(self) -> None:
        """Make the server shut down."""
        self.should_exit = True
        self._ending.set()

    async def main_loop(self) -> None:
        """Run until shutdown. Once a second, refresh the Date header and close connections that timed out."""
        while not await self.on_tick(0):
            overdue_s = asyncio.get_running_loop().time() - CALL_SECONDS
            for caller in list(self.server_state.connections):
                if isinstance(caller, Caller) and caller.since_s < overdue_s and not caller.is_idle:
                    caller.transport.abort()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._ending.wait(), DATE_SECONDS)

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Install no signal handlers."""
        yield
