"""Encodes and decodes the messages of a Forward stream.

Those that are only about batches take replication/forward_wire_compiled, if it is built. Protobuf takes all others.

Guarantees: both give the same bytes, and objects with the same fields.
Leaves to the caller: joining the encoded parts of a message, which protobuf accepts in any order.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Final, TypeAlias

from msgspec.structs import asdict

from persistence.compiled import load
from redan.raft.v1.raft_pb2 import ForwardBatch as BatchMessage
from redan.raft.v1.raft_pb2 import ForwardRequest, ForwardResponse
from replication.batch_messages import BatchRequest, BatchResponse, ForwardBatch
from replication.protobuf_fields import RepeatedField

Request: TypeAlias = ForwardRequest | BatchRequest
Response: TypeAlias = ForwardResponse | BatchResponse

_BATCHES: Final = RepeatedField(ForwardRequest, "batches", "commands")
_compiled: Final = load("replication.forward_wire_compiled")


def _batch_parts(batch: ForwardBatch) -> tuple[bytes, bytes]:
    return _BATCHES.parts(BatchMessage(**asdict(batch) | {"commands": b""}), batch.commands)


def _encode_response(response: BatchResponse) -> bytes:
    return ForwardResponse(**asdict(response)).SerializeToString()


batch_parts: Final[Callable[[ForwardBatch], tuple[bytes, bytes]]] = _compiled.batch_parts if _compiled else _batch_parts
"""Returns a batch as a part of a request. Its commands come second, and are not copied."""
encode_response: Final[Callable[[BatchResponse], bytes]] = _compiled.encode_response if _compiled else _encode_response


@lru_cache(maxsize=8)
def request_end(term: int, origin: bytes) -> bytes:
    """Return the fields that follow the calls and batches of a request."""
    return ForwardRequest(term=term, origin=origin, takes_pieces=True).SerializeToString()


def decode_request(content: bytes) -> Request:
    """Decode a request. Raise protobuf's DecodeError. Hot path."""
    return (_compiled and _compiled.decode_request(content)) or ForwardRequest.FromString(content)


def decode_response(content: bytes) -> Response:
    """Decode a response. Raise protobuf's DecodeError. Hot path."""
    return (_compiled and _compiled.decode_response(content)) or ForwardResponse.FromString(content)
