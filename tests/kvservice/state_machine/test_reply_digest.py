"""What the reply of a write adds to the digest must never change, because nodes of two releases compare it."""

from binascii import crc32

from hypothesis import given
from hypothesis import strategies as st

from kvservice.errors import RequestError
from kvservice.protocol.reply import NULL_ARRAY, OK, Coordinate, ErrorReply, MapReply, PairsReply, Reply, Status
from kvservice.state_machine.reply_hash import Uncounted, with_replies

OTHERS = [
    None,
    OK,
    Status(b"OK"),
    Status(b"x"),
    ErrorReply(RequestError()),
    NULL_ARRAY,
    0.5,
    Coordinate(1),
    True,
    {1: 2},
]
REPLIES = st.recursive(
    st.binary() | st.integers() | st.sampled_from([*OTHERS, -1, 1 << 30, 0xDEAD, 1 << 64, [b"a"] * 1001]),
    lambda inner: st.builds(
        lambda kind, items: kind(items), st.sampled_from([list, MapReply, PairsReply, Uncounted]), st.lists(inner)
    ),
    max_leaves=12,
)


def formula(reply: Reply) -> int:
    """Return the hash as it is defined, in integers of any size."""
    if isinstance(reply, Uncounted | ErrorReply) or reply == OK:
        return 0
    if isinstance(reply, list):
        return sum(place * formula(one) for place, one in enumerate(reply, 1))
    return crc32(reply.text if isinstance(reply, Status) else reply if type(reply) is bytes else repr(reply).encode())


@given(st.integers(0, (1 << 64) - 1), st.lists(REPLIES, max_size=3))
def test_replies_add_to_the_digest_what_they_added_in_every_release(before: int, replies: list[Reply]) -> None:
    added = sum(reply if type(reply) is int else formula(reply) for reply in replies)
    assert with_replies(before, replies) == (before + added) % (1 << 64)
