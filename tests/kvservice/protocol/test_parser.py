"""The fast parser answers what the strict parser answers."""

from __future__ import annotations

import tracemalloc

import pytest
from hypothesis import example, given, settings, strategies

from kvservice.protocol import parser as parser_module
from kvservice.protocol.encoding import decode_commands, encode_command, encode_commands
from kvservice.protocol.limits import Limits
from kvservice.protocol.parser import Parser
from kvservice.protocol.strict_parser import StrictParser
from tests.harness.hostile import COMMANDS, FRAGMENTS, STREAMS, cut
from tests.harness.sizes import examples
from tests.harness.work import CountedBuffer, steps_of
from tests.kvservice.protocol.test_strict_parser import walked

LIMITS = Limits(bulk_bytes_max=1024)
GET = encode_command([b"GET", b"key"])


def parsed(pieces: list[bytes], limits: Limits = LIMITS) -> tuple[list[list[bytes]], str | None]:
    """Return what the parser reads, having checked what it says about raw and held bytes."""
    parser = Parser(limits)
    commands: list[list[bytes]] = []
    for piece in pieces:
        result = parser.feed(piece)
        commands += map(list, result.commands)
        assert all(result.commands)
        if result.raw is not None:
            assert decode_commands(result.raw) == list(map(list, result.commands)) != []
        if result.error is not None:
            return commands, result.error
    return commands, None


@pytest.mark.slow
@settings(max_examples=examples(400))
@given(STREAMS, strategies.lists(strategies.integers(0, 200), max_size=4))
@example(b"*1\r\n$4\r\nPINGXX*1\r\n+OK\r\n", [])
@example(b"*2\r\n$3\r\nabcXX+OK\r\n", [])
@example(b"*1\r\n(123\r\n", [])
@example(b"*2\r\n$4\r\nPING\r\n$0\r\n", [])
@example(b"*1\r\n$4\r\nPING\r\nrest", [])
@example(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\nrest", [])
@example(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\nrest", [])
@example(b"*4\r\n$4\r\nMGET\r\n$1\r\nk\r\n$1\r\nv\r\n$1\r\nw\r\nrest", [])
@example(b"POST / HTTP/1.1\r\n", [])
@example(b"PING\nhost: here\n", [])
@example(b"PING\r\n\x16\x03\n", [])
@example(b"PING\r\n" + b"a" * 65_537 + b"\r\n", [])
@example(b"PING\na\vb\nPOST\n", [])
@example(b"*1\r\n$14\r\n*1\r\n$4\r\nPING\r\n\r\n", [])
def test_optimized_resp_parser_matches_reference_parser_however_input_is_split(
    stream: bytes, offsets: list[int]
) -> None:
    expected = walked([stream])
    assert parsed([stream]) == expected
    assert parsed(cut(stream, offsets)) == expected
    assert parsed(cut(stream, range(len(stream)))) == expected


@pytest.mark.slow
@pytest.mark.parametrize("fragment", FRAGMENTS)
def test_optimized_resp_parser_matches_reference_parser_on_malformed_input(fragment: bytes) -> None:
    for before in (b"", GET, GET + b"*2\r\n", GET + b"*2\r\n$3\r\nGETxx"):
        for behind in (b"", GET, GET[:9], b"$1\r\nk\r\n" + GET):
            stream = before + fragment + behind
            expected = walked([stream])
            for offset in range(len(stream)):
                assert parsed(cut(stream, [offset])) == expected


@pytest.mark.parametrize(
    "text", [b"1\r\n", b"3\r\nabc\r\n", b"7\r\ntxt:abc\r\n", b"1\r\n$1\r\na\r\n$1\r\nb\r\n", b"\r\n", b"t\r\n"]
)
def test_optimized_resp_parser_does_not_accept_other_resp_types_as_bulk_strings(text: bytes) -> None:
    for code in range(256):
        typed = bytes([code]) + text
        for stream in (typed, GET + typed + GET, b"*1\r\n" + typed, b"*2\r\n$3\r\nabcXX" + typed):
            assert parsed([stream]) == walked([stream])


@given(COMMANDS)
def test_resp_parser_returns_raw_bytes_along_with_complete_commands(commands: list[list[bytes]]) -> None:
    encoded = encode_commands(commands)
    result = Parser(Limits()).feed(encoded)
    assert (list(map(list, result.commands)), result.raw, result.error) == (commands, encoded, None)


def test_long_command_is_parsed_in_one_step_only_if_complete_alone_and_within_limits():
    command = [b"SET", b"k", b"*3\r\n" * 10_000]
    chunk = encode_command(command)
    result = Parser(Limits()).read_long_command(chunk)
    assert result == parser_module.Parsed([command], chunk)
    for other in (chunk[:-1], chunk + GET, chunk[:-2] + b"xx"):
        assert Parser(Limits()).read_long_command(other) is None
    for limits in (Limits(bulk_bytes_max=30_000), Limits(query_buffer_bytes_max=30_000)):
        assert Parser(limits).read_long_command(chunk) is None
    within_a_command = Parser(Limits())
    within_a_command.feed(b"*2\r\n$4\r\nECHO\r\n$90000\r\n")
    assert within_a_command.read_long_command(chunk) is None


def test_resp_parser_reads_single_commands_pipelines_and_input_that_ends_mid_command() -> None:
    short, many, marked = GET, GET * 20, encode_command([b"SET", b"k", b"a=b"]) * 20
    parser = Parser(Limits())
    assert parser_module._read_whole(many) == [[b"GET", b"key"]] * 20
    assert parser_module._read_prefix(marked + many + b"*3\r\n$3")[1] == marked + many
    for chunk in (short, many, marked, marked + many):
        assert parser.feed(chunk).raw == chunk
        assert parser.partial_bytes == 0


@pytest.mark.slow
@pytest.mark.parametrize("text", [b"a=b", b"a=b\r\n", b"", b"\r\n+", b">" * 70])
def test_optimized_resp_parser_matches_reference_parser_on_corrupted_pipeline(text: bytes) -> None:
    stream = encode_commands([[b"SET", b"k=%d" % number, text] for number in range(9)])
    for place in range(len(stream)):
        assert parsed(cut(stream, [place])) == walked([stream])
        for byte in b"\r\n$*+=1":
            changed = stream[:place] + bytes([byte]) + stream[place + 1 :]
            assert parsed([changed]) == walked([changed])


@pytest.mark.parametrize("first", [[b"GET", b"x"], [b"SET", b"x", b"1"], [b"SET", b"k=00", b"v" * 20]])
def test_pipeline_is_parsed_correctly_when_its_first_command_arrives_in_two_parts(first: list[bytes]) -> None:
    commands = [first, *([b"APPEND", b"k=%02d" % number, b"v" * 20] for number in range(16))]
    stream = encode_commands(commands)
    for offset in range(1, 40):
        assert parsed(cut(stream, [offset])) == (commands, None)


@settings(max_examples=examples(200))
@given(
    strategies.lists(
        strategies.tuples(
            strategies.sampled_from([b"SET", b"GET", b"APPEND"]), strategies.integers(0, 40), strategies.integers(1, 40)
        ),
        min_size=1,
        max_size=4,
    ),
    strategies.lists(strategies.integers(0, 4000), max_size=4),
)
def test_pipelines_of_same_length_commands_parse_correctly_in_any_split(
    runs: list[tuple[bytes, int, int]], offsets: list[int]
) -> None:
    commands = [
        [name, b"k=%02d" % number] if name == b"GET" else [name, b"k=%02d" % number, b">" * length]
        for name, length, count in runs
        for number in range(count)
    ]
    assert parsed(cut(encode_commands(commands), offsets)) == (commands, None)


def test_resp_parser_detects_array_that_declares_more_elements_than_have_arrived() -> None:
    assert not parser_module._claims_too_much([b"40000", b"60000"], 600)
    assert not parser_module._claims_too_much([b"100000", b"100000"], 600_000)
    assert parser_module._claims_too_much([b"100000", b"100000"], 599_000)
    assert parser_module._claims_too_much([b"1048577"], 1 << 40)


def test_resp_parser_returns_raw_bytes_of_complete_commands_before_partial_one() -> None:
    parser = Parser(Limits())
    result = parser.feed(GET * 3 + GET[:10])
    assert (result.commands, result.raw) == ([[b"GET", b"key"]] * 3, GET * 3)
    assert parser.partial_bytes == len(b"GE")
    rest = parser.feed(GET[10:] + GET)
    assert (rest.commands, rest.raw) == ([[b"GET", b"key"]] * 2, None)
    assert parser.partial_bytes == 0


def test_resp_parser_enforces_argument_size_limit_within_large_chunk() -> None:
    long = encode_command([b"SET", b"k", b"v" * 1025])
    fine = encode_command([b"SET", b"k", b"v" * 1024])
    assert parsed([fine * 5]) == ([[b"SET", b"k", b"v" * 1024]] * 5, None)
    error = "Protocol error: invalid bulk length: value-bytes-max allows 1024, got 1025"
    assert parsed([fine + long]) == ([[b"SET", b"k", b"v" * 1024]], error)


def test_resp_parser_applies_stricter_limits_to_unauthenticated_client() -> None:
    parser = Parser(Limits())
    assert parser.feed(encode_command([b"x"] * 11), authenticated=False).error is not None
    parser = Parser(Limits())
    assert parser.feed(encode_command([b"x"] * 11), authenticated=True).error is None
    parser = Parser(Limits())
    assert parser.feed(b"*3\r\n$3\r\nSET\r\n", authenticated=False).error is None
    assert (
        parser.feed(b"$1\r\nk\r\n$20000\r\n", authenticated=False).error
        == "Protocol error: unauthenticated bulk length"
    )


def test_client_authenticated_mid_command_may_send_large_argument() -> None:
    parser = Parser(Limits())
    assert parser.feed(b"*2\r\n$3\r\nGET\r\n", authenticated=False).error is None
    assert parser.feed(b"$20000\r\n", authenticated=True).error is None
    assert parser.missing_bytes == 20_002
    assert parser.feed(b"k" * 20_000 + b"\r\n").commands == [[b"GET", b"k" * 20_000]]


def test_optimized_and_reference_resp_parsers_enforce_query_buffer_limit() -> None:
    limits = Limits(1 << 20, 1 << 20)
    many = encode_command([b"x"] * 30_000)
    assert walked([many], limits) == parsed([many], limits) == ([], "")


def test_resp_parser_reassembles_large_value_from_many_chunks() -> None:
    value = bytes(range(256)) * 4096
    stream = encode_command([b"SET", b"key", value])
    assert parsed(cut(stream, range(0, len(stream), 65_536)), Limits()) == ([[b"SET", b"key", value]], None)


@pytest.mark.slow
@pytest.mark.parametrize(
    "stream", [b"*1048576\r\n", b"*99999\r\n" * 9, b"*1000000000\r\n", b"*1\r\n$16777216\r\n", b"*9\r\n" * 2000]
)
def test_huge_declared_resp_lengths_do_not_make_parser_hold_much_memory(stream: bytes) -> None:
    parsers = [Parser(Limits()) for _ in range(200)]
    tracemalloc.start()
    try:
        for parser in parsers:
            parser.feed(stream)
        held, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held < 200 * (2048 + 2 * len(stream))
    assert peak < 16 << 20


@pytest.mark.slow
@pytest.mark.parametrize(
    "stream",
    [
        b"*99999\r\n" * 30_000,
        b"*99999\r\n$1\r\na\r\n" * 18_000,
        b"*99\r\n" * 50_000,
        b"*1\r\n" * 65_000,
        b"\r\n" * 130_000,
        b"*0\r\n" * 65_000,
        b"*-1\r\n" * 50_000,
        b"a\n" * 130_000,
        b'SET "a" b\r\n' * 24_000,
        b"*0\r\n" + b"*1\r\n$4\r\nPING\r\n" * 18_000,
        b'"a"' + b" " * 60_000 + b"\n",
        b'"' + b"\\" * 60_001 + b"\n",
        b"'" + b"\\'" * 30_000 + b"\n",
    ],
    ids=lambda stream: repr(stream[:16]),
)
def test_resp_parser_work_and_memory_are_bounded_on_pathological_input(
    stream: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One read brings 256 KiB. The shortest inline commands take the most steps, about 31 for each byte."""
    buffers: list[CountedBuffer] = []

    def counted_walker(limits: Limits) -> StrictParser:
        strict_parser = StrictParser(limits)
        buffers.append(CountedBuffer())
        strict_parser._buffer = buffers[-1]
        return strict_parser

    with monkeypatch.context() as patch:
        patch.setattr(parser_module, "StrictParser", counted_walker)
        assert steps_of(lambda: Parser(Limits()).feed(stream)) < 35 * len(stream)
    assert sum(buffer.touched for buffer in buffers) < 6 * len(stream)
    tracemalloc.start()
    try:
        Parser(Limits()).feed(stream)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 64 << 20
