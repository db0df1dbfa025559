"""The errors of the client, classified by whether the request was applied, and how they are read from a call that
failed.

Tree::

    RedanError
    ├── RequestError            rejected: a retry would fail the same way
    │   ├── AuthenticationError the password is wrong or missing
    │   ├── CompactedError      changes that a watch asks for are no longer retained
    │   └── LeaseLostError      the lease has ended, and others may hold its locks
    ├── NotAppliedError         not applied: it is safe to retry
    │   └── LockHeldError       another lease holds the lock
    └── OutcomeUnknownError     a write may or may not be applied

Guarantees: an error that is not known to be harmless is an OutcomeUnknownError.
Leaves to the caller: whether a call is repeated (redan_client.policy).
Reference: proto/redan/kv/v1/kv.proto (errors); google.rpc.ErrorInfo.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Any, Final
from urllib.parse import unquote

import grpc
from google.protobuf.message import DecodeError
from google.rpc import error_details_pb2, status_pb2  # type: ignore[import-untyped]

from redan_client.stubs import kv_pb2

DOMAIN: Final = "redan"
DETAILS_KEY: Final = "grpc-status-details-bin"
NO_METADATA: Final[Mapping[str, str]] = MappingProxyType({})

REFUSED_BY_GRPC: Final = frozenset(("INVALID_ARGUMENT", "UNIMPLEMENTED", "PERMISSION_DENIED", "NOT_FOUND"))
"""Status codes which mean, even without details, that a call was not applied and a retry would fail too."""

NEVER_SENT: Final = "failed to connect to all addresses"
"""How gRPC begins the text of a call that found no connection to leave by."""
TLS_ALERT: Final = "Unwrap failed"
"""The only message that gRPC gives for an alert after the handshake, which is how TLS 1.3 refuses a client."""
NOT_GRPC: Final = re.compile(r"ipv[46]:(\S+): .*(Expected SETTINGS frame|connect an http1|missing selected ALPN)")
"""How gRPC describes a server that responds in another protocol, with the server's address."""
WRONG_PORT: Final = "this is not the gRPC port of a node (7400 by default); it may be its Redis port or its admin port"


class RedanError(Exception):
    """Base of all errors of the client."""

    def __init__(
        self, text: str, *, code: str = "UNKNOWN", reason: str = "", metadata: Mapping[str, str] = NO_METADATA
    ) -> None:
        super().__init__(text)
        self.code = code
        """Name of the gRPC status code, such as ABORTED."""
        self.reason = reason
        """The reason, such as WRONG_TYPE; empty if the error is not from a node."""
        self.metadata = metadata
        """Further details from the node, such as `prefix`, the first word of the error that a Redis client would see.
        """


class RequestError(RedanError):
    """The request is invalid, so a retry fails too."""


class AuthenticationError(RequestError):
    """The password is wrong or missing."""


class CompactedError(RequestError):
    """The changes that a watch asks for are no longer retained: read the keys again, and start a new watch."""


class LeaseLostError(RequestError):
    """The lease has expired or was revoked: its keys are deleted, and other clients may hold its locks."""


class NotAppliedError(RedanError):
    """The request was not applied, and never will be."""


class LockHeldError(NotAppliedError):
    """The wait for a lock timed out because another lease holds it."""


class OutcomeUnknownError(RedanError):
    """The write may have been applied, or may still be applied later."""


_BY_OUTCOME: Final[dict[str, type[RedanError]]] = {"rejected": RequestError, "not_applied": NotAppliedError}
_BY_REASON: Final[dict[str, type[RedanError]]] = {"COMPACTED": CompactedError, "LEASE_NOT_FOUND": LeaseLostError}


def error_of_failure(failure: Any) -> RedanError:
    """Return the error that a call of grpcio failed with. A RedanError is returned as it is."""
    if isinstance(failure, RedanError):
        return failure
    trailers = failure.trailing_metadata() or ()
    return error_of_call(failure.code().name, failure.details() or "", [(key, value) for key, value in trailers])


def error_of_call(code: str, text: str, trailers: Iterable[tuple[str, str | bytes]]) -> RedanError:
    """Convert the status of a call to an error."""
    for key, value in trailers:
        if key == DETAILS_KEY and isinstance(value, bytes) and (info := _error_info(value)) is not None:
            metadata = dict(info.metadata)
            kind = _BY_OUTCOME.get(metadata.get("outcome", ""), OutcomeUnknownError)
            kind = _BY_REASON.get(info.reason, kind)
            if code == "UNAUTHENTICATED":
                kind = AuthenticationError
            elif "outcome" not in metadata and code == "FAILED_PRECONDITION":
                kind = RequestError  # ClusterService refuses so
            return kind(text, code=code, reason=info.reason, metadata=metadata)
    if code == "UNAUTHENTICATED":
        return AuthenticationError(text, code=code)
    if text.startswith(NEVER_SENT) and (found := NOT_GRPC.search(text)):
        return NotAppliedError(f"{unquote(found[1])}: {WRONG_PORT}", code="UNAVAILABLE")
    if code == "UNAVAILABLE" and text.startswith(NEVER_SENT):
        hint = "; the node may require a client certificate, or have refused this one" if TLS_ALERT in text else ""
        return NotAppliedError(text.partition("\n")[0] + hint, code=code)
    kind = RequestError if code in REFUSED_BY_GRPC else OutcomeUnknownError
    return kind(text.partition("\n")[0] or code, code=code)


def error_of_command(error: kv_pb2.CommandError) -> RedanError:
    """Return the error of one command of a pipeline."""
    outcome = kv_pb2.Outcome.Name(error.outcome).removeprefix("OUTCOME_").lower()
    kind = _BY_REASON.get(error.reason) or _BY_OUTCOME.get(outcome, OutcomeUnknownError)
    metadata = {"outcome": outcome, "prefix": error.prefix}
    return kind(error.message, code=_CODES.get(error.code, "UNKNOWN"), reason=error.reason, metadata=metadata)


def unless_failed(results: list[Any]) -> list[Any]:
    """Return the results of commands. Raise the first error among them."""
    for result in results:
        if isinstance(result, RedanError):
            raise result
    return results


def _error_info(encoded: bytes) -> Any:
    """Return the ErrorInfo of Redan in an encoded google.rpc.Status, None if there is none."""
    try:
        status = status_pb2.Status.FromString(encoded)
        for detail in status.details:
            if detail.Is(error_details_pb2.ErrorInfo.DESCRIPTOR):
                info = error_details_pb2.ErrorInfo.FromString(detail.value)
                if info.domain == DOMAIN:
                    return info
    except DecodeError:
        pass
    return None


_CODES: Final = {code.value[0]: code.name for code in grpc.StatusCode}
