"""Lets code inside the node send data commands: node commands, blocked clients, and the duties of the leader.

Guarantees: these commands take the same path as a client's: admission, then the log, a ReadIndex round or the leader.
They may include the internal ``REDAN.*`` commands (``CommandTable.add_internal``).
Leaves to the caller: interpreting the replies, and retrying.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from itertools import accumulate
from typing import Final

from kvservice.dispatch.status import UniqueIds
from kvservice.protocol.collecting_session import CollectingSession
from kvservice.protocol.limits import ARGUMENT_OVERHEAD_BYTES
from kvservice.protocol.reply import Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args

OnReplies = Callable[[list[Reply]], None]
NAMES_BYTES_MAX: Final = 8 * 1024 * 1024
"""The most memory for the keys in one internal command. It is far below what a cluster can replicate."""


def as_many_as_fit(keys: list[bytes]) -> list[bytes]:
    """Return the first keys, as many as one internal command may name, and at least one."""
    sizes = accumulate(len(key) + ARGUMENT_OVERHEAD_BYTES for key in keys)
    return keys[: max(1, bisect_right(list(sizes), NAMES_BYTES_MAX))]


class InternalSession(CollectingSession[OnReplies]):
    """The session of one request of the node itself."""

    logged_as: tuple[Session, Args] | None = None
    """The client and its command, if the request stands for one. The slow log shows these if the request is slow."""

    def __init__(self, session_id: int, db: int) -> None:
        super().__init__(session_id, "", "", 0.0)
        self.db = db
        self.is_trusted = True

    def author_of(self, _args: Args | None, /) -> Session:
        """Return the client for which the request stands, if there is one."""
        return self if self.logged_as is None else self.logged_as[0].author_of(None)

    def complete(self, submission: OnReplies, replies: list[Reply]) -> None:
        """Pass the replies to the request's callback."""
        submission(replies)

    def close(self, after_replies: bool = True) -> None:
        """Drop the replies that are still to come."""
        self.is_closed = True


class InternalClient:
    """Sends each request in a session of its own, so that no request waits for another."""

    def __init__(self, ids: UniqueIds, submit: Callable[[Session, list[Args]], None]) -> None:
        self._ids = ids
        self._submit = submit

    def ask(self, db: int, commands: list[Args], answered: OnReplies, session: InternalSession | None = None) -> None:
        """Submit one or more commands, and call ``answered`` once with all their replies.

        A caller that needs to set a user or a deadline passes a ``session`` from ``new_session``.
        """
        session = session or InternalSession(self._ids.next_session_id(), db)
        session.waiting.append((len(commands), answered))
        self._submit(session, commands)

    def new_session(self, db: int) -> InternalSession:
        """Return a session for one request."""
        return InternalSession(self._ids.next_session_id(), db)
