"""Errors for calls that never reach a servicer because their method, headers or message framing is invalid.

Guarantees: with the compiled front, these calls end with status details like any other. grpc.aio refuses most of them
itself, with the same code and no details; it uses only UnknownMethod from here.
Leaves to the caller: detecting the errors.
Reference: gRPC over HTTP/2; google.rpc.Code.
"""

from __future__ import annotations

from typing import Final

from kvservice.errors import RequestError


class UnknownMethod(RequestError):  # noqa: N818 - named like the other errors
    """This version of Redan has no such method."""

    grpc_status = "UNIMPLEMENTED"
    reason = "UNKNOWN_METHOD"
    default_text = "this node has no such method"


class UnknownCompression(RequestError):  # noqa: N818 - named like the other errors
    """A message uses an unsupported compression."""

    grpc_status = "UNIMPLEMENTED"
    reason = "UNKNOWN_COMPRESSION"


class MessageTooLong(RequestError):  # noqa: N818 - named like the other errors
    """A request or its headers exceed the node's size limit."""

    grpc_status = "RESOURCE_EXHAUSTED"
    reason = "MESSAGE_TOO_LONG"


class MalformedStream(RequestError):  # noqa: N818 - named like the other errors
    """A message is truncated or cannot be decompressed, or a unary call has more than one."""

    grpc_status = "INTERNAL"
    reason = "MALFORMED_STREAM"


BY_REASON: Final = {
    error.reason: error for error in (UnknownMethod, UnknownCompression, MessageTooLong, MalformedStream)
}
