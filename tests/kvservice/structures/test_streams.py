"""Streams and the maps of numbers that they are made of."""

from __future__ import annotations

from random import Random

import google_crc32c
import msgspec
import pytest

from kvservice.structures import stream_nodes
from kvservice.structures.entries import body_of
from kvservice.structures.id_map import IdMap
from kvservice.structures.paging import pages_of
from kvservice.structures.stream_nodes import CompressedNode
from kvservice.structures.streams import ID_MAX, Delivery, Group, Stream, entries_among, texts_in


@pytest.mark.parametrize("seed", range(3))
def test_map_keyed_by_stream_id_matches_python_dict_under_random_operations(seed: int) -> None:
    rng = Random(seed)
    ours: IdMap[int] = IdMap()
    model: dict[int, int] = {}
    copies = []
    for _ in range(8000):
        number = rng.randrange(2000)
        match rng.randrange(12):
            case 0 | 1 | 2 | 3 | 4 | 5:
                assert ours.put(number, number * 2) == (number not in model)
                model[number] = number * 2
            case 6 | 7 | 8 | 9:
                assert ours.pop(number) == model.pop(number, None)
            case 10:
                count = rng.randrange(100)
                ours.drop_first(count)
                for each in sorted(model)[:count]:
                    del model[each]
            case _:
                last, count = number + rng.randrange(500), rng.randrange(1, 300)
                wanted = [(each, model[each]) for each in sorted(model) if number <= each <= last]
                assert ours.between(number, last, count) == wanted[:count]
                assert ours.between_reversed(last, number, count) == wanted[::-1][:count]
                position = rng.randrange(len(model) + 1)
                assert ours.items(position, count) == sorted(model.items())[position : position + count]
                if len(copies) < 20:
                    copies.append((ours.copy(), sorted(model.items())))
        assert (len(ours), ours.first, ours.last) == (len(model), min(model, default=None), max(model, default=None))
        assert (number in ours, ours.get(number)) == (number in model, model.get(number))
    assert copies
    for copy, items in copies:
        assert list(copy) == items


@pytest.mark.parametrize("before", [0, 1, 99, 100, 150])
@pytest.mark.parametrize("count", [1, 2, 100, 101, 250])
def test_bulk_append_to_map_keyed_by_stream_id_does_not_change_its_earlier_copy(before: int, count: int) -> None:
    ours: IdMap[int] = IdMap()
    for number in range(before):
        ours.put(number, 1)
    copy, old = ours.copy(), list(ours)
    ours.put_above(list(range(1000, 1000 + count)), 2)
    wanted = [*old, *((number, 2) for number in range(1000, 1000 + count))]
    assert (list(ours), len(ours), ours.last) == (wanted, before + count, 999 + count)
    assert (ours.get(1000), ours.items(before, 1), ours.put(5000, 3)) == (2, [(1000, 2)], True)
    assert list(copy) == old


@pytest.mark.parametrize("count", [0, 2, 14, 16, 65_534, 65_536])
def test_stream_entry_fields_are_encoded_as_canonical_msgpack(count: int) -> None:
    for size in (0, 1, 255, 256, 65_535, 65_536) if count < 20 else (3,):
        texts = [bytes(size)] * count
        assert body_of(texts) == body_of(tuple(texts)) == msgspec.msgpack.encode(texts)
        assert texts_in(body_of(texts)) == texts


def some_stream() -> Stream:
    stream = Stream()
    for number in range(1, 1001):
        stream.add(number << 64, [b"field", b"%d" % number])
    for name in (b"b", b"a"):
        group = Group(5 << 64, 5)
        stream.add_group(name, group)
        for consumer in (b"x", b"y"):
            stream.add_consumer(group, consumer, 1)
        for number in range(1, 300):
            stream.deliver(group, number << 64, Delivery(b"xy"[number % 2 :][:1], number, 1))
    return stream


def test_stream_read_in_pages_and_rebuilt_equals_the_original() -> None:
    stream = some_stream()
    stream.remove(7 << 64)
    stream.drop_first(3)
    copy, again = stream.copy(), Stream()
    digest, cost = stream.digest(), stream.cost
    stream.drop_first(500)
    stream.remove_group(b"a")
    for page in pages_of(copy, 37):
        again.extend(page)
    assert (again.digest(), again.cost, len(again)) == (digest, cost, len(copy))
    assert again.between(0, ID_MAX) == copy.between(0, ID_MAX) == entries_among(copy.items())
    assert again.digest() != stream.digest()


def test_pending_stream_entry_belongs_to_one_consumer_at_a_time() -> None:
    stream = some_stream()
    group = stream.groups[b"a"]
    before = stream.cost
    stream.deliver(group, 2 << 64, Delivery(b"y", 9, 2))
    assert stream.cost == before
    assert (2 << 64) in group.consumers[b"y"].pending
    assert (2 << 64) not in group.consumers[b"x"].pending
    assert stream.confirm(group, 2 << 64)
    assert not stream.confirm(group, 2 << 64)
    assert len(group.consumers[b"x"].pending) == 148
    stream.drop_pending(group, group.consumers[b"x"], 200)
    stream.remove_consumer(group, b"x")
    assert len(group.consumers[b"y"].pending) == len(group.pending) == 150


def test_emptied_stream_has_same_memory_cost_as_new_stream() -> None:
    stream = some_stream()
    stream.remove_group(b"a")
    stream.remove_group(b"b")
    stream.drop_first(1000)
    assert stream.cost == Stream().cost
    assert len(stream) == 1


def released_digest(stream):
    """Return the digest that the stream has without compression, as in the releases."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(stream_nodes, "UNCOMPRESSED_BYTES_MAX", 0)
        plain = Stream()
        plain.extend(stream.items())
    assert not any(type(node) is CompressedNode for node in plain.entries.nodes())
    return plain.digest()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_compressing_stream_keeps_its_entries_checksum_and_reported_memory_usage(seed):
    rng, stream, model, copies = Random(seed), Stream(), {}, []
    for step in range(1, 9000):
        draw = rng.random()
        if draw < 0.85 or not model:
            model[step << 64] = [b"job", rng.randbytes(rng.choice([2, 2, 300]) if step > 6000 else 2)]
            stream.add(step << 64, model[step << 64], 20)
        elif draw < 0.99:
            entry_id = rng.randrange(step) << 64
            assert stream.remove(entry_id) == (model.pop(entry_id, None) is not None)
        else:
            stream.drop_first(count := rng.randrange(50))
            model = dict(list(model.items())[count:])
        if step % 500 == 0:
            nodes = stream.entries.nodes()
            assert stream.between(0, ID_MAX) == list(model.items())
            assert stream.entries.heap == sum(node.cost for node in nodes)
            assert stream.digest() == released_digest(stream)
            copies.append((stream, list(model.items())))
            stream = stream.copy()
    assert sum(type(node) is not CompressedNode for node in nodes) < len(nodes) // 2
    assert all(copy.between(0, ID_MAX) == entries for copy, entries in copies)


def test_copies_of_a_stream_and_of_its_parts_have_every_attribute() -> None:
    # They are made without ``__init__``, which would not notice a new one.
    stream = Stream()
    stream.add(1, [b"field", b"value"])
    copy, node = stream.copy(), stream.entries.nodes()[0]
    for ours, theirs in ((copy, stream), (copy.entries, stream.entries), (node.owned_by(None), node)):
        names = {name for kind in type(theirs).__mro__ for name in getattr(kind, "__slots__", ())}
        assert {name for name in names if hasattr(ours, name)} == names


def test_ids_of_any_size_enter_the_digest_of_a_node_as_python_prints_them() -> None:
    rng = Random(0)
    edges = [base**power + step for base in (2, 10) for power in range(129) for step in (-1, 0, 1)]
    ids = [each for each in edges if each <= ID_MAX] + [rng.getrandbits(rng.randint(1, 128)) for _ in range(5000)]
    for chosen in ([], [0], [ID_MAX], [ID_MAX] * 3, ids):
        node = stream_nodes.Node(chosen, [b"body"], stream_nodes.Kept(1, [b"\xff'"], 2, 3, 4))
        assert node.content_digest() == google_crc32c.value(repr((node.kept, chosen)).encode() + b"body")
