"""What the API reads of a request. Starlette's class would search all headers again for each name."""

from __future__ import annotations

from starlette.types import Receive, Scope

from kvservice.settings.values import HostPort


class Request:
    """One request, whose body has not been read."""

    __slots__ = ("address", "headers", "receive", "scope")

    def __init__(self, scope: Scope, receive: Receive) -> None:
        self.scope = scope
        self.receive = receive
        self.headers: dict[str, str] = {
            name.decode("latin-1"): value.decode("latin-1").rstrip(" \t") for name, value in reversed(scope["headers"])
        }
        """The first value of each header, by its name in lower case."""
        client = scope.get("client")
        self.address = str(HostPort(*client)) if client else ""
        """Where the request comes from, as CLIENT LIST shows it."""
