"""What probes and health checks ask a node: whether it has loaded its data, and whether it is ready for clients.

Guarantees: ready means the same for HTTP probes (http/admin) and gRPC health checks (grpc/health).
Leaves to the caller: implementing it (process/server).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol


class NodeHealth(Protocol):
    """The health of a node."""

    @property
    def is_started(self) -> bool:
        """Whether the snapshot and the log are loaded. Once true, it stays true."""

    def is_live(self) -> bool:
        """Return False if only a restart can help the node."""

    def reasons_not_ready(self) -> Sequence[str]:
        """Return why clients should not be sent here (loading, no leader, draining); empty when they should."""
