"""Planted bugs of messages: who hears them, and how often.

Guarantees: outside of its context nothing is changed.
Leaves to the caller: running a simulation in it (tests/simulation/test_planted_bugs.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from kvservice.assembly.replica import ReplicaParts


@contextmanager
def loses_messages_while_it_follows() -> Iterator[None]:
    """A node that does not lead leaves out some messages."""
    build = ReplicaParts.__init__

    def begin(replica: ReplicaParts, *arguments: object) -> None:
        build(replica, *arguments)

        def publish_some(kind: bytes, channel: bytes, message: bytes) -> None:
            if replica.status.node.is_leader or replica.machine.index % 5:
                replica.pubsub.publish(kind, channel, message)

        replica.machine.context.publish = publish_some

    with patch.object(ReplicaParts, "__init__", begin):
        yield


@contextmanager
def tells_messages_as_they_are_sent() -> Iterator[None]:
    """Subscribers hear a message when its node takes it, before the log has it."""
    build = ReplicaParts.__init__

    def begin(replica: ReplicaParts, *arguments: object) -> None:
        build(replica, *arguments)
        dispatch = replica.admitter.transactions._exec

        def run(session, spec, args, error):  # type: ignore[no-untyped-def]
            for command in session.transaction.commands if session.transaction is not None else []:
                if command[0] == b"PUBLISH":
                    replica.pubsub.publish(b"c", command[1], command[2])
            return dispatch(session, spec, args, error)

        replica.admitter.transactions._exec = run

    with patch.object(ReplicaParts, "__init__", begin):
        yield
