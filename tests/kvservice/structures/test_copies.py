"""Copies of large collections are independent of each other, and share all that they have not changed."""

from __future__ import annotations

import gc
import tracemalloc
from copy import deepcopy
from random import Random

import google_crc32c
import pytest

from kvservice.structures import Hash, List, Set, SortedSet, Stream
from kvservice.structures.id_map import ALL, FACTOR, UNSUMMED_MAX, Block, DigestedIdMap, blocks_without_digest
from kvservice.structures.packed import SharedList
from kvservice.structures.stream_nodes import Node
from kvservice.structures.streams import Delivery, Group
from tests.harness.sizes import sized
from tests.kvservice.structures.models import Rows, list_digest


def free(value) -> None:
    while value.free(50):
        pass


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sized(3, 8)))
def test_copy_on_write_shared_list_and_its_copies_behave_like_python_lists(seed: int) -> None:
    rng = Random(seed)
    versions = [(SharedList(), [])]
    for _ in range(300):
        ours, model = rng.choice(versions)
        where = rng.choice(["front", "back", "middle"])
        action = rng.choice(["insert", "insert", "insert", "delete", "delete", "assign"])
        for _ in range(rng.choice([1, 5, 130, 700])):
            last = len(model) - (action != "insert")
            if last < 0:
                break
            at = {"front": 0, "back": last, "middle": rng.randint(0, last)}[where]
            item = object()
            for each in (ours, model):
                if action == "insert":
                    each.insert(at, item)
                elif action == "delete":
                    del each[at]
                else:
                    each[at] = item
        if rng.random() < 0.3:
            versions.append((ours.copy(), model.copy()))
        if len(versions) > 4:
            free(versions.pop(rng.randrange(5))[0])
        assert all(list(each) == its_model for each, its_model in versions)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sized(1, 3)))
def test_large_list_and_its_copies_behave_like_python_lists(seed: int) -> None:
    rng = Random(seed)
    texts = [b"%d" % number * rng.choice([1, 1, 1, 200]) for number in range(30_000)]
    versions = [(List(), texts.copy())]
    versions[0][0].extend(texts)
    for _ in range(40):
        ours, model = rng.choice(versions)
        versions.append((ours.copy(), model.copy()))
        count, is_left = rng.choice([1, 100, 9000]), rng.random() < 0.5
        ours.push(texts[:count], 0, is_left)
        model[:] = texts[:count][::-1] + model if is_left else model + texts[:count]
        for at in [rng.randrange(len(model)) for _ in range(20)]:
            ours.insert(at, b"inserted")
            model.insert(at, b"inserted")
        first = rng.randrange(len(model) - 300)
        ours.remove_at(list(range(first, first + 300)))
        del model[first : first + 300]
        ours.drop(count, not is_left)
        model[:] = model[:-count] if is_left else model[count:]
        if len(versions) > 3:
            free(versions.pop(rng.randrange(4))[0])
        assert all(each.items() == its_model for each, its_model in versions)
    assert versions[0][0].digest() == list_digest(versions[0][1])


@pytest.mark.slow
def test_large_sorted_set_and_its_copies_match_a_plain_model() -> None:
    rng = Random(1)
    versions = [(SortedSet(), Rows())]
    for each in versions[0]:
        for number in range(12_000):
            each.put(b"%d" % number, float(number % 999))
    for _ in range(12):
        pair = rng.choice(versions)
        versions.append((pair[0].copy(), deepcopy(pair[1])))
        members = [b"%d" % rng.randrange(20_000) for _ in range(rng.choice([1, 4000]))]
        is_removal = rng.random() < 0.5
        for each in pair:
            for member in members:
                each.remove(member) if is_removal else each.put(member, 0.5)
        if len(versions) > 3:
            free(versions.pop(rng.randrange(4))[0])
        for ours, model in versions:
            assert (ours.items(), ours.digest()) == (model.items(), model.digest())
            assert ours.range(0, ALL) == sorted(model.items(), key=lambda row: row[::-1])


def busy_stream(size: int) -> Stream:
    """Return a stream whose entries are all pending, with a consumer for every hundred of them."""
    stream, group = Stream(), Group(0, None)
    stream.add_group(b"group", group)
    for first in range(1, size + 1, 100):
        ids = list(range(first, first + 100))
        for entry_id in ids:
            stream.add(entry_id, [b"field", b"value"])
        stream.add_consumer(group, b"%d" % first, 0)
        stream.deliver_all(group, ids, Delivery(b"%d" % first, 0, 1))
    return stream


def filled(kind: type, size: int):
    if kind is Stream:
        return busy_stream(size)
    value, texts = kind(), [b"%d" % number for number in range(size)]
    value.extend({Hash: [(text, b"") for text in texts], SortedSet: [(text, 1.0) for text in texts]}.get(kind, texts))
    return value


CHANGES = {
    Hash: lambda value: value.put(b"5", b"new"),
    Set: lambda value: value.put(b"new"),
    SortedSet: lambda value: value.put(b"5", 2.0),
    List: lambda value: value.push([b"new"], 0, True),
    Stream: lambda value: value.add(value.last_id + 1, [b"field", b"value"]),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", CHANGES, ids=lambda kind: kind.__name__)
def test_modified_collection_copy_uses_little_memory_and_original_is_cheap_to_free(kind: type) -> None:
    # Members are spread over 256 parts of an index by a random seed, and a part doubles at 768 and at 1,536 members.
    # With this size no part is near either, so the change never has to grow the part that it copies.
    size = 250_000 if kind is Set else 200_000
    value = filled(kind, size)
    before = value.digest()
    tracemalloc.start()
    try:
        copy = value.copy()
        CHANGES[kind](copy)
        allocated = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert value.digest() == before != copy.digest()
    # A reference for each block would take 25,000 bytes for the list, and more for the others.
    assert allocated < (24_000 if kind in (Set, SortedSet, Stream) else 12_000)
    assert not value.free(1000)
    assert len(copy.items()) == len(copy) >= size


def test_copied_stream_has_independent_groups_and_consumers() -> None:
    stream = busy_stream(1000)
    before, digest = stream.items(), stream.digest()
    copy = stream.copy()
    group = copy.groups[b"group"]
    group.last_id = 7
    group.consumers[b"101"].seen_ms = 9
    copy.confirm(group, 5)
    copy.deliver(group, 6, Delivery(b"201", 1, 2))
    copy.drop_pending(group, group.consumers[b"301"], 100)
    copy.remove_consumer(group, b"301")
    copy.add_group(b"other", Group(0, None))
    changed = copy.items()
    assert (stream.items(), stream.digest()) == (before, digest)
    assert len(stream.groups[b"group"].consumers[b"1"].pending) == 100
    free(stream.remove_group(b"group"))
    free(stream)
    assert copy.items() == changed != before
    assert len(group.consumers[b"401"].pending) == 100


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sized(1, 4)))
def test_incremental_checksum_of_pending_stream_entries_matches_full_computation(seed: int) -> None:
    rng = Random(seed)
    ours, model = DigestedIdMap(), {}
    for step in range(30_000):
        number, delivery = rng.randrange(9000), Delivery(b"a'\xff", step, 1)
        if rng.random() < 0.3:
            assert ours.pop(number) == model.pop(number, None)
        else:
            ours.put(number, delivery)
            model[number] = delivery
        if step % 1500 == 0:
            ours.pop_all(gone := sorted(rng.sample(list(model), len(model) // 20)))
            model = {number: model[number] for number in model.keys() - gone}
            ours = ours.copy()
        if step % 4000 == 3999:
            # The formula of the releases.
            assert (
                ours.digest() == sum(google_crc32c.value(repr(pair).encode()) for pair in model.items()) * FACTOR & ALL
            )


@pytest.mark.slow
@pytest.mark.parametrize("is_loaded", [False, True])
def test_checksum_of_large_stream_rehashes_only_a_few_blocks(monkeypatch: pytest.MonkeyPatch, is_loaded: bool) -> None:
    stream = busy_stream(40_000)
    if is_loaded:
        pieces, stream = stream.items(), Stream()
        stream.extend(pieces)
    read = []
    for kind in (Block, Node):
        monkeypatch.setattr(kind, "content_digest", lambda block: read.append(block) or 0)
    stream.digest()
    assert 0 < len(read) <= 2 * (UNSUMMED_MAX + 400 // 64 + 1)


def test_stream_checksum_reads_only_blocks_that_are_not_hashed_yet(monkeypatch: pytest.MonkeyPatch) -> None:
    gc.collect()
    of_other_tests = blocks_without_digest()
    original = busy_stream(40_000)
    pending, stream = blocks_without_digest() - of_other_tests, original.copy()
    del original
    assert blocks_without_digest() - of_other_tests == pending
    read = []
    for kind in (Block, Node):
        monkeypatch.setattr(kind, "content_digest", lambda block: read.append(block) or 0)
    stream.digest()
    assert 0 < len(read) <= pending <= 2 * (UNSUMMED_MAX + 400 // 64 + 1)
    assert blocks_without_digest() == of_other_tests
