"""Replies and commands as bytes."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from decimal import Decimal
from unittest.mock import patch

import hiredis
import pytest
from hypothesis import given, strategies

from kvservice.errors import RequestError, WrongType
from kvservice.protocol import payload
from kvservice.protocol.encoding import (
    decode_commands,
    encode_command,
    encode_commands,
    encode_resp2,
    encode_resp3,
    format_double,
)
from kvservice.protocol.reply import (
    NULL_ARRAY,
    OK,
    ErrorReply,
    MapReply,
    PairsReply,
    PushReply,
    Reply,
    SetReply,
    Status,
    Verbatim,
)
from tests.harness.hostile import COMMANDS
from tests.harness.resp2 import encode_command as plain_encoding


@pytest.mark.parametrize(
    ("reply", "resp2", "resp3"),
    [
        (b"abc", b"$3\r\nabc\r\n", b"$3\r\nabc\r\n"),
        (b"", b"$0\r\n\r\n", b"$0\r\n\r\n"),
        (b"x" * 5000, b"$5000\r\n" + b"x" * 5000 + b"\r\n", b"$5000\r\n" + b"x" * 5000 + b"\r\n"),
        (OK, b"+OK\r\n", b"+OK\r\n"),
        (Status(b"OK"), b"+OK\r\n", b"+OK\r\n"),
        (0, b":0\r\n", b":0\r\n"),
        (-1, b":-1\r\n", b":-1\r\n"),
        (1024, b":1024\r\n", b":1024\r\n"),
        (-(1 << 63), b":-9223372036854775808\r\n", b":-9223372036854775808\r\n"),
        (None, b"$-1\r\n", b"_\r\n"),
        (True, b":1\r\n", b"#t\r\n"),
        (False, b":0\r\n", b"#f\r\n"),
        (1.5, b"$3\r\n1.5\r\n", b",1.5\r\n"),
        ([], b"*0\r\n", b"*0\r\n"),
        (
            [b"a", None, [1, True]],
            b"*3\r\n$1\r\na\r\n$-1\r\n*2\r\n:1\r\n:1\r\n",
            b"*3\r\n$1\r\na\r\n_\r\n*2\r\n:1\r\n#t\r\n",
        ),
        (
            {b"a": 1, b"b": None},
            b"*4\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n$-1\r\n",
            b"%2\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n_\r\n",
        ),
        (SetReply([b"a"]), b"*1\r\n$1\r\na\r\n", b"~1\r\n$1\r\na\r\n"),
        (
            PairsReply([b"a", 1.5, b"b", 2.0]),
            b"*4\r\n$1\r\na\r\n$3\r\n1.5\r\n$1\r\nb\r\n$1\r\n2\r\n",
            b"*2\r\n*2\r\n$1\r\na\r\n,1.5\r\n*2\r\n$1\r\nb\r\n,2\r\n",
        ),
        (PairsReply(), b"*0\r\n", b"*0\r\n"),
        (
            MapReply([b"a", [1], b"a", [2]]),
            b"*2\r\n*2\r\n$1\r\na\r\n*1\r\n:1\r\n*2\r\n$1\r\na\r\n*1\r\n:2\r\n",
            b"%2\r\n$1\r\na\r\n*1\r\n:1\r\n$1\r\na\r\n*1\r\n:2\r\n",
        ),
        (PushReply([b"a"]), b"*1\r\n$1\r\na\r\n", b">1\r\n$1\r\na\r\n"),
        (NULL_ARRAY, b"*-1\r\n", b"_\r\n"),
        (Verbatim(b"text"), b"$4\r\ntext\r\n", b"=8\r\ntxt:text\r\n"),
        (
            ErrorReply(WrongType()),
            b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n",
            b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n",
        ),
        (ErrorReply(RequestError("a\r\nb")), b"-ERR a  b\r\n", b"-ERR a  b\r\n"),
        (Status(b"a\nb"), b"+a b\r\n", b"+a b\r\n"),
        (ErrorReply(RequestError("got '\udcff'")), b"-ERR got '\xff'\r\n", b"-ERR got '\xff'\r\n"),
    ],
)
def test_each_reply_type_is_encoded_correctly_in_resp2_and_resp3(reply: Reply, resp2: bytes, resp3: bytes) -> None:
    assert encode_resp2([reply]) == resp2
    assert encode_resp3([reply]) == resp3
    assert encode_resp2([b"x", reply, 1]) == b"$1\r\nx\r\n" + resp2 + b":1\r\n"


def test_resp_encoder_raises_type_error_for_bytearray() -> None:
    with pytest.raises(TypeError, match="bytearray is not a reply type"):
        encode_resp2([bytearray(b"x")])  # type: ignore[list-item]


PLAIN_REPLIES = strategies.recursive(
    strategies.one_of(
        strategies.none(), strategies.booleans(), strategies.integers(-(1 << 63), (1 << 63) - 1), strategies.binary()
    ),
    lambda inner: strategies.one_of(
        strategies.lists(inner, max_size=5), strategies.dictionaries(strategies.binary(), inner, max_size=5)
    ),
    max_leaves=20,
)


@given(strategies.lists(PLAIN_REPLIES, max_size=5))
def test_resp3_replies_round_trip_through_hiredis(replies: list[Reply]) -> None:
    reader = hiredis.Reader()
    reader.feed(encode_resp3(replies))
    assert [reader.gets() for _ in replies] == replies
    assert reader.gets() is False


@given(strategies.floats(allow_nan=False))
def test_formatted_double_parses_back_to_same_value(value: float) -> None:
    assert float(format_double(value)) == value


def test_fraction_has_the_digits_that_python_prints() -> None:
    rng = random.Random(0)
    for _ in range(5000):
        any_digits = rng.random() * 2.0 ** rng.randrange(-12, 53)
        # Some of these lie exactly between two shortest forms.
        halved = rng.randrange(1 << 53) / (1 << rng.randrange(9))
        for value in (any_digits, round(any_digits, rng.randrange(9)), halved):
            assert Decimal(format_double(value).decode()) == Decimal(repr(value))


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (0.0, b"0"),
        (-0.0, b"-0"),
        (3.0, b"3"),
        (-2.5, b"-2.5"),
        (0.1, b"0.1"),
        (0.1 + 0.2, b"0.30000000000000004"),
        (1e8, b"100000000"),
        (1e17, b"100000000000000000"),
        (-float(1 << 62), b"-4611686018427387904"),
        (5e18, b"5e+18"),
        (1e20, b"1e+20"),
        (1.5e300, b"1.5e+300"),
        (0.00001, b"0.00001"),
        (1e-7, b"1e-7"),
        (0.00123456789, b"0.00123456789"),
        (1700000000.654321, b"1700000000.654321"),
        (-12345.1234567, b"-1.23451234567e+4"),
        (5e-324, b"5e-324"),
        (123456789012345680.0, b"123456789012345680"),
        (float("inf"), b"inf"),
        (float("-inf"), b"-inf"),
        (float("nan"), b"nan"),
    ],
)
def test_double_is_formatted_like_redis(value: float, text: bytes) -> None:
    assert format_double(value) == text


PIECES = strategies.sampled_from([1, 7, payload.PIECE_BYTES])


@pytest.mark.slow
@given(COMMANDS, PIECES)
def test_commands_are_encoded_as_canonical_resp_and_decode_back(commands: list[list[bytes]], piece_bytes: int) -> None:
    encoded = encode_commands(commands)
    assert encoded == b"".join(map(plain_encoding, commands))
    with patch.object(payload, "PIECE_BYTES", piece_bytes):
        assert decode_commands(encoded) == commands


def test_long_commands_are_encoded_as_canonical_resp() -> None:
    for command in ([b"x" * 1024], [b"x" * 1025], [b"x"] * 1024, [b"x"] * 1025, [b"x" * 100_000, b""]):
        assert encode_command(command) == plain_encoding(command)
    assert encode_commands([]) == b""
    assert decode_commands(b"") == []


@pytest.mark.slow
@given(COMMANDS, PIECES, strategies.data())
def test_decoding_truncated_stored_commands_raises_error(
    commands: list[list[bytes]], piece_bytes: int, data: strategies.DataObject
) -> None:
    encoded = encode_commands(commands)
    boundaries = {len(encode_commands(commands[:count])) for count in range(len(commands) + 1)}
    length = data.draw(strategies.integers(0, len(encoded)).filter(lambda at: at not in boundaries))
    with patch.object(payload, "PIECE_BYTES", piece_bytes), pytest.raises(ValueError, match="stored commands"):
        decode_commands(encoded[:length])


@pytest.mark.parametrize("stray", [b":0\r\n", b":7\r\n", b"#f\r\n", b"+OK\r\n"])
@pytest.mark.parametrize("piece_bytes", [4, payload.PIECE_BYTES])
def test_decoding_stored_commands_rejects_stray_non_command_value(stray: bytes, piece_bytes: int) -> None:
    command = encode_command([b"GET", b"k"])
    with patch.object(payload, "PIECE_BYTES", piece_bytes), pytest.raises(ValueError, match="stored commands"):
        decode_commands(command + stray + command)


@pytest.mark.parametrize("encode", [encode_resp2, encode_resp3])
def test_encoding_many_bulk_strings_together_matches_encoding_each_alone(
    encode: Callable[[Sequence[Reply]], bytes],
) -> None:
    texts: list[Reply] = [b"x" * size for size in (0, 1, 9, 10, 99, 100, 999, 1000, 1025, 70_000)]
    for replies in (texts, [*texts, None, b""], [*texts, 7, [b"a"] * 20]):
        alone = b"".join([encode([reply]) for reply in replies])
        assert encode(replies) == alone
        assert encode([replies]) == b"*%d\r\n" % len(replies) + alone


NESTED = strategies.recursive(
    strategies.none() | strategies.binary(max_size=20) | strategies.binary(min_size=98, max_size=102),
    lambda inner: strategies.lists(inner, max_size=12),
    max_leaves=60,
)


@pytest.mark.slow
@given(strategies.lists(NESTED, min_size=8, max_size=12))
def test_encoding_nested_arrays_together_matches_encoding_each_alone(replies: list[Reply]) -> None:
    head = b"*%d\r\n" % len(replies)
    for encode in (encode_resp2, encode_resp3):
        assert encode([replies]) == head + b"".join([encode([reply]) for reply in replies])
        assert encode([[*replies, 1]]) == b"*%d\r\n" % (len(replies) + 1) + encode(replies) + b":1\r\n"


def test_array_nested_50_levels_deep_is_encoded_correctly() -> None:
    reply: Reply = b"text"
    for _ in range(50):
        reply = [reply] * 1 + [None] * 8
    reader = hiredis.Reader()
    reader.feed(encode_resp3([reply]))
    assert reader.gets() == reply
