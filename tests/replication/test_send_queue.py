"""Long requests travel in pieces, and heartbeats overtake them."""

import tracemalloc
from itertools import count
from random import Random

import pytest

from replication.core.messages import AppendEntries, AppendPiece, Entry, Heartbeat, PieceReply, RequestVote
from replication.peer_channel import PeerOptions
from replication.send_queue import RequestReader, SendQueue
from replication.wire import (
    Batch,
    Piece,
    StateDigest,
    WireError,
    decode_piece,
    encode_piece,
    encode_request,
    size_bytes,
)

SMALL = PeerOptions(piece_bytes=1000, request_bytes_max=5000)


def append(payload, term=1, index=1):
    return AppendEntries(term, index - 1, 0, 0, [Entry(term, index, 1, 0, payload)], 0)


def empty_append(previous_index):
    return AppendEntries(1, previous_index, 0, 0, [], 0)


def connected(options):
    queue = SendQueue(options)
    return queue, RequestReader(count().__next__)


def drain(queue, reader):
    return [message for request in iter(queue.next_request, None) for message in reader.read(request).messages]


@pytest.mark.slow
def test_heartbeats_and_data_checksums_wait_for_only_one_chunk_of_64_mib_entry():
    queue, reader = connected(PeerOptions())
    large = append(Random(1).randbytes(1 << 20) * 64)
    queue.add([large])
    for number in range(512):
        assert reader.read(queue.next_request()).messages == [AppendPiece(1, number * PeerOptions().piece_bytes)]
        queue.add([Heartbeat(1, 0, number)])
        queue.add_digest(StateDigest(number, 7))
        assert reader.read(queue.next_request()) == Batch([Heartbeat(1, 0, number)], StateDigest(number, 7))
    assert drain(queue, reader) == [large]


@pytest.mark.parametrize("sizes", [[5000], [0, 6000, 0, 1], [997, 1000, 4000], *([size] for size in range(5960, 6000))])
def test_large_append_is_sent_as_its_encoded_request_in_chunks_of_equal_size(sizes):
    queue, _reader = connected(SMALL)
    entries = [Entry(1, index, 1, 0, Random(index).randbytes(size)) for index, size in enumerate(sizes, 1)]
    message = AppendEntries(1, 0, 0, 0, entries, 0)
    queue.add([message])
    request = encode_request([message])
    expected = [Piece(1, at, request[at : at + 1000], at + 1000 >= len(request)) for at in range(0, len(request), 1000)]
    assert [decode_piece(raw) for raw in iter(queue.next_request, None)] == expected
    assert queue.size_bytes == 0


def test_large_entry_is_sent_without_copying_it():
    queue, _reader = connected(PeerOptions())
    queue.add([append(bytes(16 << 20))])
    tracemalloc.start()
    try:
        sent_bytes = sum(map(len, iter(queue.next_request, None)))
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert sent_bytes > 16 << 20
    assert peak_bytes < 1 << 20


@pytest.mark.parametrize("seed", range(5))
def test_queued_appends_and_heartbeats_reach_peer_once_and_in_order_within_each_kind(seed):
    random = Random(seed)
    queue, reader = connected(SMALL)
    sent, received = [], []
    for number in range(300):
        payload = random.randbytes(random.randrange(random.choice((10, 1200, 9000))))
        sent.append(random.choice((append(payload, index=number + 1), Heartbeat(1, 0, number), PieceReply(1))))
        queue.add(sent[-1:])
        while random.random() < 0.6 and (request := queue.next_request()):
            received += reader.read(request).messages
    received += drain(queue, reader)
    for kinds in (AppendEntries, (Heartbeat, PieceReply)):
        assert [each for each in received if isinstance(each, kinds)] == [
            each for each in sent if isinstance(each, kinds)
        ]
    assert (queue.size_bytes, queue.dropped, queue.messages_sent) == (0, 0, 300)


def test_queue_exceeds_its_limit_by_at_most_one_append_and_the_request_being_sent():
    options = SMALL._replace(queue_bytes_max=10_000)
    queue, _reader = connected(options)
    message = append(bytes(800))
    sizes, indexes = [], count(1)
    for _ in range(20):
        queue.add([append(bytes(800), index=next(indexes)) for _ in range(20)])
        sizes.append(queue.size_bytes)
        queue.next_request()
    assert queue.dropped > 0
    full_bytes = options.queue_bytes_max + size_bytes(message)
    assert full_bytes + size_bytes(message) < max(sizes) <= full_bytes + options.request_bytes_max


def without_pieces(messages):
    return [message for message in messages if not isinstance(message, AppendPiece)]


@pytest.mark.parametrize("pieces_sent", [0, 3])
def test_large_entry_is_queued_once_when_leader_goes_back_to_earlier_entry_that_was_lost(pieces_sent):
    queue, reader = connected(SMALL)
    lost, large, later = append(b"a", index=1), append(bytes(9000), index=2), append(b"c", index=3)
    queue.add([large, later, empty_append(3)])
    for _ in range(pieces_sent):
        reader.read(queue.next_request())
    sent_again = [Heartbeat(1, 0, 0), lost, large, later]
    queue.add(sent_again)
    assert queue.size_bytes == sum(map(size_bytes, sent_again))
    assert without_pieces(drain(queue, reader)) == sent_again
    assert (queue.size_bytes, queue.dropped) == (0, 3)


def test_large_entry_that_is_being_sent_arrives_once_however_often_leader_repeats_it():
    queue, reader = connected(SMALL)
    large, later = append(bytes(9000), index=2), append(b"c", index=3)
    received = []
    for _ in range(10):
        queue.add([large, later])
        assert queue.size_bytes <= size_bytes(large) + size_bytes(later)
        received += reader.read(queue.next_request()).messages
    assert without_pieces(received) == [large]
    assert drain(queue, reader) == [later]


def test_leader_that_goes_back_keeps_earlier_appends_and_other_messages_queued():
    queue, reader = connected(SMALL)
    first, second, third = (append(bytes(9000), index=index) for index in (1, 2, 3))
    queue.add([first, second, third, Heartbeat(1, 0, 0)])
    queue.add([empty_append(0), third])
    assert without_pieces(drain(queue, reader)) == [Heartbeat(1, 0, 0), first, second, empty_append(0), third]


def test_entry_of_later_term_replaces_entry_with_same_index_that_is_being_sent():
    queue, reader = connected(SMALL)
    queue.add([append(bytes(9000))])
    reader.read(queue.next_request())
    queue.add([later := append(b"x", term=2)])
    assert drain(queue, reader) == [later]


def test_receiver_frees_pieces_of_request_that_leader_has_given_up():
    queue, reader = connected(PeerOptions())
    queue.add([append(bytes(16 << 20), index=2)])
    tracemalloc.start()
    try:
        for _ in range(64):
            reader.read(queue.next_request())
        queue.add([lost := append(b"a")])
        assert drain(queue, reader) == [lost]
        held_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert held_bytes < 1 << 20


def test_entries_queued_for_peer_are_dropped_when_leader_is_deposed():
    queue, reader = connected(SMALL)
    queue.add([append(bytes(9000)), append(bytes(9000), index=2)])
    reader.read(queue.next_request())
    vote, later = RequestVote(2, 0, 0, True, False), append(b"x" * 1500, term=2)
    queue.add([vote, later])
    assert drain(queue, reader) == [vote, AppendPiece(2, 0), later]


@pytest.mark.parametrize(
    ("piece", "text"),
    [
        (Piece(1, 7, b"x", False), "follows 5"),
        (Piece(1, 5, b"", False), "of 0 bytes"),
        (Piece(1, 5, bytes(6), False), "exceed"),
    ],
)
def test_chunk_of_peer_request_with_invalid_offset_or_size_is_rejected(piece, text):
    reader = RequestReader(float, bytes_max=10)
    reader.read(encode_piece(Piece(1, 0, bytes(5), False)))
    with pytest.raises(WireError, match=text):
        reader.read(encode_piece(piece))
