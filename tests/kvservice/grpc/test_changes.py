"""The compiled encoder of Watch responses writes the same bytes as protobuf."""

from hypothesis import given
from hypothesis import strategies as st

from kvservice.grpc.changes import encoded
from kvservice.keyspace.events import WHOLE
from kvservice.state_machine.tables.history import Change, Other, Seen
from redan.kv.v1 import kv_pb2

TEXTS = st.binary(max_size=4) | st.sampled_from([100, 127, 128, 16_384]).map(bytes)
HELD = st.none() | TEXTS | st.integers(-(2**63), 2**63 - 1) | st.sampled_from([Other(b"hash"), Other(b"string")])
POSITIONS = st.tuples(st.integers(0, 2**63), st.integers(0, 2**32 - 1))
OF_A_KEY = st.builds(Change, POSITIONS, st.just(0), st.just(b"$"), st.sampled_from([b"set", b"del"]), TEXTS, HELD, HELD)
OF_ALL_KEYS = st.builds(
    lambda position, name: Change(position, 0, WHOLE, name, b"", None, None),
    POSITIONS,
    st.sampled_from([b"flushdb", b"swapdb"]),
)


def encoded_by_protobuf(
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


@given(st.lists(OF_A_KEY | OF_ALL_KEYS, max_size=6), st.booleans(), st.integers(1, 400) | st.just(1 << 20))
def test_compiled_encoder_of_grpc_watch_responses_matches_protobuf_library(
    changes: list[Change], with_previous: bool, enough_bytes: int
) -> None:
    for index_base in (0, 31 << 48):
        arguments = changes, with_previous, index_base, enough_bytes
        assert encoded(*arguments) == encoded_by_protobuf(*arguments)
