"""LZF strings: the compiled decoder and the Python fallback read what Redis writes, and reject invalid input."""

from __future__ import annotations

import json
import random
from collections.abc import Callable
from typing import Final

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvservice.commands.generic.dump import FOOTER_BYTES, dumped, restored
from kvservice.errors import RequestError
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.node.commands.registry import TABLE
from kvservice.rdb.lzf import compress, decompress, decompress_in_python, no_compression
from kvservice.rdb.strings import LZF
from tests.harness.oracle import Oracle
from tests.harness.resp2 import bulk_of
from tests.harness.sizes import examples

Decompress = Callable[[bytes, int], bytes]
USUAL: Final = EncodingLimits({})
DECODERS: Final = pytest.mark.parametrize("decoder", [decompress_in_python, decompress], ids=["python", "installed"])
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


@DECODERS
@pytest.mark.parametrize("name", TEXTS)
def test_lzf_decoders_read_strings_compressed_by_redis(name: str, decoder: Decompress, oracle: Oracle) -> None:
    text = TEXTS[name]
    *_, payload = oracle.send([[b"SET", b"key", text], [b"DUMP", b"key"]])
    assert decoder(compressed_of(bulk_of(payload)), len(text)) == text
    assert restored(bulk_of(payload), USUAL) == text


@DECODERS
def test_lzf_decoders_read_16_megabyte_value(decoder: Decompress, oracle: Oracle) -> None:
    text = (b"%016d" % 7 * 15 + random.Random(8).randbytes(16)) * (1 << 16)
    *_, payload = oracle.send([[b"SET", b"key", text], [b"DUMP", b"key"], [b"FLUSHALL"]])[:2]
    assert len(text) == 16 << 20
    assert decoder(compressed_of(bulk_of(payload)), len(text)) == text


@settings(max_examples=examples(300))
@given(text=st.text("ab", max_size=600).map(str.encode) | st.binary(max_size=100))
def test_lzf_compression_round_trips_through_compiled_and_python_decoders(text: bytes) -> None:
    packed = compress(text)
    if packed is not None:
        assert len(packed) <= len(text) - 4
        assert decompress(packed, len(text)) == decompress_in_python(packed, len(text)) == text


@settings(max_examples=examples(500))
@given(packed=st.binary(max_size=24), size=st.integers(1, 80))
def test_compiled_and_python_lzf_decoders_agree_on_random_input(packed: bytes, size: int) -> None:
    def outcome(decoder: Decompress) -> bytes | None:
        try:
            return decoder(packed, size)
        except ValueError:
            return None

    text = outcome(decompress)
    assert text == outcome(decompress_in_python)
    assert text is None or len(text) == size


@DECODERS
def test_lzf_decoders_reject_output_longer_than_declared_size(decoder: Decompress) -> None:
    endless = b"\x00a" + b"\xe0\xff\x00" * 5_000_000
    with pytest.raises(ValueError, match=r"out of bounds|declared size"):
        decoder(endless, 1000)


@pytest.mark.skipif(compress is no_compression, reason="only the compiled module writes LZF")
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


def test_python_fallback_for_lzf_does_not_compress() -> None:
    assert no_compression(b"a" * 1000) is None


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
