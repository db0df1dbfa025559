"""Bounds the Redis connections that have never authenticated.

They may use every free place below ``maxclients``, because a pool may open thousands before it sends the first AUTH.

Guarantees: such a connection is closed after LOGIN_SECONDS, or when a new client needs its place. At most LARGE_MAX of
them have sent more than SMALL_BYTES_MAX.
Leaves to the caller: the size of a command (protocol/limits), and pausing input (gateway/connection).
"""

from __future__ import annotations

from typing import Final

from kvservice.protocol.session import Session
from replication.unauthenticated import Unauthenticated, host_of

LOGIN_SECONDS: Final = 60.0
"""Enough to type AUTH by hand."""
SMALL_BYTES_MAX: Final = 1024
"""More than client libraries send before AUTH."""
LARGE_MAX: Final = 32


class Logins:
    """The connections of all Redis ports that have yet to authenticate."""

    def __init__(self) -> None:
        self._all = Unauthenticated(_close, LOGIN_SECONDS)
        self._large = Unauthenticated(_close)

    def update(self, session: Session, received_bytes: int) -> None:
        """Note how much a connection has sent so far."""
        host = host_of(session.address)
        self._all.add(session, host)
        if received_bytes > SMALL_BYTES_MAX:
            self._large.add(session, host, LARGE_MAX)

    def discard(self, session: Session) -> None:
        """Forget a connection that has authenticated or ended."""
        self._all.discard(session)
        self._large.discard(session)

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
