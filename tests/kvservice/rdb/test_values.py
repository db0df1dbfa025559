"""Collections in the RDB format: what Redis wrote is read, and nothing else gets in."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import chain
from math import isnan
from struct import pack, unpack
from typing import Any, NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvservice.commands.generic.dump import FOOTER_BYTES, payload_of
from kvservice.rdb.compiled import listpack_from
from kvservice.rdb.listpack import (
    intset_of,
    listpack_of,
    numbers_of_intset,
    texts_of_listpack,
)
from kvservice.rdb.strings import (
    BadPayload,
    bytes_at,
    encoded_scored,
    encoded_string,
    encoded_strings,
    scored_at,
    string_at,
    strings_at,
)
from kvservice.rdb.values import READERS, Items, reader_of
from tests.harness.oracle import Oracle
from tests.harness.resp2 import bulk_of, parts_of
from tests.harness.sizes import examples
from tests.kvservice.commands.payloads import RECORDED, Recorded

COLLECTIONS = [case for case in RECORDED if not case.is_stream]
EDGES = [
    *(sign * (1 << bits) + by for bits in (7, 12, 15, 23, 31, 63) for sign in (1, -1) for by in (-1, 0, 1)),
    0, 12, 13,
]  # fmt: skip
texts = st.binary(max_size=70) | st.sampled_from(EDGES).map(lambda number: b"%d" % number)


class Plain(NamedTuple):
    """A value of any type."""

    type_name: bytes
    """As TYPE answers it."""
    items: Items
    """Elements, members, pairs of field and value, or pairs of member and score."""


def plain_of(body: bytes) -> Plain:
    """Return the collection that a body holds. Raise BadPayload."""
    reader = reader_of(body)
    items: list[Any] = []
    for piece in reader.read(body, 1):
        items += piece
    if not items:
        raise BadPayload
    return Plain(reader.type_name, items)


def named(case: Recorded) -> str:
    return f"{case.name} {case.version}".replace(" ", "-")


def made_by(commands: list[list[bytes]]) -> Plain:
    """Return what commands have made, in the order in which they gave it."""
    (name, _key, *words) = next(command for command in commands if command[0] not in (b"CONFIG", b"DEBUG"))
    pairs = list(zip(words[::2], words[1::2], strict=False))
    return {
        b"RPUSH": lambda: Plain(b"list", words),
        b"SADD": lambda: Plain(b"set", words),
        b"HSET": lambda: Plain(b"hash", pairs),
        b"ZADD": lambda: Plain(b"zset", [(member, float(score)) for score, member in pairs]),
        b"GEOADD": lambda: Plain(b"zset", [(b"b", 3663832751688490.0), (b"a", 3673983793218339.0)]),
    }[name]()


@pytest.mark.parametrize("case", COLLECTIONS, ids=named)
def test_collections_dumped_by_redis_are_decoded_correctly(case: Recorded) -> None:
    found, made = plain_of(case.payload), made_by(case.commands)
    assert found.type_name == made.type_name
    assert found.items == made.items if made.type_name == b"list" else sorted(found.items) == sorted(made.items)


@pytest.mark.parametrize("case", [case for case in RECORDED if case.is_stream], ids=named)
def test_generic_rdb_collection_reader_rejects_stream_payloads(case: Recorded) -> None:
    with pytest.raises(BadPayload):
        plain_of(case.payload)


@settings(max_examples=examples(300))
@given(elements=st.lists(texts, max_size=12), numbers=st.sets(st.sampled_from(EDGES[:-5]), min_size=1))
def test_listpack_and_intset_encodings_round_trip(elements: list[bytes], numbers: set[int]) -> None:
    assert texts_of_listpack(listpack_of(elements)) == elements
    kept = sorted(number for number in numbers if -(1 << 63) <= number < 1 << 63)
    assert not kept or numbers_of_intset(intset_of(kept)) == kept


def test_listpack_with_over_65535_elements_stores_unknown_count_marker() -> None:
    elements = [b"%d" % number for number in range(70_000)]
    packed = listpack_of(elements)
    assert packed[4:6] == b"\xff\xff"
    assert texts_of_listpack(packed) == elements
    assert listpack_from(elements, 69_990, 1 << 32, 4)[1] == 69_994


BODIES = {
    "list": b"\x12\x01\x02" + encoded_string(listpack_of([b"a", b"12", b"-5000", b"x" * 70])),
    "intset": b"\x0b" + encoded_string(intset_of([-1, 3, 70_000])),
    "small set": b"\x14" + encoded_string(listpack_of([b"a", b"12"])),
    "set": b"\x02\x02" + encoded_strings([b"a", b"x" * 70]),
    "small hash": b"\x10" + encoded_string(listpack_of([b"a", b"1", b"b", b"x" * 70])),
    "hash": b"\x04\x01" + encoded_strings([b"a", b"x" * 70]),
    "small sorted set": b"\x11" + encoded_string(listpack_of([b"a", b"-1.5", b"b", b"inf"])),
    "sorted set": b"\x05\x02" + encoded_scored([(b"b", float("inf")), (b"a", -1.5)]),
}


def is_read(body: bytes) -> bool:
    """Tell whether a body is a collection; any error but BadPayload fails the test."""
    try:
        return len(plain_of(body).items) > 0
    except BadPayload:
        return False


@pytest.mark.parametrize("name", BODIES)
def test_truncated_rdb_collection_is_rejected(name: str) -> None:
    assert is_read(BODIES[name])
    assert not any(is_read(BODIES[name][:size]) for size in range(len(BODIES[name])))


@pytest.mark.parametrize(
    "body", [*BODIES.values(), *(case.payload[:-FOOTER_BYTES] for case in RECORDED if len(case.payload) < 400)]
)
def test_corrupted_rdb_collection_is_decoded_or_cleanly_rejected(body: bytes) -> None:
    for position in range(len(body)):
        for byte in {0, 1, 0x7F, 0x80, 0xC3, 0xFE, 0xFF, body[position] ^ 1, body[position] ^ 0x40}:
            is_read(body[:position] + bytes((byte,)) + body[position + 1 :])


@settings(max_examples=examples(500))
@given(kind=st.sampled_from(sorted(READERS)), rest=st.binary(max_size=40))
def test_rdb_collection_readers_decode_or_cleanly_reject_random_bytes(kind: int, rest: bytes) -> None:
    is_read(bytes((kind,)) + rest)
    is_read(bytes((kind,)) + encoded_string(pack("<IH", len(rest) + 7, 1) + rest + b"\xff"))


def outcome(read: Callable[..., object], *args: object) -> object:
    """Return what a reader finds, or None where it refuses."""
    try:
        return read(*args)
    except ValueError:
        return None


def one_by_one(body: bytes, at: int, count: int, *, has_scores: bool) -> tuple[list[Any], int]:
    """Do what ``strings_at`` and ``scored_at`` do, with the reader of single strings."""
    found: list[Any] = []
    for _ in range(count):
        text, at = string_at(body, at)
        if has_scores:
            [score], at = unpack("<d", bytes_at(body, at, 8)), at + 8
            if isnan(score):
                raise BadPayload
        found.append((text, score) if has_scores else text)
    return found, at


@pytest.mark.slow
@settings(max_examples=examples(500))
@given(elements=st.lists(texts, min_size=1, max_size=6), at=st.integers(0, 500), byte=st.integers(0, 255))
def test_many_rdb_strings_are_written_and_read_like_single_ones(elements: list[bytes], at: int, byte: int) -> None:
    scored = [(element, len(element) / 7) for element in elements]
    assert encoded_strings(elements) == b"".join(map(encoded_string, elements))
    assert encoded_scored(scored) == b"".join(encoded_string(text) + pack("<d", score) for text, score in scored)
    for items, encode, read in ((elements, encoded_strings, strings_at), (scored, encoded_scored, scored_at)):
        encoded = encode(items)
        assert read(encoded, 0, len(items)) == (items, len(encoded))
        damaged = bytearray(encoded)
        damaged[at % len(encoded)] = byte
        expected = outcome(partial(one_by_one, has_scores=items is scored), bytes(damaged), 0, len(items))
        assert outcome(read, bytes(damaged), 0, len(items)) == expected


@settings(max_examples=examples(200))
@given(elements=st.lists(texts, min_size=1, max_size=6), flipped=st.integers(1, 255))
def test_listpack_round_trips_and_is_rejected_with_wrong_size_count_backlen_or_end(
    elements: list[bytes], flipped: int
) -> None:
    packed = listpack_of(elements)
    assert texts_of_listpack(packed) == elements
    node, end = listpack_from(elements, 0, 100, 5)
    fitting = [n for n in range(1, len(elements)) if n < 5 and len(listpack_of(elements[:n]) + elements[n]) + 8 <= 100]
    assert end == min({*range(1, 7)} - {*fitting})
    assert node == listpack_of(elements[:end])
    backlens = [len(listpack_of(elements[: n + 1])) - 2 for n in range(len(elements))]
    for at in (*range(6), *backlens, len(packed) - 1):
        assert outcome(texts_of_listpack, packed[:at] + bytes([packed[at] ^ flipped]) + packed[at + 1 :]) is None


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\x06\x01a",  # a type from before Redis 2
        b"\x01\x00",  # an empty list
        b"\x12\x00",
        b"\x12\x01\x02" + encoded_string(listpack_of([])),
        b"\x12\x01\x03\x01a",  # a node of no kind
        b"\x02\x00",  # an empty set
        b"\x14" + encoded_string(listpack_of([])),
        b"\x0b" + encoded_string(pack("<II", 2, 0)),
        b"\x0b" + encoded_string(pack("<IIhh", 2, 2, 1, 1)),  # a number twice
        b"\x0b" + encoded_string(pack("<IIhh", 2, 2, 2, 1)),  # not in order
        b"\x0b" + encoded_string(pack("<IIhh", 3, 2, 1, 2)),  # numbers of 3 bytes
        b"\x10" + encoded_string(listpack_of([b"a"])),  # a field without a value
        b"\x11" + encoded_string(listpack_of([b"a", b"nan"])),
        b"\x11" + encoded_string(listpack_of([b"a", b"1_0"])),
        b"\x05\x01\x01a" + pack("<d", float("nan")),
        b"\x03\x01\x01a\xfd",  # not a number, in text
        b"\x02\x81" + b"\xff" * 8 + b"\x01a",  # more members than there can be
        b"\x04\x80\xff\xff\xff\xff\x01a\x01b",
    ],
)  # fmt: skip
def test_rdb_reader_rejects_empty_and_invalid_collections(body: bytes) -> None:
    assert not is_read(body)


# -- what versions before 7.0 wrote ------------------------------------------------------------------------------------


def ziplist_of(elements: list[bytes | int]) -> bytes:
    """Return a ziplist; integers with the width that their value asks for."""
    entries = [_ziplist_entry(element) for element in elements]
    body, before = b"", 0
    starts = [10]
    for entry in entries:
        head = bytes((before,)) if before < 254 else b"\xfe" + pack("<I", before)
        body += head + entry
        before = len(head) + len(entry)
        starts.append(10 + len(body))
    return pack("<IIH", 11 + len(body), starts[-2] if entries else 10, len(entries)) + body + b"\xff"


def _ziplist_entry(element: bytes | int) -> bytes:
    if isinstance(element, bytes):
        size = len(element)
        head = (
            bytes((size,)) if size < 64 else pack(">H", size | 0x4000) if size < 1 << 14 else b"\x80" + pack(">I", size)
        )
        return head + element
    if 0 <= element <= 12:
        return bytes((0xF1 + element,))
    widths = [(1, 0xFE), (2, 0xC0), (3, 0xF0), (4, 0xD0), (8, 0xE0)]
    width, marker = next(each for each in widths if -(1 << 8 * each[0] - 1) <= element < 1 << 8 * each[0] - 1)
    return bytes((marker,)) + element.to_bytes(width, "little", signed=True)


ELEMENTS: list[bytes | int] = [
    b"a",
    0,
    12,
    13,
    -1,
    300,
    -70_000,
    1 << 30,
    -(1 << 62),
    b"",
    b"b" * 70,
    b"c" * 300,
    b"d" * 17_000,
    7,
]
SCORES: list[bytes | int] = [b"a", 1, b"b", b"2.5", b"c", b"inf"]
OLD: dict[str, tuple[bytes, list[bytes]]] = {
    "list of strings": (b"\x01\x03\x01a\xc0\x05\x01a", [b"LRANGE", b"k", b"0", b"-1"]),
    "list as one ziplist": (b"\x0a" + encoded_string(ziplist_of(ELEMENTS)), [b"LRANGE", b"k", b"0", b"-1"]),
    "list of ziplists": (
        b"\x0e\x03" + b"".join(map(encoded_string, map(ziplist_of, (ELEMENTS, [], [b"z"])))),
        [b"LRANGE", b"k", b"0", b"-1"],
    ),
    "hash as a ziplist": (b"\x0d" + encoded_string(ziplist_of([b"a", 1, 2, b"b"])), [b"HGETALL", b"k"]),
    "sorted set as a ziplist": (
        b"\x0c" + encoded_string(ziplist_of(SCORES)), [b"ZRANGE", b"k", b"0", b"-1", b"WITHSCORES"],
    ),
    "sorted set with scores as text": (
        b"\x03\x04\x01d\xff\x01a\x011\x01b\x032.5\x01c\xfe", [b"ZRANGE", b"k", b"0", b"-1", b"WITHSCORES"],
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", OLD)
def test_rdb_encodings_from_before_redis_7_are_decoded_like_redis(name: str, oracle: Oracle) -> None:
    body, question = OLD[name]
    _, restored, reply = oracle.send([[b"DEL", b"k"], [b"RESTORE", b"k", b"0", payload_of(body)], question])
    assert restored == b"+OK\r\n"
    theirs = [bulk_of(part) for part in parts_of(reply)]
    plain = plain_of(body)
    if plain.type_name == b"zset":
        in_order = sorted(plain.items, key=lambda pair: (pair[1], pair[0]))
        assert [(member, float(score)) for member, score in zip(theirs[::2], theirs[1::2], strict=True)] == in_order
    else:
        assert list(plain.items if plain.type_name == b"list" else chain.from_iterable(plain.items)) == theirs
    assert not any(is_read(body[:size]) for size in range(0, len(body), 1 + len(body) // 300))
    for position in range(min(len(body), 120)):
        is_read(body[:position] + b"\xff" + body[position + 1 :])
