"""The ASGI application of the admin port, which every console and API request passes through.

Order: route → Host → Origin → cluster id → content type → user → query → body → handler. A large body is therefore
    never read for an unauthenticated client.

Guarantees: every error is JSON (http/api/errors). A request ends at most ANSWER_SECONDS after its body arrived, or when
    its client disconnects, so an abandoned BLPOP consumes no element. No response header echoes request data.
Leaves to the caller: connections, TLS, probes and metrics (http/admin).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec
from starlette.requests import ClientDisconnect
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from kvservice.cluster.client import CLUSTER_ID
from kvservice.dispatch.connections import Connections
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.errors import OutcomeUnknownError, RedanError
from kvservice.grpc.calls import Gate
from kvservice.grpc.cluster_ids import check_cluster
from kvservice.grpc.session import ApiSession, SessionEnded
from kvservice.health.monitor import Vitals
from kvservice.http.api import guards
from kvservice.http.api.call import Call
from kvservice.http.api.decoding import age_ms_of, body_bytes_max, body_of, query_of, received, request_id_of
from kvservice.http.api.errors import HttpError, error_of_request, failure_of, headers_of, status_of
from kvservice.http.api.pages import page_for
from kvservice.http.api.request import Request
from kvservice.http.api.routes import ROUTES, Route
from kvservice.http.api.sending import json_response
from kvservice.http.api.values import Strict
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import Pending
from kvservice.state_machine.machine import Machine

ANSWER_SECONDS: Final = 20.0
"""The admin port closes a connection 30 s after its request began, which leaves 10 s to transfer body and response."""
UNUSED_BODY_BYTES_MAX: Final = 1024
"""Some clients send `{}` with GET and DELETE."""
HEADERS: Final = {
    "cache-control": "no-store",
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; "
        "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
    ),
    "cross-origin-resource-policy": "same-origin",
    "referrer-policy": "same-origin",
    "x-content-type-options": "nosniff",
}
_RAW_HEADERS: Final = [(name.encode(), value.encode()) for name, value in HEADERS.items()]
_ROUTES: Final = {route.path: {one.method: one for one in ROUTES if one.path == route.path} for route in ROUTES}


class WebApplication:
    """The HTTP API and the console of one node."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        ids: UniqueIds,
        timers: Timers,
        connections: Connections,
        catch_up: Callable[[], Pending],
        vitals: Vitals,
        gate: Gate,
    ) -> None:
        self._config = this_node.config
        self._machine = machine
        self._this_node = this_node
        self._status = status
        self._ids = ids
        self._timers = timers
        self._connections = connections
        self._catch_up = catch_up
        self._vitals = vitals
        self._gate = gate
        self._sessions: set[ApiSession] = set()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        request = Request(scope, receive)
        try:
            page = await page_for(request) if scope["method"] in ("GET", "HEAD") else None
            response = page or await self._answer(request, _route_of(request))
        except ClientDisconnect:
            return
        except Exception as exception:
            error = self._gate.as_error("HTTP", exception)
            response = self._json(request, failure_of(error), status_of(error))
            response.headers.update(headers_of(error))
        response.raw_headers += _RAW_HEADERS
        await response(scope, receive, send)

    def end_all(self) -> None:
        """Fail every request that is still waiting for a command, with an unknown outcome."""
        for session in list(self._sessions):
            session.close()

    async def _answer(self, request: Request, route: Route) -> Response:
        guards.check_host(request, self._config)
        guards.check_origin(request)
        check_cluster(request.headers.get(CLUSTER_ID, ""), self._gate.cluster_id())
        if route.has_body:
            guards.check_json(request)
        user = await guards.user_of(
            request, self._config, self._this_node.permissions, self._status, self._catch_up, is_status=route.is_status
        )
        request_id, age_ms = request_id_of(request), age_ms_of(request)
        query = query_of(request, route.types.get("query", Strict))
        bytes_max = body_bytes_max(self._config) if route.has_body else UNUSED_BODY_BYTES_MAX
        # The session comes first, because the user may change while the body arrives.
        session = self._open_session(request, user)
        try:
            async with received(request, self._gate, bytes_max) as body:
                if session.is_closed:
                    raise SessionEnded
                session.end_in(ANSWER_SECONDS)
                parts = {"query": query, "body": body_of(body, route.types.get("body", Strict))}
                arguments = {name: part for name, part in parts.items() if name in route.types}
                call = Call(self._machine, self._this_node, self._vitals, session, request_id, age_ms)
                try:
                    result = await _until_ended(session, route.handler(call, **arguments))
                except RedanError as error:
                    only_reads = route.method == "GET" or call.has_only_read
                    raise error_of_request(error, is_evicted=session.is_evicted, only_reads=only_reads) from None
                return self._json(request, result, route.status)
        finally:
            self._sessions.discard(session)
            session.forget()

    def _json(self, request: Request, body: msgspec.Struct, status: int) -> Response:
        return json_response(body, status, self._this_node.replies, request.address)

    def _open_session(self, request: Request, user: bytes) -> ApiSession:
        session = ApiSession(
            self._machine,
            self._this_node,
            self._ids,
            self._timers,
            self._connections,
            request.address,
            asyncio.get_running_loop(),
        )
        session.is_tls = request.scope["scheme"] == "https"
        session.begin(user)
        self._sessions.add(session)
        return session


def _route_of(request: Request) -> Route:
    routes, method = _ROUTES.get(request.scope["path"]), request.scope["method"]
    if not routes:
        raise HttpError(404, "NO_SUCH_ROUTE", "There is no such route. /docs and /openapi.json list them all.")
    route = routes.get("GET" if method == "HEAD" else method)
    if route is None:
        error = HttpError(405, "WRONG_METHOD", f"This route takes {', '.join(routes)}.")
        error.headers["allow"] = ", ".join(routes)
        raise error
    return route


async def _until_ended(session: ApiSession, handler: Awaitable[msgspec.Struct]) -> msgspec.Struct:
    """Return a handler's result, unless the session is closed from outside or the request times out first."""
    task = session.task = asyncio.current_task()
    assert task is not None
    timer = task.get_loop().call_later(ANSWER_SECONDS, _time_out, session)
    try:
        return await handler
    except asyncio.CancelledError:
        # A cancellation for a lost connection passes through.
        if not session.is_killed:
            raise
        task.uncancel()
        raise session.error_when_closed or SessionEnded() from None
    finally:
        timer.cancel()
        session.task = None


def _time_out(session: ApiSession) -> None:
    text = f"outcome: no reply within {ANSWER_SECONDS:.0f} s, the longest wait over HTTP"
    session.error_when_closed = OutcomeUnknownError(text)
    session.close()
