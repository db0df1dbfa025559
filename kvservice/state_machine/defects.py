"""The error reply for an unexpected exception in a command's function."""

from __future__ import annotations

from kvservice.errors import RedanError
from kvservice.protocol.table import CommandSpec


class InternalError(RedanError):
    """A bug in a command's function. It occurs on every node alike, so the node replies and does not stop."""

    grpc_status = "INTERNAL"
    reason = "INTERNAL"

    @classmethod
    def of(cls, spec: CommandSpec, error: Exception) -> InternalError:
        """Return the error for an exception; its text reveals no user data."""
        return cls(f"internal error in '{spec.name}': {type(error).__name__}")

    @classmethod
    def not_applied(cls, spec: CommandSpec, error: Exception) -> InternalError:
        """Like ``of``, for a command that has not run, or whose writes have been undone."""
        return cls(f"{cls.of(spec, error).text}; the command was not applied")


class PartlyApplied(InternalError):  # noqa: N818 - named like the other errors
    """A bug has interrupted a write. It is no ``OutcomeUnknownError``, because waiting or asking again cannot help."""

    resp_prefix = "UNKNOWN"
