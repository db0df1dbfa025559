"""Every encoder of replies either knows a type or raises TypeError. None takes an unknown one for an array."""

import asyncio

import pytest

from kvservice.errors import RequestError
from kvservice.grpc.encoding import encode_values
from kvservice.grpc.responses import encode_value
from kvservice.http.api.values import reply_to_json
from kvservice.protocol import long_reply, reply
from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.protocol.reply_codec import encode_replies
from kvservice.protocol.reply_text import printed
from kvservice.scripting.values import as_tables
from kvservice.structures.packed import Resp
from tests.kvservice.grpc.generated_values import to_value

ENCODERS = {
    "RESP2": lambda value: encode_resp2([value]),
    "RESP3": lambda value: encode_resp3([value]),
    "peer": lambda value: encode_replies([value]),
    "gRPC": lambda value: encode_value(0x12, value, 1),
    "gRPC model": to_value,
    "gRPC pipeline": lambda value: asyncio.run(encode_values([value], 1000)),
    "gRPC long reply": lambda value: asyncio.run(encode_values([[value, bytes(200_000)]], 1 << 30)),
    "JSON": reply_to_json,
    "console": printed,
    "Lua": lambda value: as_tables(value, 3),
}
RESP = {"RESP2", "RESP3"}
ONLY_FOR = {
    reply.Encoded: RESP,
    long_reply.EncodedPart: RESP,
    long_reply.Unrolled: RESP,
    long_reply.PackedPieces: {"peer"},
    long_reply.LongReply: {*RESP, "peer"},
    **dict.fromkeys([reply.DeferredReply, reply.Pending, long_reply.RepliesInside, tuple, set, str], ()),
    **dict.fromkeys([long_reply.InResp, Resp], ()),
}
TYPES = [
    kind
    for module in (reply, long_reply)
    for kind in vars(module).values()
    if isinstance(kind, type) and kind.__module__ == module.__name__ and kind is not long_reply.Freed
]


def example_of(kind):
    if kind is long_reply.LongReply:
        return kind(int, iter([[b"a", b"b"]]))
    if kind is long_reply.RepliesInside:
        return kind([], {}, 0)
    if kind is long_reply.InResp:
        return kind(0, iter)
    if kind is reply.ByProtocol:
        return kind(b"a", [b"b"])
    if kind is reply.ErrorReply:
        return kind(RequestError("wrong"))
    if issubclass(kind, (list, tuple, set)):
        return kind([b"a", b"b"])
    return kind(b"1") if issubclass(kind, (bytes, float, reply.Status, reply.Verbatim)) else kind()


@pytest.mark.parametrize("encoder", ENCODERS)
@pytest.mark.parametrize("is_nested", [False, True])
def test_reply_encoders_raise_type_error_only_for_types_they_do_not_support(encoder, is_nested):
    refused = set()
    for kind in [*TYPES, *ONLY_FOR]:
        try:
            ENCODERS[encoder]([example_of(kind)] if is_nested else example_of(kind))
        except TypeError:
            refused.add(kind)
    assert refused == {kind for kind, encoders in ONLY_FOR.items() if encoder not in encoders}
