"""Appends are collected into frames that the log's reader accepts."""

from random import Random

import pytest

from persistence import framing
from persistence.framing_compiled import encode_frame, gather
from persistence.record import KIND_ENTRY, RECORD_HEADER_BYTES, WalRecord, decode_records, frame_at, frame_key


def number(random, bits):
    return random.choice((0, 2**bits - 1, random.getrandbits(bits), random.getrandbits(10)))


def record(random):
    kind = random.choice((KIND_ENTRY, KIND_ENTRY, random.randrange(256)))
    return WalRecord(kind, number(random, 64), random.randbytes(random.choice((0, random.randrange(300)))))


def test_random_appends_are_framed_whole_and_read_back():
    random = Random(1)
    for _ in range(3000):
        batch = [([record(random) for _ in range(random.randrange(4))], token) for token in range(random.randrange(5))]
        start = random.randint(0, len(batch))
        arguments = batch, start, number(random, 64), random.choice((1, 13, 200, framing.FRAME_SPLIT_BYTES))
        end, parts, size, contents = gather(*arguments)
        taken = [one for records, _ in batch[start:end] for one in records]
        sizes = [sum(RECORD_HEADER_BYTES + len(one.body) for one in records) for records, _ in batch[start:end]]
        assert sum(sizes[:-1]) < arguments[3]
        assert end == len(batch) or sum(sizes) >= arguments[3]
        indexes = [arguments[2], *(one.index for one in taken if one.kind == KIND_ENTRY)]
        assert contents == (len(taken), indexes[-1], [one for one in taken if one.kind != KIND_ENTRY])

        key, offset = frame_key(random.randbytes(8), number(random, 32)), number(random, 64)
        arguments = key, parts, number(random, 32), offset, number(random, 64)
        header, payload, crc = encode_frame(*arguments)
        assert len(payload) == size
        assert frame_at(key, header + payload, 0, offset).crc == crc
        assert decode_records(payload) == taken


@pytest.mark.parametrize(("kind", "index"), [(-1, 1), (256, 1), (1, -1), (1, 2**64)])
def test_wal_framing_raises_overflow_for_out_of_range_kind_or_index(kind, index):
    with pytest.raises(OverflowError):
        gather([([WalRecord(kind, index, b"")], 1)], 0, 0, 1)
