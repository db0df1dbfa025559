"""Planted bugs of messages: who hears them, and how often.

Guarantees: outside of its context nothing is changed.
Leaves to the caller: running a simulation in it (tests/simulation/test_planted_bugs.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from kvservice.assembly.replica import ReplicaParts
from kvservice.commands.internal.transactions import Whole
from kvservice.state_machine.tables.subscriptions import CHANNEL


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
        dispatch = replica.dispatcher.dispatch

        # Not in the admission of EXEC, which most transactions bypass (dispatch/clients/plain_transactions).
        def tell_first(session, specs, calls, *rest, **named):  # type: ignore[no-untyped-def]
            for command in (command for call in calls if isinstance(call, Whole) for command in call.inside):
                if command[0] == b"PUBLISH":
                    replica.pubsub.publish(CHANNEL, command[1], command[2])
            return dispatch(session, specs, calls, *rest, **named)

        replica.dispatcher.dispatch = tell_first

    with patch.object(ReplicaParts, "__init__", begin):
        yield
