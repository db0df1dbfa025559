"""Maps Redan's errors to a gRPC status with details, including whether the request may have been applied.

Details: google.rpc.ErrorInfo {reason, domain "redan", metadata outcome, prefix, and the error's own metadata};
google.rpc.BadRequest with the invalid fields; google.rpc.RetryInfo if a prompt retry on the same node can succeed.

Guarantees: every class in kvservice.errors has a status, defined by its attributes. An error text cannot break a call,
whatever client bytes it quotes.
Leaves to the caller: ending the call.
Reference: google.rpc.Status and error_details.proto; redan.kv.v1.Outcome.
"""

from __future__ import annotations

from typing import Final

import grpc
from google.protobuf.duration_pb2 import Duration
from google.rpc import error_details_pb2, status_pb2  # type: ignore[import-untyped]

from kvservice.commands.scripting.scripts import FailedAfterWrites
from kvservice.errors import NotAppliedError, RedanError, RequestError
from redan.kv.v1 import kv_pb2

DOMAIN: Final = "redan"
RETRY_DELAY_MS: Final = 100
"""The retry delay suggested with UNAVAILABLE: an election or the end of a drain takes a few hundred ms."""
TEXT_BYTES_MAX: Final = 1024
"""Errors travel in HTTP/2 trailers, which clients bound to 8 KiB by default; the text is in them up to three times."""


class InvalidField(RequestError):  # noqa: N818 - named like the other errors
    """A field of a request is out of its range."""

    reason = "INVALID_FIELD"

    def __init__(self, field: str, description: str) -> None:
        super().__init__(f"{field}: {description}")
        self.field = field
        self.description = description


def code_of(error: RedanError) -> grpc.StatusCode:
    """Return the canonical code of an error."""
    return grpc.StatusCode[error.grpc_status]


def outcome_of(error: RedanError) -> kv_pb2.Outcome:
    """Return whether the request was rejected, was not applied, or has an unknown outcome."""
    # Compare the reason: it survives forwarding and request-id deduplication, and the class does not.
    if error.reason == FailedAfterWrites.reason:
        return kv_pb2.OUTCOME_UNKNOWN
    if isinstance(error, RequestError):
        return kv_pb2.OUTCOME_REJECTED
    if isinstance(error, NotAppliedError):
        return kv_pb2.OUTCOME_NOT_APPLIED
    # OutcomeUnknownError, and any unclassified error, for which this is the safe answer.
    return kv_pb2.OUTCOME_UNKNOWN


def text_of(error: RedanError) -> str:
    """Return the text of an error as valid Unicode of bounded length."""
    return _bounded(error.text)


def prefix_of(error: RedanError) -> str:
    """Return the first word of an error, which a script may choose, as valid Unicode of bounded length."""
    return _bounded(error.resp_prefix)


def _bounded(text: str) -> str:
    """Return as much of a text as fits into a trailer, where a byte that is not printable ASCII takes three."""
    text = text[:TEXT_BYTES_MAX].encode("utf-8", "surrogateescape").decode("utf-8", "replace")
    left = TEXT_BYTES_MAX
    for position, character in enumerate(text):
        left -= 1 if " " <= character <= "~" and character != "%" else 3 * len(character.encode())
        if left < 0:
            return text[:position]
    return text


def status_of(error: RedanError) -> status_pb2.Status:
    """Return the status of a call that ends with an error."""
    outcome = kv_pb2.Outcome.Name(outcome_of(error)).removeprefix("OUTCOME_").lower()
    # A script's error may be a single word, or empty.
    message = next(text for text in (text_of(error), prefix_of(error), error.reason) if text.strip())
    status = status_pb2.Status(code=code_of(error).value[0], message=message)
    metadata = {"outcome": outcome, "prefix": prefix_of(error), **error.metadata}
    status.details.add().Pack(error_details_pb2.ErrorInfo(reason=error.reason, domain=DOMAIN, metadata=metadata))
    if isinstance(error, InvalidField):
        violation = error_details_pb2.BadRequest.FieldViolation(
            field=error.field, description=_bounded(error.description)
        )
        status.details.add().Pack(error_details_pb2.BadRequest(field_violations=[violation]))
    if error.grpc_status == "UNAVAILABLE":
        delay = Duration(nanos=RETRY_DELAY_MS * 1_000_000)
        status.details.add().Pack(error_details_pb2.RetryInfo(retry_delay=delay))
    return status
