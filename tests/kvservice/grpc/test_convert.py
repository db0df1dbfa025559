"""Replies as protobuf: every kind, and the hand-written wire format against the generated one."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvservice.errors import Loading, WrongType
from kvservice.grpc.convert import ReplyTooLarge, encode_values, to_value
from kvservice.grpc.long_values import encode_long_values, with_values
from kvservice.protocol.reply import (
    OK,
    ByProtocol,
    ErrorReply,
    MapReply,
    PairsReply,
    PushReply,
    Reply,
    SetReply,
    Status,
    Verbatim,
)
from kvservice.protocol.reply_size import size_of
from redan.kv.v1 import kv_pb2
from replication.protobuf_fields import varint

LIMIT = 1 << 30

scalars: st.SearchStrategy[Reply] = st.one_of(
    st.binary(max_size=300),
    st.integers(min_value=-(2**63), max_value=2**63 - 1),
    st.integers(min_value=-70, max_value=70),
    st.floats(allow_nan=False),
    st.booleans(),
    st.none(),
    st.just(OK),
    st.builds(Status, st.binary(max_size=20)),
    st.builds(Verbatim, st.binary(max_size=20)),
    st.just(ErrorReply(WrongType())),
    st.just(ErrorReply(Loading())),
)
hashable = st.one_of(st.binary(max_size=8), st.integers(-5, 5))
replies: st.SearchStrategy[Reply] = st.recursive(
    scalars,
    lambda inner: st.one_of(
        st.lists(inner, max_size=4),
        st.lists(inner, max_size=4).map(SetReply),
        st.dictionaries(hashable, inner, max_size=4),
    ),
    max_leaves=12,
)


def read_back(encoded: bytes) -> list[kv_pb2.Value]:
    return list(kv_pb2.PipelineResponse.FromString(encoded).values)


@pytest.mark.slow
@given(st.lists(replies, max_size=20))
def test_custom_protobuf_reply_encoder_matches_generated_code(batch: list[Reply]) -> None:
    assert read_back(encode_values(batch, LIMIT)) == [to_value(reply) for reply in batch]


def test_protobuf_reply_encoder_handles_lengths_at_varint_boundaries() -> None:
    batch: list[Reply] = [b"x" * size for size in (*range(140), 16381, 16382, 16383, 16384, 16385)]
    assert [value.bulk for value in read_back(encode_values(batch, LIMIT))] == batch


@pytest.mark.slow
@given(st.lists(replies, min_size=1, max_size=10))
def test_estimated_size_of_reply_is_not_far_below_its_real_protobuf_size(batch: list[Reply]) -> None:
    assert to_value(batch).ByteSize() <= size_of(batch) + 64


@given(st.lists(st.binary(max_size=400), max_size=40), st.integers(200, 4000))
def test_grpc_reply_exceeding_size_limit_is_replaced_by_error_at_same_position(batch: list[bytes], limit: int) -> None:
    values = read_back(encode_values(list(batch), limit))
    assert len(values) == len(batch)
    for value, reply in zip(values, batch, strict=True):
        assert value.bulk == reply if value.WhichOneof("kind") == "bulk" else value.error.reason == ReplyTooLarge.reason
    assert sum(len(value.bulk) for value in values) <= limit


def test_oversized_grpc_reply_does_not_affect_other_replies_in_batch() -> None:
    values = read_back(encode_values([b"a", b"x" * 5000, b"b", [b"y" * 5000], OK], 1000))
    assert [value.WhichOneof("kind") for value in values] == ["bulk", "error", "bulk", "error", "status"]
    assert values[1].error.outcome == kv_pb2.OUTCOME_UNKNOWN


def test_every_reply_type_converts_to_matching_protobuf_value_kind() -> None:
    expected: list[tuple[Reply, str]] = [
        (None, "null"),
        (OK, "status"),
        (b"", "bulk"),
        (0, "integer"),
        (1.5, "double"),
        (False, "boolean"),
        ([], "array"),
        (SetReply([1]), "set"),
        (PushReply([b"a"]), "array"),
        (PairsReply([b"a", 1]), "array"),
        (MapReply([b"a", 1]), "map"),
        ({b"a": 1}, "map"),
        (ErrorReply(WrongType()), "error"),
        (Verbatim(b"text"), "verbatim"),
        (2**63, "bulk"),
    ]
    assert [to_value(reply).WhichOneof("kind") for reply, _ in expected] == [kind for _, kind in expected]


def test_error_reply_converted_to_protobuf_says_why_it_failed_and_whether_write_was_applied() -> None:
    error = to_value(ErrorReply(WrongType())).error
    assert (error.code, error.reason, error.outcome) == (9, "WRONG_TYPE", kv_pb2.OUTCOME_REJECTED)
    assert f"{error.prefix} {error.message}" == WrongType().line


def test_varint_encoder_writes_seven_bits_per_byte() -> None:
    assert [varint(number) for number in (0, 127, 128, 300)] == [b"\x00", b"\x7f", b"\x80\x01", b"\xac\x02"]


@pytest.mark.slow
@given(st.lists(replies, max_size=10))
def test_protobuf_encoder_for_long_replies_matches_the_one_for_short_replies(batch: list[Reply]) -> None:
    deep: Reply = []
    for _ in range(60):
        deep = [deep]
    batch += [MapReply(batch * 2), PairsReply(batch * 2), ByProtocol(1, [b"x" * 2000]), deep, [b"x" * (1 << 20)], OK]
    encoded = asyncio.run(encode_long_values(batch, 1 << 20, b""))
    assert read_back(encoded) == read_back(encode_values(batch, 1 << 20))


def test_long_reply_is_encoded_as_protobuf_over_many_turns() -> None:
    reply: Reply = ByProtocol(None, {b"results": [{b"id": b"key"}] * 5000})
    assert len([*with_values(kv_pb2.ExecuteResponse(), "value", [reply]).__await__()]) > 5
