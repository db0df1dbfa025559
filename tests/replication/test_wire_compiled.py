"""The compiled wire codec gives the same bytes and messages as protobuf, or leaves a request to it."""

from random import Random

import pytest

from replication import wire_compiled as compiled
from replication.core.messages import (
    AppendEntries,
    AppendReply,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatReply,
    TimeoutNow,
)
from replication.wire import NUMBER_MAX, Batch, StateDigest, _decode_with_protobuf, request_parts


def number(random):
    """Return a number at or near the limit of some varint length."""
    bits = random.choice((0, 0, 1, 7, 7, 14, 21, 35, 56, 63))
    return min(NUMBER_MAX, random.choice((2**bits - 1, 2**bits, random.getrandbits(bits))))


def append(random):
    count = random.choice((0, 1, 1, 2, 3, 12))
    terms = sorted(number(random) for _ in range(count + 2))
    previous = min(number(random), NUMBER_MAX - count)
    payloads = [random.randbytes(random.choice((0, 1, 5, 127, 128))) for _ in range(count)]
    entries = [
        Entry(terms[place], previous + place, random.randrange(len(EntryKind)), number(random), payload)
        for place, payload in enumerate(payloads, 1)
    ]
    return AppendEntries(terms[-1], previous, terms[0], number(random), entries, number(random), random.random() < 0.5)


def message(random):
    kind = random.choice((AppendEntries, AppendReply, Heartbeat, HeartbeatReply))
    if kind is AppendEntries:
        return append(random)
    flags = ("success", "lost")
    return kind(*[random.random() < 0.5 if field in flags else number(random) for field in kind.__struct_fields__])


def test_c_extension_encodes_and_decodes_random_raft_messages_same_as_protobuf():
    random = Random(1)
    for _ in range(3000):
        messages = [message(random) for _ in range(random.randint(1, 4))]
        raw = compiled.encode(messages)
        assert raw == b"".join(request_parts(messages))
        # Unlike ==, repr distinguishes True from 1.
        assert repr(compiled.decode(raw)) == repr(messages)


def test_c_extension_encodes_no_request_beyond_the_given_size():
    random = Random(3)
    for _ in range(1000):
        messages = [message(random) for _ in range(random.randint(1, 4))]
        raw = compiled.encode(messages)
        assert compiled.encode(messages, len(raw) - 1) is None
        assert compiled.encode(messages, 100_000) == raw


def test_c_extension_encodes_long_append_with_maximum_numbers_same_as_protobuf():
    most = NUMBER_MAX
    entries = [Entry(most, most - left, EntryKind.COMMANDS, most, b"x" * 200) for left in range(999, -1, -1)]
    messages = [AppendEntries(most, most - len(entries), most, most, entries, most, True)]
    raw = compiled.encode(messages)
    assert raw == b"".join(request_parts(messages))
    assert compiled.decode(raw) == messages


@pytest.mark.slow
def test_c_extension_accepts_corrupted_raft_message_only_if_protobuf_decodes_it_the_same():
    random = Random(2)
    accepted = 0
    for _ in range(3000):
        whole = compiled.encode([message(random) for _ in range(random.randint(1, 2))])
        for _ in range(20):
            raw = bytearray(whole)
            for _ in range(random.randint(1, 2)):
                # The payloads come first, and any bytes are valid there.
                place = len(raw) - random.randint(0, min(len(raw), random.choice((40, 4000))))
                byte = random.choice((0, 1, 2, 4, 0x7F, 0x80, 0xFF, random.randrange(256)))
                raw[place : place + random.choice((0, 1, 1, 1, 9999))] = bytes([byte] * random.choice((0, 1, 1, 1)))
            if (messages := compiled.decode(bytes(raw))) is not None:
                accepted += 1
                assert repr(_decode_with_protobuf(bytes(raw))) == repr(Batch(messages, None))
    assert accepted > 1000


def test_c_extension_leaves_encoding_of_timeout_now_and_data_checksums_to_protobuf():
    heartbeat = Heartbeat(1, 2, 3)
    assert compiled.encode([heartbeat, TimeoutNow(1)]) is None
    assert compiled.decode(b"".join(request_parts([heartbeat, TimeoutNow(1)]))) is None
    assert compiled.decode(b"".join(request_parts([heartbeat], StateDigest(1, 2)))) is None
