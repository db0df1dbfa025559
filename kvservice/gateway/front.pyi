import asyncio
import socket
from collections.abc import Callable, Sequence
from typing import Any, Final

from kvservice.gateway.connection import Connection
from kvservice.gateway.gate import FrontParts
from kvservice.node.acl.prefixes import Prefixes
from kvservice.protocol.session import Session
from kvservice.protocol.table import CommandSpec
from kvservice.state_machine.spec_table import SpecTable

# How reads are served: not by the front, from the local state, after a ReadIndex round, or under a read lease.
NO: Final[int]
AT_ONCE: Final[int]
IN_ROUNDS: Final[int]
UNDER_LEASE: Final[int]
SCRIPT_NAMES: Final[tuple[bytes, ...]]

class Front:
    """All RESP clients of a node. Between polls, the caller sets the attributes to the node's state."""

    part_ns: int
    defers_held_input: bool
    unapplied_keys: set[bytes] | None
    local_specs: bytes
    answers_pings: bool
    may_queue: bool
    read_ahead_bytes: int
    unreported_bytes: int
    def __init__(
        self,
        call_soon: Callable[..., object],
        report: Callable[[Connection, Exception], None],
        count: Callable[[list[tuple[int, int]]], None],
        wake: Callable[[], None],
        prefixes_of: Callable[[Session], list[Prefixes] | None],
        begin_read: Callable[[], bool],
    ) -> None: ...
    def fileno(self) -> int:
        """Return the epoll descriptor, which is readable when a client socket is ready."""
    def limit(self, key_bytes_max: int, text_bytes_max: int) -> None:
        """Set the maximum sizes of keys and values on the fast path."""
    def set_specs(self, specs: SpecTable, names: list[bytes]) -> None:
        """Set the table of commands that run through their Python functions, and the names of all commands."""
    def set_waits(
        self,
        begin_pop: Callable[..., object],
        adopt_pop: Callable[..., object],
        run_logged_read: Callable[..., object],
        blocked: object,
    ) -> None:
        """Set what the front needs for blocking commands. It lists the clients that it keeps blocked in ``blocked``."""
    def set_admission(
        self,
        is_short_read: Callable[..., bool],
        growth_check: Callable[[int], object],
        reserve_growth: Callable[..., bool],
        needs_draft: Callable[..., bool],
        together: frozenset[bytes],
    ) -> None:
        """Set those methods of ``Shortcuts``, and the names of the commands that keep their input undivided."""
    def set_scripts(self, shared_calls: object, specs: list[CommandSpec], group_bytes_max: int) -> None:
        """Set what takes the groups of scripts, and the specs of SCRIPT_NAMES."""
    def set_parts(self, parts: FrontParts, first_shares: bytes) -> None:
        """Set what sizes the parts of pipelines, and the shares of a first part."""
    def check_invariants(self) -> None:
        """Assert that the state of each client is legal, and that no poll has left commands behind."""
    def add(self, connected: socket.socket, session: Connection) -> asyncio.Transport:
        """Register a non-blocking socket and its Connection. The caller passes the result to ``connection_made``."""
    def poll(
        self,
        databases: Sequence[object],
        read_path: int,
        may_write: bool,
        wall_clock_ms: int,
        now_s: float,
        arrived_ns: int,
    ) -> tuple[Any, Any, Any, int]:
        """Serve the clients that are ready.

        Return three command batches, each None if empty: writes, reads that need a ReadIndex round, and reads that
        must follow their client's pending writes. Then comes the number of clients that were read from.
        """
    def is_ready(self) -> bool:
        """Return whether another poll would find anything."""
    def has_held_input(self) -> bool:
        """Return whether input that was held back waits for a poll."""
    def queued_bytes(self) -> int:
        """Estimate the size of the commands in batches and groups."""
    def traffic(self) -> tuple[int, int, int, int]:
        """Return and reset: socket reads and bytes read; socket writes and bytes written."""
    def lease_counts(self) -> tuple[int, int]:
        """Return and reset: the reads that were answered under a read lease, and those that were batched instead."""
    def flush(self) -> None:
        """Write the buffered output of all clients, and close the connections that are done."""
