"""Replies that are sent between nodes keep their values, their types, and the error details that clients rely on."""

from __future__ import annotations

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvservice import errors
from kvservice.errors import OutcomeUnknownError, RedanError
from kvservice.protocol import reply as reply_module
from kvservice.protocol.reply import (
    NULL_ARRAY,
    OK,
    Coordinate,
    ErrorReply,
    MapReply,
    NullArray,
    PairsReply,
    PrintedDouble,
    PushReply,
    Reply,
    SetReply,
    Status,
    Verbatim,
)
from kvservice.protocol.reply_codec import RepliesDamaged, decode_replies, encode_replies
from kvservice.state_machine.defects import InternalError
from tests.harness.texts import texts

ERRORS = sorted(
    (kind for kind in vars(errors).values() if isinstance(kind, type) and issubclass(kind, RedanError)),
    key=lambda kind: kind.__name__,
)
scalars: st.SearchStrategy[Reply] = (
    st.binary(max_size=40)
    | st.integers()
    | st.floats(allow_nan=False)
    | st.floats(allow_nan=False).map(Coordinate)
    | st.integers().map(lambda number: PrintedDouble(b"%d.1" % number))
    | st.booleans()
    | st.none()
    | st.just(NULL_ARRAY)
    | st.just(OK)
    | st.binary(max_size=20).map(Status)
)
replies: st.SearchStrategy[Reply] = st.recursive(
    scalars
    | st.binary(max_size=20).map(Verbatim)
    | st.builds(lambda kind, text: ErrorReply(kind(text)), st.sampled_from(ERRORS), texts(20)),
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.lists(inner, max_size=4).map(SetReply)
        | st.lists(inner, max_size=4).map(PushReply)
        | st.lists(inner, max_size=4).map(PairsReply)
        | st.lists(inner, max_size=4).map(MapReply)
        | st.dictionaries(scalars, inner, max_size=4)
    ),
    max_leaves=12,
)


def same(left: Reply, right: Reply) -> bool:
    """Tell whether two replies are the same down to classes, which ``==`` does not."""
    if type(left) is not type(right):
        return False
    if isinstance(left, ErrorReply) and isinstance(right, ErrorReply):
        return (type(left.cause), left.cause.text, left.text) == (type(right.cause), right.cause.text, right.text)
    if isinstance(left, (Verbatim, PrintedDouble)):
        return left.text == right.text
    if isinstance(left, dict) and isinstance(right, dict):
        return all(same(one, other) and same(left[one], right[other]) for one, other in zip(left, right, strict=True))
    if isinstance(left, list) and isinstance(right, list):
        return all(map(same, left, right)) and len(left) == len(right)
    return left == right and repr(left) == repr(right)


@pytest.mark.slow
@given(st.lists(replies, max_size=6))
def test_any_reply_sent_between_nodes_decodes_to_the_original(values: list[Reply]) -> None:
    got = decode_replies(encode_replies(values))
    assert len(got) == len(values)
    assert all(map(same, values, got))


@pytest.mark.parametrize("kind", ERRORS)
def test_error_sent_between_nodes_keeps_its_class_text_and_reason(kind: type[RedanError]) -> None:
    for error in (kind(), kind("a text of its own\r\n\udcff")):
        [got] = decode_replies(encode_replies([ErrorReply(error)]))
        assert isinstance(got, ErrorReply)
        assert type(got.cause) is kind
        assert got.text == ErrorReply(error).text
        assert (got.cause.reason, got.cause.grpc_status) == (kind.reason, kind.grpc_status)


def test_every_reply_type_can_be_sent_between_nodes() -> None:
    classes = {
        kind
        for kind in vars(reply_module).values()
        if isinstance(kind, type) and kind.__module__ == reply_module.__name__
    }
    carried = {Status, ErrorReply, Verbatim, NullArray, SetReply, PairsReply, MapReply, PushReply, Coordinate}
    carried |= {PrintedDouble, reply_module.ByProtocol}
    assert classes - carried == {
        reply_module.Pending,
        reply_module.Several,
        reply_module.Encoded,
        reply_module.DeferredReply,
    }
    with pytest.raises(TypeError):
        encode_replies([reply_module.Pending()])  # type: ignore[list-item]  # it stands for a reply that comes later


def test_error_of_unknown_class_sent_between_nodes_keeps_its_text_and_status() -> None:
    class Newer(OutcomeUnknownError):  # noqa: N818 - named as the rest of the tree
        resp_prefix = "NEWER"
        reason = "NEWER_REASON"

    for error, base in ((Newer("text"), OutcomeUnknownError), (InternalError("defect"), RedanError)):
        [got] = decode_replies(encode_replies([ErrorReply(error)]))
        assert isinstance(got, ErrorReply)
        assert isinstance(got.cause, base)
        assert got.text == ErrorReply(error).text
        assert (got.cause.reason, got.cause.grpc_status) == (error.reason, error.grpc_status)


def test_ok_reply_from_another_node_decodes_to_the_shared_ok_object() -> None:
    conversations: list[list[Reply]] = [[OK], [OK, b"x"], [[OK]]]
    for values in conversations:
        [first, *_] = decode_replies(encode_replies(values))
        assert (first[0] if isinstance(first, list) else first) is OK


def test_nan_is_preserved_in_reply_sent_between_nodes() -> None:
    [got] = decode_replies(encode_replies([math.nan]))
    assert isinstance(got, float)
    assert math.isnan(got)


@given(st.binary(max_size=60))
def test_random_bytes_as_reply_from_another_node_are_decoded_or_cleanly_rejected(encoded: bytes) -> None:
    try:
        got = decode_replies(encoded)
    except RepliesDamaged:
        return
    assert isinstance(got, list)


@pytest.mark.parametrize(
    "encoded",
    [
        b"",
        b"\x01",
        b"\xc4\x01a",
        b"\x91",
        b"\x91\xd4\x09x",
        b"\x91\xd4\x02x",
        b"\x91\xd4\x06x",
        b"\x91\xd4\x07\x91",
        b"\x91\xd5\x07\x91\x01",
        b"\x91" * 5000 + b"\x90",
    ],
)
def test_malformed_reply_from_another_node_is_rejected(encoded: bytes) -> None:
    with pytest.raises(RepliesDamaged):
        decode_replies(encoded)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("wrap", "levels_max"),
    [
        (lambda inner: [OK, inner], 400),
        (lambda inner: {b"a": inner}, 200),
        (lambda inner: SetReply([inner]), 200),
        (lambda inner: [MapReply([b"a", inner])], 133),
    ],
    ids=["array", "map", "set", "array of a map"],
)
def test_too_deeply_nested_reply_is_sent_to_another_node_as_an_error(wrap, levels_max):
    reply = OK
    for levels in range(1, 450):
        reply = wrap(reply)
        encoded = encode_replies([1, reply])
        before, decoded = decode_replies(encoded)
        assert before == 1
        if levels <= levels_max:
            assert type(decoded) is type(reply)
            assert encode_replies([1, decoded]) == encoded
        else:
            assert isinstance(decoded.cause, OutcomeUnknownError)
            assert "nested too deeply" in decoded.cause.text
