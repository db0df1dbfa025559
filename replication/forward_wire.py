"""Encodes and decodes the messages of a Forward stream.

Those that are only about batches take replication/forward_wire_compiled. Protobuf takes all others.

Guarantees: both give the same bytes, and objects with the same fields.
Leaves to the caller: joining the encoded parts of a message, which protobuf accepts in any order.
"""

from __future__ import annotations

from functools import lru_cache

from redan.raft.v1.raft_pb2 import ForwardRequest, ForwardResponse
from replication import forward_wire_compiled
from replication.batch_messages import BatchRequest, BatchResponse

type Request = ForwardRequest | BatchRequest
type Response = ForwardResponse | BatchResponse


@lru_cache(maxsize=8)
def request_end(term: int, origin: bytes) -> bytes:
    """Return the fields that follow the calls and batches of a request."""
    return ForwardRequest(term=term, origin=origin).SerializeToString()


def decode_request(content: bytes) -> Request:
    """Decode a request. Raise protobuf's DecodeError. Hot path."""
    return forward_wire_compiled.decode_request(content) or ForwardRequest.FromString(content)


def decode_response(content: bytes) -> Response:
    """Decode a response. Raise protobuf's DecodeError. Hot path."""
    return forward_wire_compiled.decode_response(content) or ForwardResponse.FromString(content)
