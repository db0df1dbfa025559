"""The route table of the API, which drives both the server and the OpenAPI document.

A handler's signature declares the types of ``query``, ``body`` and the response. Its docstring is the route's
description in the OpenAPI document.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, get_type_hints

from msgspec import Struct

from kvservice.http.api import command_line, commands, leases, listing, reading, status, writing


@dataclass
class Route:
    """One method of one path."""

    tag: str
    method: str
    path: str
    handler: Callable[..., Awaitable[Struct]]
    example: object = None
    """An example of the request body."""
    is_status: bool = False
    """Whether the route also answers while the node loads, and to a remote user who needs no password."""
    status: int = 200

    @cached_property
    def types(self) -> dict[str, Any]:
        """The types of ``return``, and of ``query`` and ``body`` if the handler takes them."""
        return get_type_hints(self.handler)

    @property
    def has_body(self) -> bool:
        """Whether requests must be declared as JSON."""
        return self.method in ("POST", "PUT")

    @property
    def writes_keys(self) -> bool:
        """Whether an Idempotency-Key has an effect."""
        return self.method != "GET" and self.tag != "Cluster"


_TRANSACTION: Final = {
    "compare": [{"key": "order:1", "exists": False}],
    "commands": [["HSET", "order:1", "state", "new"], ["INCR", "orders"]],
}
ROUTES: Final = (
    Route("Keys", "GET", "/v1/keys", listing.list_keys),
    Route("Keys", "GET", "/v1/count", listing.count_keys),
    Route("Keys", "GET", "/v1/key", reading.get_key),
    Route("Keys", "PUT", "/v1/key", writing.set_key, {"value": "hello"}),
    Route("Keys", "DELETE", "/v1/key", writing.delete_key),
    Route("Keys", "PUT", "/v1/expiry", writing.expire_key, {"ttl_ms": 60_000}),
    Route("Keys", "GET", "/v1/survey", status.get_survey),
    Route("Locks", "GET", "/v1/leases", leases.list_leases),
    Route("Commands", "POST", "/v1/command", commands.run_command, {"command": ["ECHO", "hello"]}),
    Route("Commands", "POST", "/v1/transaction", commands.run_transaction, _TRANSACTION),
    Route("Commands", "POST", "/v1/line", command_line.run_line, {"line": 'ECHO "hello world"'}),
    Route("Cluster", "GET", "/v1/cluster", status.get_cluster, is_status=True),
    Route("Cluster", "GET", "/v1/members", status.get_members, is_status=True),
    Route("Cluster", "GET", "/v1/history", status.get_history, is_status=True),
    Route("Cluster", "GET", "/v1/figures", status.get_figures),
    Route("Cluster", "GET", "/v1/activity", status.get_activity),
    Route("Cluster", "GET", "/v1/backups", status.list_backups),
    Route("Cluster", "GET", "/v1/snapshots", status.list_snapshots),
    Route("Cluster", "POST", "/v1/snapshots", status.take_snapshot, {}, status=202),
    Route("Cluster", "GET", "/v1/whoami", status.get_identity),
)
