"""Confines an unexpected exception to the session for which the node was working.

Guarantees: the client gets an error with an unknown outcome for each outstanding command, or its connection is closed.
The exception still reaches the event loop's handler, which logs it and decides whether the node may go on
(process/defects).
"""

from __future__ import annotations

from collections.abc import Callable

from kvservice.dispatch.internal_client import InternalSession
from kvservice.protocol.session import Session
from kvservice.state_machine.defects import PartlyApplied


class SessionFailedError(Exception):
    """Carries an exception, as its cause, whose session has been ended because of it."""


def fail_session(session: Session, error: Exception, soon: Callable[[Callable[[], None]], object]) -> None:
    """End a session because of a bug, and raise the exception from the event loop, where it interrupts nothing."""
    if isinstance(session, InternalSession):
        # It is not known here which clients wait for a request of the node itself.
        raise error

    def report() -> None:
        raise SessionFailedError from error

    soon(report)
    session.fail(PartlyApplied(f"internal error: {type(error).__name__}; the command may have been applied"))
