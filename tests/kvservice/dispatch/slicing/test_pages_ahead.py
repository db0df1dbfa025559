"""Pages of search results are encoded while their entry can still pause."""

from types import SimpleNamespace

import pytest

from kvservice.dispatch.slicing.long_replies import encode_ahead
from kvservice.keyspace.pausing import PIECE
from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.protocol.long_reply import Unrolled
from kvservice.protocol.reply import ByProtocol


@pytest.mark.parametrize(("protocol", "encode"), [(2, encode_resp2), (3, encode_resp3)])
@pytest.mark.parametrize("count", [0, 1000, 3000])
def test_page_of_results_in_a_transaction_is_encoded_ahead_to_the_same_bytes(protocol, encode, count):
    replies = [[ByProtocol([{b"a": b"b"}] * count, {b"results": [{b"id": b"k"}] * count}), ByProtocol(None, 1)]]
    expected = encode(replies)
    encode_ahead(SimpleNamespace(fd=1, protocol=protocol), replies)
    assert (type(replies[0][0]), encode(replies)) == (Unrolled, expected)


@pytest.mark.parametrize("protocol", [2, 3])
def test_both_forms_of_many_results_are_freed_while_they_can_pause(protocol):
    flat, results = [{b"a": b"b"}] * 3000, [{b"id": b"k"}] * 3000
    encode_ahead(SimpleNamespace(fd=1, protocol=protocol), [ByProtocol(flat, {b"results": results})])
    assert max(len(flat), len(results)) <= PIECE
