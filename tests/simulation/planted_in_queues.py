"""Planted bugs of clients that wait: what they are given, and who is there to take it.

Guarantees: outside of its context nothing is changed.
Leaves to the caller: running a simulation in it (tests/simulation/test_planted_bugs.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import cast
from unittest.mock import patch

from kvservice.dispatch.clients.blocked import BlockedClients
from kvservice.dispatch.clients.undelivered import UndeliveredElements
from kvservice.protocol.reply import MapReply, Reply
from kvservice.simulation.consumers import GROUP, KEY
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import LEFT, BlockedClientTable


@contextmanager
def keeps_what_came_too_late_for_a_client() -> Iterator[None]:
    """What a client was given that had left is nobody's."""
    with patch.object(UndeliveredElements, "put_back", lambda *_given: None):
        yield


@contextmanager
def lets_clients_wait_twice_after_a_failover() -> Iterator[None]:
    """A new leader tells all clients to wait anew, and keeps the waits that they had."""
    begin_entry = Machine.begin_entry

    def begin_anew(machine: Machine, index: int, term: int, stamp_ms: int, payload: bytes) -> None:
        waits = machine.tables.of(BlockedClientTable)
        if term != machine.term:
            for name in list(waits._waits):
                waits.on_end(name, LEFT)
        begin_entry(machine, index, term, stamp_ms, payload)

    with patch.object(Machine, "begin_entry", begin_anew):
        yield


@contextmanager
def confirms_what_came_too_late_for_a_consumer() -> Iterator[None]:
    """Entries that were given to a client that had left count as confirmed."""
    answer = BlockedClients._answer

    def answer_and_confirm(blocked: BlockedClients, name: bytes, reply: Reply) -> None:
        client = blocked._clients.get(name)
        answer(blocked, name, reply)
        if client is not None and client.has_left and isinstance(reply, MapReply):
            ids = [entry[0] for entry in cast("list[list[bytes]]", reply[1])]
            blocked._internal.ask(0, [[b"XACK", KEY, GROUP, *ids]], lambda _replies: None)

    with patch.object(BlockedClients, "_answer", answer_and_confirm):
        yield
