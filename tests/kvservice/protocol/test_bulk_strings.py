"""The compiled readers and encoders give the same results as the general ones, which take what they decline."""

from __future__ import annotations

from unittest.mock import patch

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvservice.protocol import bulk_strings, reply_codec
from kvservice.protocol.encoding import decode_commands, encode_commands, encode_resp2, encode_resp3
from kvservice.protocol.reply import MapReply, SetReply
from kvservice.protocol.reply_codec import decode_replies, encode_replies
from tests.harness.hostile import FRAGMENTS
from tests.harness.resp2 import encode_command as plain_encoding
from tests.kvservice.protocol.test_reply_codec import same, scalars
from tests.kvservice.protocol.test_strict_parser import walked

PLAIN = st.recursive(st.binary(max_size=12) | st.integers() | st.none(), lambda inner: st.lists(inner, max_size=3))
MIXED = st.recursive(
    PLAIN | scalars,
    lambda inner: st.lists(inner, max_size=3) | st.lists(inner, max_size=3).map(SetReply),
    max_leaves=8,
)
REPLIES = st.lists(PLAIN, max_size=10) | st.lists(MIXED, max_size=4)
EDGES = [[0, 9, 10, (1 << 63) - 1], [1 << 63], [[1 << 64]], [[-1]], [[True]], [MapReply([b"a", 1])]]


def declining(name: str):
    return patch.object(bulk_strings, name, lambda *_: None)


@given(REPLIES)
@example(EDGES)
def test_compiled_and_general_reply_encoders_give_same_bytes(values) -> None:
    for some in (values, *([value] for value in values)):
        found = encode_resp2(some), encode_resp3(some), encode_replies(some)
        with declining("encoded"), patch.object(reply_codec, "is_native", lambda _replies: False):
            assert found == (encode_resp2(some), encode_resp3(some), encode_replies(some))
            decoded = decode_replies(found[2])
        assert same(decode_replies(found[2]), decoded)


@given(st.lists(st.binary(max_size=12) | st.sampled_from(FRAGMENTS), min_size=1, max_size=30))
def test_c_parser_for_single_commands_accepts_input_only_if_it_is_exactly_one_command(args: list[bytes]) -> None:
    chunk = plain_encoding(args)
    assert bulk_strings.one_command(chunk) == args
    assert bulk_strings.one_command(chunk + chunk) is None
    assert not any(bulk_strings.one_command(chunk[:end]) for end in range(len(chunk)))
    with declining("one_command"):
        assert decode_commands(chunk) == [args]


def test_c_parser_accepts_randomly_altered_command_only_if_it_is_canonical_resp() -> None:
    chunk = plain_encoding([b"SET", b"", b"0123456789\r\n"])
    for place in range(len(chunk) + 1):
        for text in (b"", b"9" * 20, *(bytes([code]) for code in range(256))):
            for changed in (chunk[:place] + text + chunk[place:], chunk[:place] + text + chunk[place + 1 :]):
                if (args := bulk_strings.one_command(changed)) is not None:
                    assert plain_encoding(args) == changed
                    assert walked([changed]) == ([args], None)
    assert bulk_strings.one_command(b"*0\r\n") is None


@pytest.mark.parametrize("count", [2, 2000])
def test_command_encoder_accepts_tuples_and_rejects_integer_arguments(count: int) -> None:
    args = (b"a",) * count
    assert encode_commands((args, args)) == 2 * plain_encoding(list(args))
    with pytest.raises(TypeError):
        encode_commands([[*args, 1]])
