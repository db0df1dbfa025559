"""The estimated size of a reply."""

import pytest

from kvservice.protocol.reply import OK, MapReply, PairsReply, SetReply, Status, Verbatim
from kvservice.protocol.reply_size import HEAD_BYTES, SHARED_BYTES_MIN, memory_of, size_of


@pytest.mark.parametrize(
    ("reply", "size"),
    [
        (b"abc", HEAD_BYTES + 3),
        (None, 16),
        (1.5, 16),
        (OK, 68),
        (Status(b"four"), 72),
        (Verbatim(b"four"), 72),
        ([[b"a"], 1], 3 * HEAD_BYTES + 17),
        (SetReply([1, 2]), HEAD_BYTES + 32),
        (MapReply([1, 2]), 3 * HEAD_BYTES + 32),
        (PairsReply([1, 2]), 3 * HEAD_BYTES + 32),
        ({b"a": 1}, 3 * HEAD_BYTES + 17),
    ],
)
def test_size_of_reply_counts_its_strings_and_their_framing(reply, size):
    assert size_of(reply) == memory_of(reply) == size


def test_memory_of_reply_counts_a_repeated_string_once_only_if_it_is_long():
    long, short = bytes(SHARED_BYTES_MIN), bytes(SHARED_BYTES_MIN - 1)
    reply = [long, short, [long, short]]
    assert size_of(reply) == 6 * HEAD_BYTES + 2 * len(long + short)
    assert memory_of(reply) == size_of(reply) - len(long)
