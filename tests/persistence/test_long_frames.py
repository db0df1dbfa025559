"""A frame with long records is written from several buffers, and has the same bytes as one that is joined."""

from random import Random

from persistence import framing
from persistence.framing_compiled import encode_frame, gather
from persistence.record import KIND_ENTRY, WalRecord, frame_key

LONG_BYTES = 100


def test_long_frame_has_the_same_bytes_as_a_joined_frame_and_copies_no_long_record(monkeypatch):
    monkeypatch.setattr(framing, "UNCOPIED_BYTES_MIN", LONG_BYTES)
    random = Random(1)
    for _ in range(1000):
        bodies = [random.randbytes(random.randrange(2 * LONG_BYTES)) for _ in range(random.randint(1, 6))]
        records = [WalRecord(KIND_ENTRY, index, body) for index, body in enumerate(bodies, 1)]
        _, parts, _, _ = gather([(records, 1)], 0, 0, framing.FRAME_SPLIT_BYTES)
        arguments = frame_key(random.randbytes(8), 1), parts, random.getrandbits(32), 4096, 2048
        header, buffers, crc = framing.encode_long_frame(*arguments)
        assert (header, b"".join(buffers), crc) == encode_frame(*arguments)
        long_bodies = {id(body) for body in bodies if len(body) >= LONG_BYTES}
        assert long_bodies <= {*map(id, buffers)}
        assert len(buffers) <= 2 * len(long_bodies) + 1
