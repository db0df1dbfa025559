"""Bit commands on long strings, against the same thing done bit by bit."""

from __future__ import annotations

import random
from operator import and_, or_, xor

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvservice.commands.strings.bits import PIECE_BYTES, check_bitop, combined, first_bit
from kvservice.commands.strings.bits_compiled import Operations
from kvservice.errors import RequestError
from kvservice.keyspace.values import STRING_BYTES_MAX
from kvservice.protocol.reply import ErrorReply
from tests.harness.inprocess import InProcess
from tests.harness.oracle import Oracle
from tests.harness.resp2 import encode_reply

EDGES = [0, 1, 7, 8, 9, 8 * PIECE_BYTES - 1, 8 * PIECE_BYTES, 8 * PIECE_BYTES + 1, 16 * PIECE_BYTES - 3]


def some_operations(rng: random.Random) -> list[bytes]:
    """Return arguments of BITFIELD, now and then a wrong one."""
    words: list[bytes] = []
    for _ in range(rng.randrange(1, 40)):
        sign, bits = rng.choice([(b"i", rng.randint(1, 64)), (b"u", rng.randint(1, 63))])
        kind = b"%b%d" % (sign, bits)
        place = b"%b%d" % (rng.choice([b"", b"#"]), rng.randrange(300 if rng.random() < 0.9 else 9000))
        operand = b"%d" % rng.choice([0, 1, -1, 2**63 - 1, -(2**63), rng.getrandbits(bits), -rng.getrandbits(9)])
        words += rng.choice(
            [
                [b"GET", kind, place],
                [b"set", kind, place, operand],
                [b"INCRBY", kind, place, operand],
                [b"OVERFLOW", rng.choice([b"wrap", b"SAT", b"FAIL"])],
            ]
        )
    if rng.random() < 0.1:
        words[rng.randrange(len(words))] = rng.choice([b"x", b"u64", b"i65", b"-1", b"#-1", b"4294967296", b""])
    return words


def test_random_bitfields_match_redis(ours: InProcess, oracle: Oracle) -> None:
    rng = random.Random(3)
    for turn in range(600):
        name = rng.choice([b"BITFIELD", b"BITFIELD", b"BITFIELD_RO"])
        commands = [[b"SET", b"k", rng.randbytes(turn % 50)], [name, b"k", *some_operations(rng)], [b"GET", b"k"]]
        assert [encode_reply(ours.run(*command)) for command in commands] == oracle.send(commands), commands[1]


def test_bitop_rejects_sources_larger_than_1_gib_in_total() -> None:
    args = [b"BITOP", b"OR", b"to", *[b"k"] * 65]
    check_bitop(args[:-1], lambda _key: 1 << 24, 0)
    with pytest.raises(RequestError, match="more than 1073741824 bytes together"):
        check_bitop(args, lambda _key: 1 << 24, 0)


def bits_of(raw: bytes) -> list[int]:
    return [byte >> (7 - bit) & 1 for byte in raw for bit in range(8)]


@given(st.binary(min_size=1, max_size=9), st.integers(0, 71), st.integers(1, 72), st.sampled_from([0, 1]))
def test_bitpos_search_matches_bit_by_bit_search(raw: bytes, start: int, stop: int, bit: int) -> None:
    stop = min(stop, len(raw) * 8)
    start = min(start, stop - 1)
    expected = next((at for at in range(start, stop) if bits_of(raw)[at] == bit), -1)
    assert first_bit(raw, bit, start, stop) == expected


@pytest.mark.parametrize("bit", [0, 1])
@pytest.mark.parametrize("at", EDGES)
def test_bitpos_finds_single_bit_at_chunk_boundaries(bit: int, at: int) -> None:
    raw = bytearray((b"\x00" if bit else b"\xff") * (2 * PIECE_BYTES))
    raw[at >> 3] ^= 128 >> (at & 7)
    assert first_bit(raw, bit, 0, len(raw) * 8) == at
    assert first_bit(raw, bit, at, at + 1) == at
    assert first_bit(raw, bit, at + 1, len(raw) * 8) == -1
    assert at == 0 or first_bit(raw, bit, 0, at) == -1


@pytest.mark.parametrize(("word", "operator"), [(b"AND", and_), (b"OR", or_), (b"XOR", xor)])
def test_bitop_combines_strings_correctly_across_chunk_boundaries(word: bytes, operator: object) -> None:
    rng = random.Random(7)
    long, short = rng.randbytes(2 * PIECE_BYTES + 5), rng.randbytes(PIECE_BYTES + 3)
    padded = short.ljust(len(long), b"\x00")
    assert callable(operator)
    expected = bytes(operator(left, right) for left, right in zip(long, padded, strict=True))
    assert combined(word, [long, short], len(long)) == expected
    assert combined(word, [short, long], len(long)) == expected


def test_bitcount_and_bitpos_on_long_strings_match_redis(oracle: Oracle, ours: InProcess) -> None:
    raw = b"\x00" * (PIECE_BYTES + 11) + random.Random(5).randbytes(300) + b"\xff" * (PIECE_BYTES + 3)
    commands = [[b"SET", b"k", raw]]
    for first in (0, 5, PIECE_BYTES - 1, PIECE_BYTES + 11, -PIECE_BYTES - 2, 8 * PIECE_BYTES + 77):
        for last in (-1, -9, PIECE_BYTES, PIECE_BYTES + 100, 8 * PIECE_BYTES + 93):
            for unit in (b"BIT", b"BYTE"):
                limits = [b"%d" % first, b"%d" % last, unit]
                commands += [[b"BITCOUNT", b"k", *limits], [b"BITPOS", b"k", b"0", *limits]]
                commands.append([b"BITPOS", b"k", b"1", *limits])
    assert ours.send(commands) == oracle.send([[b"FLUSHALL"], *commands])[1:]


@settings(suppress_health_check=[*settings().suppress_health_check, HealthCheck.function_scoped_fixture])
@given(st.lists(st.tuples(st.integers(0, 300), st.integers(0, 1)), max_size=40))
def test_getbit_returns_bits_written_by_setbit(ours: InProcess, changes: list[tuple[int, int]]) -> None:
    ours.flush()
    model: dict[int, int] = {}
    for offset, bit in changes:
        assert ours.run(b"SETBIT", b"k", offset, bit) == model.get(offset, 0)
        model[offset] = bit
    assert [ours.run(b"GETBIT", b"k", offset) for offset in range(310)] == [model.get(at, 0) for at in range(310)]
    assert ours.say("STRLEN k") == (max(model) // 8 + 1 if model else 0)
    assert ours.say("BITCOUNT k") == sum(model.values())


@given(st.booleans(), st.integers(1, 64), st.integers(0, 200), st.integers(-(1 << 63), (1 << 63) - 1))
def test_bitfield_set_round_trips_and_leaves_neighbouring_bits_unchanged(
    signed: bool, bits: int, offset: int, number: int
) -> None:
    bits = bits if signed else min(bits, 63)
    kind, lowest = f"{'i' if signed else 'u'}{bits} {offset}", -(1 << (bits - 1)) if signed else 0
    raw = random.Random(offset).randbytes(40)
    buffer = bytearray(raw)
    (_, stored), _ = Operations(f"BITFIELD k SET {kind} {number} GET {kind}".encode().split()).run(buffer, False)
    assert stored == (number - lowest) % (1 << bits) + lowest
    before, after = bits_of(raw), bits_of(bytes(buffer))
    assert before[:offset] == after[:offset]
    assert before[offset + bits :] == after[offset + bits :]


@pytest.mark.parametrize("command", ["SETBIT k {} 1", "GETBIT k {}", "BITFIELD k SET u8 {} 1", "BITFIELD k GET u8 {}"])
def test_bit_commands_reject_out_of_range_offset_without_creating_key(ours: InProcess, command: str) -> None:
    for offset in (STRING_BYTES_MAX * 8, 1 << 62, -1):
        reply = ours.say(command.format(offset))
        assert isinstance(reply, ErrorReply)
        assert reply.text == b"ERR bit offset is not an integer or out of range"
    assert ours.say("EXISTS k") == 0
