"""The estimate for a payload covers what reading it takes, and is not far above that for ordinary values."""

from __future__ import annotations

import tracemalloc
from contextlib import suppress
from random import Random

import pytest

from kvservice.commands.generic.dump import FOOTER_BYTES, dumped
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.rdb import expiring_hashes, footprint, streams
from kvservice.rdb import values as types
from kvservice.rdb.collections import collection_of
from kvservice.rdb.file import VALUES
from kvservice.rdb.footprint import LAYOUTS, bytes_of_collection, bytes_of_records
from kvservice.rdb.listpack import intset_of, listpack_of
from kvservice.rdb.strings import BadPayload, encoded_bytes, encoded_length, encoded_scored, encoded_strings
from kvservice.structures import Stream
from tests.kvservice.commands.payloads import RECORDED
from tests.kvservice.rdb.test_stream_nodes import damaged_listpack
from tests.kvservice.rdb.test_values import ziplist_of

LIMITS = EncodingLimits({})
SLACK_BYTES = 16 * 1024
SHAPES = {
    "numbers": [b"%d" % number for number in range(3000)],
    "words": [b"member:%d" % number for number in range(3000)],
    "compressed": [b"%d%b" % (number, b"x" * 5000) for number in range(100)],
}


def stream_body(nodes: list[bytes], rdb_type: int = streams.STREAM_5) -> bytes:
    keyed = [encoded_bytes((at + 1 << 100).to_bytes(16, "big")) + encoded_bytes(node) for at, node in enumerate(nodes)]
    state = bytes(4 if rdb_type == streams.STREAM_5 else 9) + (b"\1\1\0\0\0" if rdb_type >= streams.STREAM_8_6 else b"")
    return bytes((rdb_type,)) + encoded_length(len(nodes)) + b"".join(keyed) + state


def node_with_shared_name(name: bytes, count: int) -> bytes:
    entries = [text for number in range(count) for text in (b"2", b"0", b"%d" % number, b"7", b"4")]
    return listpack_of([b"%d" % count, b"0", b"1", name, b"0", *entries])


def bodies_of(texts: list[bytes]) -> dict[int, bytes]:
    """Return a body of each type of collection with these members."""
    count, due = encoded_length(len(texts)), expiring_hashes.DEADLINE.pack(10**13)
    pairs = [each for text in texts for each in (text, b"1")]
    triples = listpack_of([each for text in texts for each in (text, b"1", b"%d" % 10**13)])
    expiring = b"".join([b"\1" + encoded_strings([text, b"1"]) for text in texts])
    nodes = [texts[at : at + 100] for at in range(0, len(texts), 100)]
    values = {
        types.LIST: count + encoded_strings(texts),
        types.SET: count + encoded_strings(texts),
        types.HASH: count + encoded_strings(pairs),
        types.SORTED_SET: count + encoded_scored([(text, 1.5) for text in texts]),
        types.TEXT_SORTED_SET: count + b"".join([encoded_strings([text]) + b"\x011" for text in texts]),
        types.SET_INTSET: encoded_bytes(intset_of(range(len(texts)))),
        types.SET_LISTPACK: encoded_bytes(listpack_of(texts)),
        types.LIST_ZIPLIST: encoded_bytes(ziplist_of(texts)),
        **dict.fromkeys((types.HASH_ZIPLIST, types.SORTED_SET_ZIPLIST), encoded_bytes(ziplist_of(pairs))),
        **dict.fromkeys((types.HASH_LISTPACK, types.SORTED_SET_LISTPACK), encoded_bytes(listpack_of(pairs))),
        types.QUICKLIST: encoded_length(len(nodes)) + b"".join([b"\2" + encoded_bytes(listpack_of(n)) for n in nodes]),
        types.QUICKLIST_ZIPLISTS: encoded_length(len(nodes)) + b"".join([encoded_bytes(ziplist_of(n)) for n in nodes]),
        expiring_hashes.TABLE_RC: count + expiring,
        expiring_hashes.TABLE: due + count + expiring,
        expiring_hashes.LISTPACK_RC: encoded_bytes(triples),
        expiring_hashes.LISTPACK: due + encoded_bytes(triples),
        expiring_hashes.VALKEY_HASH: count + b"".join([encoded_strings([text, b"1"]) + due for text in texts]),
    }
    shared = [node_with_shared_name(text, 100) for text in texts[:30]]
    values |= {rdb_type: stream_body(shared, rdb_type)[1:] for rdb_type in streams.TYPES}
    return {rdb_type: bytes((rdb_type,)) + value for rdb_type, value in values.items()}


def peak_bytes_of(body: bytes) -> int:
    tracemalloc.start()
    try:
        with suppress(BadPayload):
            collection_of(body, LIMITS)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_every_type_that_can_be_read_has_a_layout_and_an_example():
    assert LAYOUTS.keys() == VALUES.keys() == {types.STRING, types.MODULE, *bodies_of([b"a"])}


@pytest.mark.parametrize("shape", SHAPES)
def test_estimate_covers_the_memory_for_reading_each_type(shape):
    for rdb_type, body in bodies_of(SHAPES[shape]).items():
        cost, estimate = collection_of(body, LIMITS).cost, bytes_of_collection(rdb_type, body)
        peak_bytes = max(cost, peak_bytes_of(body))
        # A piece of 500 elements exists as objects.
        assert cost <= estimate, rdb_type
        assert peak_bytes - 200_000 <= estimate <= 8 * peak_bytes, rdb_type


def test_records_after_a_value_of_any_type_are_measured():
    last = b"\0\1k" + encoded_bytes(b"x" * 1_000_000)
    recorded = [case.payload[:-FOOTER_BYTES] for case in RECORDED]
    for body in (*bodies_of([b"a", b"12"]).values(), *recorded):
        record = b"\xfc" + bytes(8) + b"\xf8\1\xf9\1" + body[:1] + b"\1k" + body[1:]
        assert bytes_of_records(record + last, 1 << 30) - bytes_of_records(record, 1 << 30) >= 1_000_000, body[0]


def test_string_that_an_import_refuses_unexpanded_counts_nothing():
    assert bytes_of_records(b"\0\1k" + encoded_bytes(b"x" * 1_000_000), 1000) < 1000


def test_estimate_of_an_ordinary_stream_allows_for_compressed_nodes():
    stream = Stream()
    for number in range(20_000):
        stream.add(number + 1 << 64, [b"temperature", b"%d" % (number * 7919 % 1000), b"sensor", b"s%d" % number])
    payload = dumped(stream, LIMITS)
    assert stream.cost < bytes_of_collection(payload[0], payload) < 100 * len(stream.entries)


def test_estimate_covers_unusual_and_damaged_nodes_of_streams():
    random = Random(0)
    for _ in range(300):
        body = stream_body([damaged_listpack(random)])
        assert peak_bytes_of(body) <= bytes_of_collection(body[0], body) + SLACK_BYTES


@pytest.mark.parametrize("shape", SHAPES)
def test_listpacks_that_are_not_expanded_count_no_less(shape):
    for rdb_type, body in bodies_of(SHAPES[shape]).items():
        rough = footprint.Meter(body, footprint.Limits(0, expanded_bytes_max=0)).of_value(LAYOUTS[rdb_type])
        assert rough >= collection_of(body, LIMITS).cost, rdb_type
