"""What a caller is told when a command's function raises what it should not."""

from __future__ import annotations

from kvservice.errors import RedanError
from kvservice.protocol.table import CommandSpec


class InternalError(RedanError):
    """A defect in a command's function; the same on every node, so it is answered and not fatal."""

    grpc_status = "INTERNAL"
    reason = "INTERNAL"

    @classmethod
    def of(cls, spec: CommandSpec, error: Exception) -> InternalError:
        """Return the error for a defect; it tells nothing of the data."""
        return cls(f"internal error in '{spec.name}': {type(error).__name__}")
