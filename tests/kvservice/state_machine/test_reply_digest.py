"""The compiled module sums up what a write answered as the general function does."""

from hypothesis import given
from hypothesis import strategies as st

from kvservice.protocol.reply import NULL_ARRAY, OK, MapReply, PairsReply, Reply
from kvservice.state_machine.digest import MASK, Uncounted, _sum_of, hash_of_reply

REPLIES = st.recursive(
    st.binary() | st.integers() | st.sampled_from([None, OK, NULL_ARRAY, 0.5]),
    lambda inner: st.builds(
        lambda kind, items: kind(items), st.sampled_from([list, MapReply, PairsReply, Uncounted]), st.lists(inner)
    ),
    max_leaves=12,
)


@given(REPLIES)
def test_compiled_reply_checksum_matches_the_general_one(reply: Reply) -> None:
    assert hash_of_reply(reply) == _sum_of(reply) & MASK
