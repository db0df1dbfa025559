"""The parts of a Forward stream that are about a follower's batches. raft.proto describes their fields.

They are plain structs, because building and reading protobuf's objects would be a third of the cost of a lone read.
"""

from __future__ import annotations

from msgspec import Struct


class ForwardBatch(Struct, frozen=True):
    """A redan.raft.v1.ForwardBatch."""

    id: int
    is_read: bool
    commands: bytes
    callers: int
    refusals: int
    acl_revision: int
    databases: int


class BatchRequest(Struct, frozen=True):
    """A redan.raft.v1.ForwardRequest that has batches, and neither calls nor uses of keys."""

    batches: list[ForwardBatch]
    term: int
    origin: bytes


class BatchResponse(Struct):
    """The fields of a redan.raft.v1.ForwardResponse that answer batches."""

    commit_index: int = 0
    confirmed_id: int = 0
    now_ms: int = 0
    refused_id: int = 0
    refusals: int = 0
