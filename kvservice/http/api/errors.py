"""Maps errors to HTTP responses: a status, a code, a message, and whether the write was applied.

Guarantees: 503 is returned only if nothing was applied, because proxies and HTTP libraries retry on that status.
The error of a request that only reads says that nothing was applied.
Reference: RFC 9110, section 15; the error tree in kvservice/errors.
"""

from __future__ import annotations

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from kvservice.errors import (
    NotAppliedError,
    OutcomeUnknownError,
    OutOfMemory,
    RedanError,
    RequestError,
    RequestIdExpired,
    WrongCluster,
)
from kvservice.grpc.session import SessionEnded
from kvservice.grpc.status import outcome_of, text_of
from kvservice.state_machine.defects import InternalError
from redan.kv.v1 import kv_pb2

STATUS_OF_GRPC: Final = {"UNAUTHENTICATED": 401, "PERMISSION_DENIED": 403, "NOT_FOUND": 404, "ALREADY_EXISTS": 409}
"""The status of a RequestError by its gRPC code. All other request errors are 400."""
REPLY_TOO_LARGE: Final = "REPLY_TOO_LARGE"
OWN_CODES: Final = (WrongCluster.reason, RequestIdExpired.reason)
"""Errors that the Redis protocol does not have."""
NO_ROOM_FOR_REPLY: Final = "The command ran, but the node has no memory for its reply (process-memory-max)."


class HttpError(RedanError):
    """An error that only the HTTP API has."""

    def __init__(self, status: int, code: str, text: str, applied: Literal["no", "unknown"] = "no") -> None:
        super().__init__(text)
        self.status = status
        self.code = code
        self.applied = applied
        self.headers: dict[str, str] = {}


class Error(Struct):
    """What went wrong."""

    code: Annotated[str, Meta(description="The first word of the error in the Redis protocol, or a code of this API.")]
    message: str
    applied: Annotated[
        Literal["no", "unknown"],
        Meta(description="no: nothing changed. unknown: check the data, or retry with the same Idempotency-Key."),
    ]


class Failure(Struct):
    """The body of every error."""

    error: Error


def no_such_key() -> HttpError:
    """Return the error for a key that does not exist."""
    return HttpError(404, "NO_SUCH_KEY", "The key does not exist. It may have expired or been deleted.")


def reply_too_large(text: str) -> HttpError:
    """Return the error for a command that has run, and whose reply cannot be sent."""
    return HttpError(400, REPLY_TOO_LARGE, text, "unknown")


def error_of_request(error: RedanError, *, is_evicted: bool, only_reads: bool) -> RedanError:
    """Return what to report for a failed request: the limit that its reply has met, and no doubt about a read."""
    if is_evicted and isinstance(error, SessionEnded):
        error = reply_too_large(NO_ROOM_FOR_REPLY)
    elif error.reason == REPLY_TOO_LARGE:
        error = reply_too_large(text_of(error))
    failure = failure_of(error).error
    if not only_reads or failure.applied == "no":
        return error
    if isinstance(error, SessionEnded):
        return HttpError(503, "TRYAGAIN", "The node ended the request, which has changed nothing.")
    return HttpError(status_of(error), failure.code, failure.message.removeprefix("outcome: "))


def failure_of(error: RedanError) -> Failure:
    """Return the JSON body of an error."""
    if isinstance(error, HttpError):
        return Failure(Error(error.code, text_of(error), error.applied))
    is_void = outcome_of(error) != kv_pb2.OUTCOME_UNKNOWN
    # A script chooses the prefix of its error, which may contain arbitrary bytes.
    code = error.reason if error.reason in OWN_CODES else error.resp_prefix.encode("utf-8", "replace").decode()
    return Failure(Error(code, text_of(error), "no" if is_void else "unknown"))


def status_of(error: RedanError) -> int:
    """Return the HTTP status of an error."""
    match error:
        case HttpError():
            return error.status
        case InternalError():
            return 500
        case RequestError():
            return STATUS_OF_GRPC.get(error.grpc_status, 400)
        case WrongCluster():
            return 412
        case OutOfMemory():
            return 507
        case NotAppliedError():
            return 503
    return 504 if isinstance(error, OutcomeUnknownError) else 500


def headers_of(error: RedanError) -> dict[str, str]:
    """Return the response headers for an error. None of them echoes request data."""
    match status_of(error):
        case 401:
            # Basic is accepted too. Naming it here would make browsers open their own dialog over the console's.
            return {"www-authenticate": 'Bearer realm="redan"'}
        case 503:
            return {"retry-after": "1"}
    return error.headers if isinstance(error, HttpError) else {}
