"""Errors of calls that never reach a servicer: their method, headers or messages are not as gRPC has them.

Guarantees: by the compiled front, such a call ends with details as any other does. grpc.aio ends most of them by
itself, with the same code and without details; only unknown methods come here from there too.
Leaves to the caller: noticing.
Reference: gRPC over HTTP/2; google.rpc.Code.
"""

from __future__ import annotations

from typing import Final

from kvservice.errors import RequestError


class UnknownMethod(RequestError):  # noqa: N818 - named as the rest of the tree
    """This version of the program has no such call."""

    grpc_status = "UNIMPLEMENTED"
    reason = "UNKNOWN_METHOD"
    default_text = "this node has no such method"


class UnknownCompression(RequestError):  # noqa: N818 - named as the rest of the tree
    """A message is compressed in a way that is not read here."""

    grpc_status = "UNIMPLEMENTED"
    reason = "UNKNOWN_COMPRESSION"


class MessageTooLong(RequestError):  # noqa: N818 - named as the rest of the tree
    """A request, or its headers, are longer than the node takes."""

    grpc_status = "RESOURCE_EXHAUSTED"
    reason = "MESSAGE_TOO_LONG"


class MalformedStream(RequestError):  # noqa: N818 - named as the rest of the tree
    """The messages of a call are cut, too many, or cannot be expanded."""

    grpc_status = "INTERNAL"
    reason = "MALFORMED_STREAM"


BY_REASON: Final = {
    error.reason: error for error in (UnknownMethod, UnknownCompression, MessageTooLong, MalformedStream)
}
