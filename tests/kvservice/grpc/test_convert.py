"""Replies as protobuf: every kind, and the hand-written wire format against the generated one."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvservice.errors import Loading, WrongType
from kvservice.grpc.convert import ReplyTooDeep, ReplyTooLarge, to_value
from kvservice.grpc.encoding import SHORT_BYTES_MAX, encode_values, with_values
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


def sent(batch: list[Reply], limit: int = LIMIT) -> list[kv_pb2.Value]:
    return list(kv_pb2.PipelineResponse.FromString(asyncio.run(encode_values(batch, limit))).values)


@pytest.mark.slow
@given(st.lists(replies, max_size=20))
def test_custom_protobuf_reply_encoder_matches_generated_code(batch: list[Reply]) -> None:
    assert sent(batch) == [to_value(reply) for reply in batch]


def test_protobuf_reply_encoder_handles_lengths_at_varint_boundaries() -> None:
    batch: list[Reply] = [b"x" * size for size in (*range(140), 16381, 16382, 16383, 16384, 16385)]
    assert [value.bulk for value in sent(batch)] == batch


@pytest.mark.slow
@given(st.lists(replies, min_size=1, max_size=10))
def test_estimated_size_of_reply_is_not_far_below_its_real_protobuf_size(batch: list[Reply]) -> None:
    assert to_value(batch).ByteSize() <= size_of(batch) + 64


@pytest.mark.slow
@given(st.lists(replies | st.integers(100, 400).map(bytes), max_size=20), st.integers(200, 2000))
def test_grpc_reply_is_replaced_by_error_only_if_it_does_not_fit_and_is_not_short(batch, limit) -> None:
    room = limit
    for value, reply in zip(sent(batch, limit), batch, strict=True):
        is_short = (len(reply) if type(reply) is bytes else size_of(reply)) <= SHORT_BYTES_MAX
        if is_short or size_of(reply) <= room:
            assert value == to_value(reply)
            room -= kv_pb2.PipelineResponse(values=[value]).ByteSize()
        else:
            assert value.error.reason == ReplyTooLarge.reason


def test_short_grpc_reply_is_smaller_than_the_error_that_could_replace_it() -> None:
    short, refused = sent([bytes(SHORT_BYTES_MAX), bytes(SHORT_BYTES_MAX + 1)], 0)
    assert (short.WhichOneof("kind"), refused.WhichOneof("kind")) == ("bulk", "error")
    assert short.ByteSize() < refused.ByteSize()


def test_oversized_grpc_reply_does_not_affect_other_replies_in_batch() -> None:
    values = sent([b"a", b"x" * 5000, b"b", [b"y" * 5000], OK], 1000)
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
def test_protobuf_encoder_matches_generated_code_around_a_reply_that_is_too_deep(batch: list[Reply]) -> None:
    deep: Reply = []
    for _ in range(60):
        deep = [deep]
    batch += [MapReply(batch * 2), PairsReply(batch * 2), ByProtocol(1, [b"x" * 2000]), OK]
    assert sent([*batch, deep, *batch]) == [*map(to_value, [*batch, ErrorReply(ReplyTooDeep()), *batch])]


def test_long_reply_is_encoded_as_protobuf_over_many_turns() -> None:
    reply: Reply = ByProtocol(None, {b"results": [{b"id": b"key"}] * 5000})
    assert len([*with_values(kv_pb2.ExecuteResponse(), "value", [reply]).__await__()]) > 5
    assert len([*encode_values([reply], LIMIT).__await__()]) > 5
