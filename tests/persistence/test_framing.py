"""The compiled framing builds the frames that the Python one builds."""

from random import Random

import pytest

from persistence import framing
from persistence.compiled import load
from persistence.record import KIND_ENTRY, WalRecord, decode_records, frame_at, frame_key

compiled = load("persistence.framing_compiled")
pytestmark = pytest.mark.skipif(compiled is None, reason="it is not built, or REDAN_COMPILED says no")


def number(random, bits):
    return random.choice((0, 2**bits - 1, random.getrandbits(bits), random.getrandbits(10)))


def record(random):
    kind = random.choice((KIND_ENTRY, KIND_ENTRY, random.randrange(256)))
    return WalRecord(kind, number(random, 64), random.randbytes(random.choice((0, random.randrange(300)))))


def test_compiled_wal_framing_matches_python_fallback_and_round_trips():
    random = Random(1)
    for _ in range(3000):
        batch = [([record(random) for _ in range(random.randrange(4))], token) for token in range(random.randrange(5))]
        start = random.randint(0, len(batch))
        arguments = batch, start, number(random, 64), random.choice((1, 13, 200, framing.FRAME_SPLIT_BYTES))
        end, parts, size, _ = gathered = compiled.gather(*arguments)
        assert gathered == framing.gather(*arguments)

        key, offset = frame_key(random.randbytes(8), number(random, 32)), number(random, 64)
        arguments = key, parts, number(random, 32), offset, number(random, 64)
        header, payload, crc = encoded = compiled.encode_frame(*arguments)
        assert encoded == framing.encode_frame(*arguments)
        assert len(payload) == size
        assert frame_at(key, header + payload, 0, offset).crc == crc
        assert decode_records(payload) == [one for records, _ in batch[start:end] for one in records]


@pytest.mark.parametrize(("kind", "index"), [(-1, 1), (256, 1), (1, -1), (1, 2**64)])
def test_compiled_wal_framing_raises_overflow_for_out_of_range_kind_or_index(kind, index):
    with pytest.raises(OverflowError):
        compiled.gather([([WalRecord(kind, index, b"")], 1)], 0, 0, 1)
