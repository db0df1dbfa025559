"""The compiled module sums up what a write answered as Python does."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvservice.protocol.reply import NULL_ARRAY, OK, MapReply, PairsReply, Reply
from kvservice.state_machine.digest import MASK, Uncounted, _compiled, _sum_of

REPLIES = st.recursive(
    st.binary() | st.integers() | st.sampled_from([None, OK, NULL_ARRAY, 0.5]),
    lambda inner: st.builds(
        lambda kind, items: kind(items), st.sampled_from([list, MapReply, PairsReply, Uncounted]), st.lists(inner)
    ),
    max_leaves=12,
)


@pytest.mark.skipif(_compiled is None, reason="the module is not compiled, or not wanted")
@given(REPLIES)
def test_compiled_reply_checksum_matches_python_fallback(reply: Reply) -> None:
    assert _compiled is not None
    assert _compiled.sum_of(reply, _sum_of) == _sum_of(reply) & MASK
