"""What a command of the server plane gets: who asks, and of what node (node/ports)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvservice.protocol.session import Session

if TYPE_CHECKING:
    from kvservice.dispatch.service import Service


class ServerCall:
    """One command, or those of one transaction."""

    __slots__ = ("ends_session", "node", "service", "session")

    def __init__(self, service: Service, session: Session) -> None:
        self.service = service
        self.node = service.this_node
        self.session = session
        self.ends_session = False
