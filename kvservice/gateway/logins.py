"""Bounds the Redis connections that have never authenticated.

They may use every free place below ``maxclients``, because a pool may open thousands before it sends the first AUTH.

Guarantees: such a connection is closed after LOGIN_SECONDS, or when a new client needs its place. Those that hold
more than SMALL_BYTES_MAX have LARGE_BYTES_MAX together.
Leaves to the caller: the size of a command (protocol/limits), and pausing input (gateway/connection).
"""

from __future__ import annotations

from typing import Final

from kvservice.protocol.session import Session
from replication.unauthenticated import Unauthenticated, host_of

LOGIN_SECONDS: Final = 60.0
"""Enough to type AUTH by hand."""
SMALL_BYTES_MAX: Final = 1024
"""More than client libraries send before AUTH, unless the password is a token."""
LARGE_BYTES_MAX: Final = 8 * 1024 * 1024
"""Room for 32 full reads from a socket, or for thousands of tokens that have partly arrived."""


class Logins:
    """The connections of all Redis ports that have yet to authenticate."""

    def __init__(self) -> None:
        self._all = Unauthenticated(_close, LOGIN_SECONDS)
        self._large = Unauthenticated(_close)
        self._sizes: dict[Session, int] = {}
        """What each of the large ones holds."""
        self._large_bytes = 0

    def update(self, session: Session, held_bytes: int) -> None:
        """Note how much memory a connection holds now. This one or others may be closed."""
        host = host_of(session.address)
        self._all.add(session, host)
        if held_bytes <= SMALL_BYTES_MAX:
            self._discard_large(session)
            return
        self._large.add(session, host)
        self._large_bytes += held_bytes - self._sizes.get(session, 0)
        self._sizes[session] = held_bytes
        while self._large_bytes > LARGE_BYTES_MAX:
            self._discard_large(self._large.evict())

    def discard(self, session: Session) -> None:
        """Forget a connection that has authenticated or ended."""
        self._all.discard(session)
        self._discard_large(session)

    def _discard_large(self, session: Session) -> None:
        self._large.discard(session)
        self._large_bytes -= self._sizes.pop(session, 0)

    def make_room(self) -> bool:
        """Close one connection; return False if all have authenticated."""
        while self._all:
            if not self._all.evict().authenticated:
                return True
        return False


def _close(session: Session) -> None:
    # An AUTH that had to wait may have succeeded since the connection's last input.
    if not session.authenticated:
        session.close(after_replies=False)
