"""The compiled reader of a stream's nodes accepts, refuses and stores the same as the general one."""

from __future__ import annotations

from random import Random
from struct import Struct
from typing import Any

import pytest

from kvservice.rdb import streams
from kvservice.rdb.listpack import listpack_of
from kvservice.rdb.streams import DELETED, SAME_FIELDS, any_node, node_of, stream_of, stream_pieces
from kvservice.rdb.strings import BadPayload
from tests.harness.inprocess import InProcess
from tests.harness.sizes import sized

HEADER, END = Struct("<IH"), 0xFF
"""What a listpack begins and ends with."""
FIRST_IDS = (0, 1 << 64, 5 << 64 | 7, (1 << 64) - 2, 1 << 127, (1 << 128) - 3)
TEXTS = (b"", b"f", b"g", b"0", b"-1", b"127", b"4096", b"007", b"%d" % (1 << 63), b"x" * 64, b"y" * 256, b"z" * 4096)
LIMITS = [b"%d" % (sign * (1 << bits) + step) for sign in (1, -1) for bits in (31, 62, 63, 64) for step in (-1, 0)]
DAMAGE = (*[b"%d" % number for number in range(-6, 12)], *LIMITS, b"", b"x", b"+2", b" 2", b"02", b"-0", b"1_0", b"2.0")
"""Python's ``int`` accepts several of the last ones, and so RESTORE always has."""


def random_elements(random: Random) -> list[bytes]:
    """Return the elements of a well-formed node, some of whose entries are deleted or have fields of their own."""
    fields = random.choices(TEXTS, k=random.choice((1, 1, 2, 3, 8)))
    count = random.choice((1, 2, 3, 5, 5, 5, 5, 140))
    deleted = milliseconds = 0
    entries: list[int | bytes] = []
    for number in range(count):
        flags = random.choice((SAME_FIELDS, SAME_FIELDS, 0, SAME_FIELDS | DELETED, DELETED))
        deleted += flags & DELETED
        step = random.choice((0, 0, 1, 5000, 1 << 40))
        milliseconds += step
        entries += (flags, milliseconds, number - 3 if step else number)
        if flags & SAME_FIELDS:
            entries += (*random.choices(TEXTS, k=len(fields)), len(fields) + 3)
        else:
            pairs = random.randint(1, 9)
            entries += (pairs, *random.choices(TEXTS, k=2 * pairs), 2 * pairs + 4)
    elements = [count - deleted, deleted, len(fields), *fields, 0, *entries]
    return [element if isinstance(element, bytes) else b"%d" % element for element in elements]


def damaged_listpack(random: Random) -> bytes:
    elements = random_elements(random)
    for _ in range(random.choice((0, 1, 1, 1, 2, 3))):
        at = random.randrange(len(elements) + 1)
        end = random.choice((at, at + 1, at + 1, at + 1, len(elements)))
        elements[at:end] = random.choices(DAMAGE, k=random.choice((0, 1, 1, 1)))
    listpack = bytearray(listpack_of(elements))
    if random.random() < 0.2:
        listpack[random.randrange(len(listpack))] ^= 1 << random.randrange(8)
    return bytes(listpack)


def outcome(read: Any, first_id: int, listpack: bytes, is_strict: bool) -> tuple[object, ...] | None:
    try:
        node = read(first_id, listpack, is_strict=is_strict)
    except BadPayload:
        return None
    return node.ids, node.values, node.kept, node.content_digest()


@pytest.mark.parametrize("is_strict", [False, True])
def test_compiled_and_python_readers_agree_on_random_and_damaged_stream_nodes(is_strict: bool) -> None:
    random = Random(is_strict)
    accepted = 0
    rounds = sized(1000, 4000)
    for _ in range(rounds):
        case = (random.choice(FIRST_IDS), damaged_listpack(random), is_strict)
        expected = outcome(any_node, *case)
        assert outcome(node_of, *case) == expected, case
        accepted += expected is not None
    assert rounds // 10 < accepted < rounds * 9 // 10


def test_stream_nodes_with_deleted_entries_and_differing_fields_are_read_by_compiled_code() -> None:
    random = Random(1)
    for _ in range(200):
        elements = random_elements(random)
        has_live_entries = elements[0] != b"0"
        assert (streams.stream_node(5 << 64 | 7, listpack_of(elements)) is not None) == has_live_entries


@pytest.mark.parametrize("element", [b"\x01", b"\xc0\x01", b"\xf4\x01" + bytes(7), b"\x811"])
def test_size_of_restored_stream_node_does_not_depend_on_how_its_numbers_were_encoded(element: bytes) -> None:
    elements = b"1 0 1 f 0 2 1 0 1 4".split()
    # Each number 1 is replaced: in the counts, in the id and as the value.
    encoded = [
        element + bytes((len(element),)) if text == b"1" else listpack_of([text])[HEADER.size : -1] for text in elements
    ]
    content = b"".join(encoded) + bytes((END,))
    listpack = HEADER.pack(HEADER.size + len(content), len(elements)) + content
    assert node_of(1, listpack, is_strict=True).size == len(listpack_of(elements))


def test_stream_restored_by_compiled_code_has_the_same_nodes_and_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    server = InProcess()
    server.send([[b"XADD", b"s", b"%d" % (n + 1), b"field%d" % (n % 3), b"%d" % n] for n in range(450)])
    body = b"".join(stream_pieces(server.databases[0].get(b"s")))
    compiled = stream_of(body, 3)
    monkeypatch.setattr(streams, "stream_node", lambda *_node: None)
    plain = stream_of(body, 3)
    assert compiled.items() == plain.items()
    assert [node.kept for node in compiled.entries.nodes()] == [node.kept for node in plain.entries.nodes()]
    assert compiled.entries.heap == plain.entries.heap


def test_stream_node_whose_entry_leads_back_to_its_start_is_rejected() -> None:
    # The entry with -5 fields ends in front of the node's header, which also reads as an entry.
    listpack = listpack_of(b"2 0 1 f 4 0 0 0 -5 a b -6".split())
    with pytest.raises(BadPayload):
        node_of(1 << 64, listpack, is_strict=False)
