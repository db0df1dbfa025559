"""Planted bugs of messages: who hears them, and how often.

Guarantees: outside of its context nothing is changed.
Leaves to the caller: running a simulation in it (tests/simulation/test_planted_bugs.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from kvservice.dispatch.clients.pubsub import PubSub


@contextmanager
def loses_messages_while_it_follows() -> Iterator[None]:
    """A node that does not lead leaves out some messages."""
    tell = PubSub.tell

    def tell_some(publications: PubSub, kind: bytes, channel: bytes, message: bytes) -> None:
        service = publications._service
        if service.node.is_leader or service.machine.index % 5:
            tell(publications, kind, channel, message)

    with patch.object(PubSub, "tell", tell_some):
        yield


@contextmanager
def tells_messages_as_they_are_sent() -> Iterator[None]:
    """Subscribers hear a message when its node takes it, before the log has it."""
    admit = PubSub.__init__

    def begin(publications: PubSub, service, call_soon) -> None:  # type: ignore[no-untyped-def]
        admit(publications, service, call_soon)
        dispatch = service.transactions._exec

        def run(session, spec, args, error):  # type: ignore[no-untyped-def]
            for command in session.transaction.commands if session.transaction is not None else []:
                if command[0] == b"PUBLISH":
                    publications.tell(b"c", command[1], command[2])
            return dispatch(session, spec, args, error)

        service.transactions._exec = run

    with patch.object(PubSub, "__init__", begin):
        yield
