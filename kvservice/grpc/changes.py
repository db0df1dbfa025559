"""Encodes change-feed events for the gRPC Watch call.

The output is the repeated field `changes` of a WatchResponse, so several outputs can be concatenated.
``index_base`` is added to each log index; it names the shard (grpc/change_feed).

Reference: redan/kv/v1/kv.proto, KeyChange.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from kvservice.keyspace.events import WHOLE
from kvservice.state_machine.tables.history import Change, Other, Seen
from persistence.compiled import load
from redan.kv.v1 import kv_pb2


def encoded_in_python(
    changes: list[Change], with_previous: bool, index_base: int, enough_bytes: int
) -> tuple[bytes, int]:
    """Encode changes until the output reaches ``enough_bytes``; return the bytes and the number of changes encoded."""
    pieces: list[bytes] = []
    for change in changes:
        message = _message_of(change, with_previous, index_base)
        pieces.append(kv_pb2.WatchResponse(changes=[message]).SerializeToString())
        enough_bytes -= len(pieces[-1])
        if enough_bytes <= 0:
            break
    return b"".join(pieces), len(pieces)


def _message_of(change: Change, with_previous: bool, index_base: int) -> kv_pb2.KeyChange:
    index, place = change.position
    message = kv_pb2.KeyChange(
        index=index_base + index, place=place, kind=_kind_of(change), event=change.name.decode(), key=change.key,
        type=_type_of(change.now), value=_text_of(change.now),
    )  # fmt: skip
    if with_previous:
        message.previous_type = _type_of(change.before)
        if (text := _text_of(change.before)) is not None:
            message.previous_value = text
    return message


def _kind_of(change: Change) -> kv_pb2.ChangeKind:
    if change.kind == WHOLE:
        return kv_pb2.CHANGE_KIND_FLUSHED if change.name == b"flushdb" else kv_pb2.CHANGE_KIND_SWAPPED
    return kv_pb2.CHANGE_KIND_REMOVED if change.now is None else kv_pb2.CHANGE_KIND_STORED


def _type_of(value: Seen) -> str:
    if value is None:
        return ""
    return value.type_name.decode() if isinstance(value, Other) else "string"


def _text_of(value: Seen) -> bytes | None:
    if type(value) is int:
        return b"%d" % value
    return value if type(value) is bytes else None


_compiled: Final[Any] = load("kvservice.grpc.changes_compiled")
encoded: Final[Callable[[list[Change], bool, int, int], tuple[bytes, int]]] = (
    _compiled.encoded if _compiled else encoded_in_python
)
CHANGES_TOGETHER: Final = 2000 if _compiled else 200
"""The number of changes that can be looked up and encoded in about 1 ms."""
