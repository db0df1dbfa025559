"""The strict parser against Redis's rules, byte by byte."""

from __future__ import annotations

import tracemalloc

import pytest
from hypothesis import given, strategies

from kvservice.protocol.encoding import encode_command, encode_commands
from kvservice.protocol.limits import INLINE_BYTES_MAX, MULTIBULK_LENGTH_MAX, Limits
from kvservice.protocol.strict_parser import ProtocolError, StrictParser, parse_integer, split_inline
from tests.harness.hostile import COMMANDS, FRAGMENTS, STREAMS, TLS_CLIENT_HELLO, cut
from tests.harness.work import CountedBuffer, steps_of

LIMITS = Limits(bulk_bytes_max=1024)


def walked(
    pieces: list[bytes], limits: Limits = LIMITS, *, authenticated: bool = True
) -> tuple[list[list[bytes]], str | None]:
    """Return the commands that the strict parser reads, and the fault that stopped it."""
    strict_parser = StrictParser(limits)
    commands: list[list[bytes]] = []
    try:
        for piece in pieces:
            strict_parser.feed(piece, authenticated)
            while (command := strict_parser.next_command()) is not None:
                if command:
                    commands.append(command)
    except ProtocolError as error:
        return commands, error.text
    return commands, None


@given(COMMANDS, strategies.lists(strategies.integers(0, 400)))
def test_reference_resp_parser_reads_commands_split_at_any_offset(
    commands: list[list[bytes]], offsets: list[int]
) -> None:
    assert walked(cut(encode_commands(commands), offsets)) == (commands, None)


@given(STREAMS)
def test_reference_resp_parser_gives_same_result_for_whole_and_byte_by_byte_input(stream: bytes) -> None:
    assert walked([stream]) == walked(cut(stream, range(len(stream))))


@pytest.mark.parametrize("fragment", FRAGMENTS)
def test_reference_resp_parser_gives_same_result_however_malformed_input_is_split(fragment: bytes) -> None:
    stream = b"*1\r\n$4\r\nPING\r\n" + fragment + b"*2\r\n$4\r\nECHO\r\n$1\r\nx\r\n"
    whole = walked([stream])
    for offset in range(1, len(stream)):
        assert walked(cut(stream, [offset])) == whole


@pytest.mark.parametrize(
    ("stream", "fault"),
    [
        (b"*1000000000\r\n", "Protocol error: invalid multibulk length"),
        (b"*%d\r\n" % (MULTIBULK_LENGTH_MAX + 1), "Protocol error: invalid multibulk length"),
        (b"*03\r\n", "Protocol error: invalid multibulk length"),
        (b"*abc\r\n", "Protocol error: invalid multibulk length"),
        (b"*1" + b"1" * INLINE_BYTES_MAX, "Protocol error: too big mbulk count string"),
        (b"*1\r\n$1025\r\n", "Protocol error: invalid bulk length: value-bytes-max allows 1024, got 1025"),
        (b"*1\r\n$-1\r\n", "Protocol error: invalid bulk length"),
        (b"*1\r\n$2147483648\r\n", "Protocol error: invalid bulk length"),
        (b"*1\r\n$1" + b"1" * INLINE_BYTES_MAX, "Protocol error: too big bulk count string"),
        (b"*1\r\n:5\r\n", "Protocol error: expected '$', got ':'"),
        (b"*1\r\n*1\r\n", "Protocol error: expected '$', got '*'"),
        (b"*1\r\n\xe9\r\n", "Protocol error: expected '$', got '\xe9'"),
        (b"*1\r\n\r\n", "Protocol error: expected '$', got ' '"),
        (b'SET "a\r\n', "Protocol error: unbalanced quotes in request"),
        (b"a" * (INLINE_BYTES_MAX + 1), "Protocol error: too big inline request"),
        (b"a" * (INLINE_BYTES_MAX + 1) + b"\r\n", "Protocol error: too big inline request"),
        (b"PI\0NG", "Protocol error: NUL in inline request"),
        (TLS_CLIENT_HELLO, "Protocol error: this port does not speak TLS"),
        (b"POST / HTTP/1.1\r\n", ""),
        (b"Host: here\r\n", ""),
    ],
)
def test_resp_parser_returns_earlier_commands_then_specific_protocol_error(stream: bytes, fault: str) -> None:
    assert walked([b"PING\r\n" + stream + b"\r\nPING\r\n"]) == ([[b"PING"]], fault)


@pytest.mark.parametrize("ignored", [b"*0\r\n", b"*0\rX", b"*-1\r\n", b"*-5\r\n", b"\r\n", b"\n", b"   \r\n"])
def test_resp_parser_ignores_empty_arrays_and_blank_lines(ignored: bytes) -> None:
    assert walked([ignored + b"PING\r\n" + ignored]) == ([[b"PING"]], None)


@pytest.mark.slow
def test_resp_parser_accepts_input_exactly_at_size_limits() -> None:
    most = [b"x"] * MULTIBULK_LENGTH_MAX
    assert walked([encode_command(most)]) == ([most], None)
    longest = [b"y" * 1024]
    assert walked([encode_command(longest)]) == ([longest], None)
    assert walked([b"z" * (INLINE_BYTES_MAX - 1) + b"\r\n"]) == ([[b"z" * (INLINE_BYTES_MAX - 1)]], None)


def test_command_larger_than_query_buffer_closes_connection_without_reply() -> None:
    limits = Limits(bulk_bytes_max=1 << 20, query_buffer_bytes_max=1 << 20)
    half = b"$600000\r\n" + b"v" * 600_000 + b"\r\n"
    assert walked([b"*3\r\n$4\r\nMSET\r\n" + half], limits) == ([], None)
    assert walked([b"*3\r\n$4\r\nMSET\r\n" + half + half[:10]], limits) == ([], "")


@pytest.mark.parametrize(
    ("stream", "fault"),
    [
        (b"*11\r\n", "Protocol error: unauthenticated multibulk length"),
        (b"*2\r\n$3\r\nGET\r\n$16385\r\n", "Protocol error: unauthenticated bulk length"),
        (encode_command([b"x"] * 10), None),
        (encode_command([b"GET", b"v" * 16_384]), None),
    ],
)
def test_unauthenticated_client_is_limited_to_10_arguments_of_16_kib(stream: bytes, fault: str | None) -> None:
    assert walked([stream], Limits(), authenticated=False)[1] == fault


def test_commands_pipelined_after_auth_have_normal_size_limits() -> None:
    commands = [[b"auth", b"secret"], [b"MSET"] + [b"x"] * 20]
    assert walked([encode_commands(commands)], authenticated=False) == (commands, None)
    assert walked([b"HELLO 3 AUTH default secret\r\n" + encode_command(commands[1])], authenticated=False)[1] is None


def test_client_whose_auth_failed_cannot_continue_large_pipelined_command() -> None:
    start = b"AUTH wrong\r\n*11\r\n$3\r\nSET\r\n$1\r\nk\r\n"
    assert walked([start, b"$1\r\n"], authenticated=False)[1] == "Protocol error: unauthenticated multibulk length"
    start = b"AUTH wrong\r\n*2\r\n$20000\r\nabc"
    assert walked([start, b"d"], Limits(), authenticated=False)[1] == "Protocol error: unauthenticated bulk length"


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (b"  SET  key\tvalue ", [b"SET", b"key", b"value"]),
        (rb'ECHO "a b\n\r\t\b\a\x41\xzz\"\q"', [b"ECHO", b'a b\n\r\t\b\aAxzz"q']),
        (rb"ECHO 'a \' b\n'", [b"ECHO", rb"a ' b\n"]),
        (rb"ECHO a\x41b", [b"ECHO", rb"a\x41b"]),
        (b'a"b"', [b"ab"]),
        (b"''", [b""]),
        (b'"a"b', None),
        (b"'a'b", None),
        (b'"a', None),
        (b"'a", None),
        (rb"'a\'", None),
        (rb'"a\"', None),
        (b'"a"\v"b"', [b"a", b"b"]),
        (b"a\vb\fc", [b"a\vb\fc"]),
        (b"\va", [b"a"]),
    ],
)
def test_inline_command_is_split_like_redis(line: bytes, words: list[bytes] | None) -> None:
    assert split_inline(line) == words


@pytest.mark.parametrize("text", [b"0", b"1", b"-1", b"9223372036854775807", b"-9223372036854775808"])
def test_parse_integer_accepts_canonical_64_bit_integers(text: bytes) -> None:
    assert parse_integer(text) == int(text)


@pytest.mark.parametrize("text", [b"", b"-", b"-0", b"01", b"+1", b" 1", b"1 ", b"1\n", b"9223372036854775808", b"1_0"])
def test_parse_integer_rejects_non_canonical_and_out_of_range_text(text: bytes) -> None:
    assert parse_integer(text) is None


def test_reference_resp_parser_does_not_preallocate_declared_lengths() -> None:
    tracemalloc.start()
    try:
        strict_parsers = [StrictParser(Limits()) for _ in range(100)]
        for strict_parser in strict_parsers:
            strict_parser.feed(b"*1048576\r\n$16777216\r\nabc")
            assert strict_parser.next_command() is None
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 100 * 2048


@pytest.mark.parametrize(
    "stream",
    [
        encode_command([b"SET", b"key", b"v" * 60_000]),
        b"x" * (INLINE_BYTES_MAX - 1) + b"\r\n",
        encode_command([b"k"] * 10_000),
        b"*1\r\n$" + b"1" * 60_000,
    ],
    ids=["long argument", "long line", "many arguments", "long header"],
)
@pytest.mark.slow
def test_reference_resp_parser_does_linear_work_on_byte_by_byte_input(stream: bytes) -> None:
    """A strict parser that searched again what it has searched would touch each byte thousands of times."""
    strict_parser, buffer = StrictParser(Limits()), CountedBuffer()
    strict_parser._buffer = buffer
    commands: list[list[bytes]] = []

    def trickle() -> None:
        for at in range(len(stream)):
            assert not commands
            strict_parser.feed(stream[at : at + 1])
            if (command := strict_parser.next_command()) is not None:
                commands.append(command)

    # Half of the steps are the test's own and the buffer's.
    assert steps_of(trickle) < 100 * len(stream)
    assert buffer.touched < 8 * len(stream)
    assert len(commands) == strict_parser.is_between_commands == stream.endswith(b"\r\n")


def test_resp_parser_reports_missing_bytes_of_partial_bulk_string() -> None:
    strict_parser = StrictParser(Limits())
    for piece, missing in ((b"*2\r\n", 0), (b"$3\r\nGET\r\n$10", 0), (b"\r\n", 12), (b"0123456789", 2), (b"\r", 1)):
        strict_parser.feed(piece)
        assert strict_parser.next_command() is None
        assert strict_parser.missing_bytes == missing
    strict_parser.feed(b"\n")
    assert strict_parser.next_command() == [b"GET", b"0123456789"]
    assert strict_parser.missing_bytes == 0


def test_bulk_string_size_limit_below_1024_is_rejected() -> None:
    with pytest.raises(ValueError, match="the minimum is 1024"):
        Limits(bulk_bytes_max=1023)
