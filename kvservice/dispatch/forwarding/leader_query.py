"""Sends a node command to the leader, for what only the leader knows: replication progress and the running script."""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter_ns
from typing import Final

from kvservice.dispatch.batch import Call
from kvservice.dispatch.router import Router
from kvservice.protocol.reply import Reply, Status
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec

HERE: Final = Status(b"HERE")
"""The reply if this node became the leader before the query was forwarded. The caller then answers it locally."""


def _is_here(_context: object, _args: Args) -> Reply:
    return HERE


QUERY: Final = CommandSpec("redan.ask", _is_here, -1, frozenset({"fast"}))
"""The spec under which the router carries a query."""


class LeaderQuery(Session):
    """The session of one query."""

    def __init__(self, session_id: int, db: int, answered: Callable[[Reply], None]) -> None:
        super().__init__(session_id, "", "", 0.0)
        self.db = db
        self._answered = answered

    def send(self, router: Router, args: Args) -> None:
        """Send the command, without admission on this node."""
        router.ask_leader(Call(self, self.db, [QUERY], [args], perf_counter_ns(), QUERY))

    def read(self, router: Router) -> None:
        """Send a read that touches no data, whose reply is ``HERE`` if this node has become current and run it."""
        router.read(Call(self, self.db, [QUERY], [[b"PING"]], perf_counter_ns(), QUERY))

    def deliver(self, replies: list[Reply]) -> None:
        """Pass the reply to the callback."""
        self._answered(replies[0])

    def close(self, after_replies: bool = True) -> None:
        """Mark the session as closed; it has no connection."""
        self.is_closed = True
