"""Replies as protobuf: every kind, and the hand-written wire format against the generated one."""

from __future__ import annotations

import asyncio

import pytest
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message_factory import GetMessageClass
from hypothesis import given, settings
from hypothesis import strategies as st

from kvservice.errors import Loading, WrongType
from kvservice.grpc.convert import ReplyTooDeep, ReplyTooLarge
from kvservice.grpc.encoding import SHORT_BYTES_MAX, encode_response, encode_values
from kvservice.grpc.responses import Layout
from kvservice.grpc.server import KEY_VALUE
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
from tests.kvservice.grpc.generated_values import to_value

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
    return list(kv_pb2.PipelineResponse.FromString(b"".join(asyncio.run(encode_values(batch, limit)))).values)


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


@pytest.mark.slow
@given(st.lists(replies, max_size=10))
def test_reply_that_is_encoded_in_slices_matches_generated_code(batch: list[Reply]) -> None:
    kind = kv_pb2.TxnResponse.DESCRIPTOR
    batch += [MapReply(batch * 2), PairsReply(batch * 2), ByProtocol(1, [bytes(200_000)])]
    encoded = asyncio.run(encode_response(kind, Layout(kind), {"succeeded": True, "values": batch}, b""))
    expected = kv_pb2.TxnResponse(succeeded=True, values=[*map(to_value, batch)])
    assert kv_pb2.TxnResponse.FromString(encoded.SerializeToString()) == expected


def fields_of(message: Descriptor) -> st.SearchStrategy[dict]:
    """Draw any fields of a message, as both the compiled encoder and the generated class take them."""
    drawn = {}
    for field in message.fields:
        if field.message_type is not kv_pb2.Value.DESCRIPTOR:
            one = FIELD_VALUES[field.type] if field.message_type is None else fields_of(field.message_type)
            drawn[field.name] = st.lists(one, max_size=3) if field.is_repeated else one | st.none()
    return st.fixed_dictionaries({}, optional=drawn)


FIELD_VALUES = {
    FieldDescriptor.TYPE_BOOL: st.booleans(),
    FieldDescriptor.TYPE_BYTES: st.binary(max_size=4) | st.sampled_from([125, 128, 17_000]).map(bytes),
    FieldDescriptor.TYPE_DOUBLE: st.floats(allow_nan=False),
    FieldDescriptor.TYPE_INT32: st.integers(-(2**31), 2**31 - 1),
    FieldDescriptor.TYPE_INT64: st.integers(-(2**63), 2**63 - 1),
    FieldDescriptor.TYPE_STRING: st.text(max_size=4),
    FieldDescriptor.TYPE_UINT32: st.integers(0, 2**32 - 1),
    FieldDescriptor.TYPE_UINT64: st.integers(0, 2**64 - 1),
}
RESPONSES = [each.output_type for each in KEY_VALUE.methods if not each.server_streaming]


@pytest.mark.slow
@pytest.mark.parametrize("kind", RESPONSES, ids=lambda kind: kind.name)
@settings(max_examples=10)
@given(st.data())
def test_compiled_encoder_matches_generated_code_for_every_response(kind: Descriptor, data: st.DataObject) -> None:
    fields, message = data.draw(fields_of(kind)), GetMessageClass(kind)
    assert message.FromString(Layout(kind).encode(fields)) == message(**fields)


@pytest.mark.parametrize("fields", [{"count": -1}, {"count": 2**64}, {"count": b""}, {"members": [1]}, (1, 2, [], 4)])
def test_compiled_encoder_rejects_a_value_that_does_not_fit_its_field(fields: object) -> None:
    with pytest.raises((TypeError, OverflowError)):
        Layout(kv_pb2.SetCombineResponse.DESCRIPTOR).encode(fields)


def test_long_reply_is_encoded_as_protobuf_over_many_turns() -> None:
    reply: Reply = ByProtocol(None, {b"results": [{b"id": b"key"}] * 20_000})
    kind = kv_pb2.ExecuteResponse.DESCRIPTOR
    assert len([*encode_response(kind, Layout(kind), {"value": reply}, b"").__await__()]) > 5
    assert len([*encode_values([reply], LIMIT).__await__()]) > 5
