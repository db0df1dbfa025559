"""LZF strings: what Redis writes is read and written alike, and invalid input is rejected."""

from __future__ import annotations

import json
import random
from typing import Final

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvservice.commands.generic.dump import FOOTER_BYTES, dumped, restored
from kvservice.errors import RequestError
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.node.commands.registry import TABLE
from kvservice.rdb.lzf import compress, decompress
from kvservice.rdb.strings import LZF
from tests.harness.oracle import Oracle
from tests.harness.resp2 import bulk_of
from tests.harness.sizes import examples

USUAL: Final = EncodingLimits({})
NAMES: Final = random.Random(5).choices(["ash", "birch", "chestnut", "dogwood", "elm"], k=20_000)
TEXTS: Final = {
    "one byte over and over": b"a" * 100_000,
    "two bytes over and over": b"ab" * 50_000,
    "the longest copies": bytes(264 * 40),
    "documents": json.dumps([{"id": number, "name": name} for number, name in enumerate(NAMES)]).encode(),
    "the farthest copies": random.Random(6).randbytes(8192 - 3) * 3,
    "few letters": bytes(random.Random(7).choices(b"abcd", k=50_000)),
}


def compressed_of(payload: bytes) -> bytes:
    """Return the tokens in the payload of a string of 64 bytes at least."""
    assert payload[1] == LZF
    sizes = 2 + sum(2 if payload[at] < 0x80 else 5 for at in (2, 2 + (2 if payload[2] < 0x80 else 5)))
    return payload[sizes:-FOOTER_BYTES]


@pytest.mark.parametrize("name", TEXTS)
def test_lzf_decoder_reads_strings_compressed_by_redis(name: str, oracle: Oracle) -> None:
    text = TEXTS[name]
    *_, payload = oracle.send([[b"SET", b"key", text], [b"DUMP", b"key"]])
    assert decompress(compressed_of(bulk_of(payload)), len(text)) == text
    assert restored(bulk_of(payload), USUAL) == text


def test_lzf_decoder_reads_16_megabyte_value(oracle: Oracle) -> None:
    text = (b"%016d" % 7 * 15 + random.Random(8).randbytes(16)) * (1 << 16)
    *_, payload = oracle.send([[b"SET", b"key", text], [b"DUMP", b"key"], [b"FLUSHALL"]])[:2]
    assert len(text) == 16 << 20
    assert decompress(compressed_of(bulk_of(payload)), len(text)) == text


@settings(max_examples=examples(300))
@given(text=st.text("ab", max_size=600).map(str.encode) | st.binary(max_size=100))
def test_lzf_compression_round_trips(text: bytes) -> None:
    packed = compress(text)
    if packed is not None:
        assert len(packed) <= len(text) - 4
        assert decompress(packed, len(text)) == plainly_decompressed(packed) == text


def plainly_decompressed(packed: bytes) -> bytes | None:
    """Follow the format byte by byte; return None if a token is cut short or refers to nothing."""
    text, left = bytearray(), list(packed)
    try:
        while left:
            first = left.pop(0)
            if first < 32:
                text += bytes(left.pop(0) for _ in range(first + 1))
                continue
            count = (first >> 5) + 2 + (left.pop(0) if first >> 5 == 7 else 0)
            distance = (first & 31) * 256 + left.pop(0) + 1
            for _ in range(count):
                text.append(text[-distance])
    except IndexError:
        return None
    return bytes(text)


@settings(max_examples=examples(500))
@given(packed=st.binary(max_size=24), size=st.integers(1, 80))
def test_lzf_decoder_accepts_random_input_only_if_it_is_valid_and_has_the_declared_size(
    packed: bytes, size: int
) -> None:
    expected = plainly_decompressed(packed)
    if expected:
        assert decompress(packed, len(expected)) == expected
    if expected is None or len(expected) != size:
        with pytest.raises(ValueError, match=r"LZF|declared size"):
            decompress(packed, size)


def test_lzf_decoder_rejects_output_longer_than_declared_size() -> None:
    endless = b"\x00a" + b"\xe0\xff\x00" * 5_000_000
    with pytest.raises(ValueError, match=r"out of bounds|declared size"):
        decompress(endless, 1000)


def test_dump_compresses_strings_to_same_bytes_as_redis(oracle: Oracle) -> None:
    rng = random.Random(9)
    texts = [*TEXTS.values()]
    for _ in range(1500):
        size = rng.randrange(21, rng.choice([24, 40, 80, 300, 3000]))
        words = [rng.randbytes(rng.randrange(1, 9)) for _ in range(rng.choice([1, 2, 5, 30, 200]))]
        texts.append(b"".join(rng.choices(words, k=size))[:size])
    replies = oracle.send([command for text in texts for command in ([b"SET", b"key", text], [b"DUMP", b"key"])])
    for text, reply in zip(texts, replies[1::2], strict=True):
        assert dumped(text, USUAL) == bulk_of(reply)


def test_restore_rejects_payload_that_decompresses_beyond_value_size_limit(oracle: Oracle) -> None:
    text = TEXTS["documents"]
    *_, payload = oracle.send([[b"SET", b"key", text], [b"DUMP", b"key"]])
    spec = TABLE.find(b"RESTORE")
    assert spec is not None
    assert spec.check_growth is not None
    args = [b"RESTORE", b"key", b"0", bulk_of(payload)]
    spec.check_growth(args, lambda _key: 0, len(text))
    with pytest.raises(RequestError, match="exceeds maximum allowed size"):
        spec.check_growth(args, lambda _key: 0, len(text) - 1)
