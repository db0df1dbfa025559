"""Planted bugs by which a request gets no reply or a wrong one, or runs twice. Version 0.2.0 had one of each kind."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from kvservice.dispatch.connections import Connections
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.forwarding.forwarded import RemoteSession
from kvservice.protocol.long_reply import LongReply
from kvservice.protocol.reply import Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from tests.simulation.planted_between_paths import edited


@contextmanager
def returns_a_partly_applied_call() -> Iterator[None]:
    """A forwarded call is split at a script, and reported as not applied although its first part has committed."""
    is_forwarded = "session.kind is REMOTE"
    with (
        edited(Connections, "_begins_call", "session.deferred > 0", f"{is_forwarded} or session.deferred > 0"),
        edited(Connections, "_reason_to_wait", "not self._router.", f"{is_forwarded} or not self._router."),
        edited(RemoteSession, "complete", "submission.has_written", "False"),
    ):
        yield


@contextmanager
def does_not_close_a_released_connection() -> Iterator[None]:
    """A connection that is to close after its replies is not checked again when its last hold ends."""
    with edited(Connections, "resume", "session.advance()", "session.kind is CONNECTION or session.advance()"):
        yield


@contextmanager
def never_sends_the_long_reply_of_a_paused_entry() -> Iterator[None]:
    """A long reply that is delivered after a pause enters a queue whose task has ended."""
    original = Runner.deliver

    def deliver(
        runner: Runner, session: Session, db: int, specs: list[CommandSpec], commands: list[Args], replies: list[Reply]
    ) -> None:
        has_paused = runner.applying is not None and runner.long_entries.is_running
        if has_paused and LongReply in map(type, replies):
            runner.long_replies._queues.setdefault(session, deque())
        original(runner, session, db, specs, commands, replies)

    with patch.object(Runner, "deliver", deliver):
        yield


@contextmanager
def logs_replies_under_an_earlier_call() -> Iterator[None]:
    """After a forwarding stream has ended, the log lists the replies of scripts under the session's oldest call."""
    with edited(RemoteSession, "sent_as_of", "received.id", "(self.waiting[0][1] if self.is_closed else received).id"):
        yield
