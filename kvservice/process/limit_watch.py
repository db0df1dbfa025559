"""Logs the memory limit, and fits the node's budget to it when it changes, as when a pod is resized in place.

Guarantees: the limit is read in a thread, with at most one read in flight. One that cannot be read is left unchanged.
Leaves to the caller: calling ``tick`` about once a second, between log entries.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Final

from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.observability.process_memory import process_memory_bytes

READ_SECONDS: Final = 5.0
"""A read takes up to a millisecond, which an idle node should not spend much more often."""
UNTIL_RESTART: Final = (
    "the shares of scripts, of Raft's queues and of requests that grpc.aio receives keep their sizes until a restart"
)

log = Log("server")


class LimitWatch:
    """Watches what the system allows one node."""

    def __init__(self, node: ThisNode) -> None:
        self._node = node
        budget = node.budget
        self._system_bytes = budget.system_bytes
        """The result of the last read."""
        self._due_s = monotonic() + READ_SECONDS
        log.info(Event.MEMORY_LIMIT, bytes=budget.limit_bytes, system_bytes=budget.system_bytes)

    def tick(self) -> None:
        """Apply the result of the last read, and start the next one if it is due."""
        budget = self._node.budget
        if self._system_bytes != budget.system_bytes:
            before_bytes, budget.system_bytes = budget.limit_bytes, self._system_bytes
            if budget.limit_bytes != before_bytes:
                # The defaults of several settings follow from the limit, so this is like a CONFIG SET.
                self._node.config_changed(frozenset())
                log.info(Event.MEMORY_LIMIT_CHANGED, bytes=budget.limit_bytes, before=before_bytes, text=UNTIL_RESTART)
        if monotonic() >= self._due_s:
            self._due_s = inf
            asyncio.get_running_loop().run_in_executor(None, self._read)

    def _read(self) -> None:
        try:
            with suppress(OSError):
                self._system_bytes = process_memory_bytes()
        finally:
            self._due_s = monotonic() + READ_SECONDS
