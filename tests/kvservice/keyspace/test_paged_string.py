"""No command, snapshot or digest can tell a string that is stored in pages from a ``bytearray``."""

from __future__ import annotations

import sys
import tracemalloc
from contextlib import contextmanager
from random import Random

import pytest

from kvservice.commands.base.sliced_reads import at_once
from kvservice.commands.generic import dump
from kvservice.errors import RequestError
from kvservice.keyspace import paged_string
from kvservice.keyspace.paged_string import PAGE_BYTES, PAGED_FROM, PIECE_BYTES, PagedString, raw_string
from kvservice.keyspace.value_types import STRING_PIECE_CODE
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp3
from kvservice.state_machine.debug_digest import DatasetDigest, digesting
from kvservice.state_machine.key_digests import KeyDigests
from kvservice.state_machine.snapshot import SnapshotWalk, parts_of
from tests.harness.sizes import first_in_ci
from tests.kvservice.commands.hearing import Hearing
from tests.kvservice.commands.strategies import EVERY_COMMAND, whole_pool_of
from tests.kvservice.state_machine.snapshot_copies import loaded_from

LENGTH = PAGED_FROM + PIECE_BYTES // 2 + 5
TEXT = Random(0).randbytes(LENGTH)


@contextmanager
def without_pages():
    """Store every string as a ``bytearray``, as the releases did."""
    ours = [module for name, module in sys.modules.items() if name.startswith("kvservice")]
    users = [module for module in ours if "PAGED_FROM" in vars(module)]
    assert paged_string in users
    with pytest.MonkeyPatch.context() as patch:
        for module in users:
            patch.setattr(module, "PAGED_FROM", 1 << 40)
        yield


class Pair:
    """A node with pages and one without, which must agree."""

    def __init__(self):
        self.plain, self.paged = Hearing(""), Hearing("")

    def run(self, *words):
        line = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        self.plain.now_ms = self.paged.now_ms = self.plain.now_ms + 400
        with without_pages():
            expected = self.plain.run(line)
        is_same = encode_resp3([self.paged.run(line)]) == encode_resp3([expected])
        assert is_same, [word[:40] for word in line]
        return expected

    def check(self):
        ours, theirs = self.paged.machine, self.plain.machine
        assert ours.databases[0].bytes_used == theirs.databases[0].bytes_used
        assert ours.digests.state() == theirs.digests.state()
        assert dataset_digest(ours) == dataset_digest(theirs)

    def is_paged(self, key):
        return type(self.paged.machine.databases[0].get(key)) is PagedString


def chunks_of(machine, level=4):
    walk = SnapshotWalk(machine.databases, level=level)
    return list(iter(lambda: walk.next_slice(1000), None))


def dataset_digest(machine):
    digest = DatasetDigest(machine.clock.stamp_ms)
    for chunk in chunks_of(machine):
        digest.add(chunk)
    return digest.total()


def test_large_string_stored_in_pages_behaves_like_bytearray():
    rng = Random(1)
    ours, model, copies = raw_string(TEXT), bytearray(TEXT), []
    for step in range(400):
        start = max(0, rng.randrange(len(model) // PAGE_BYTES) * PAGE_BYTES + rng.randint(-3, 3))
        size = min(rng.choice([1, 2, 9, PAGE_BYTES, 3 * PAGE_BYTES]), len(model) - start)
        text = rng.choice([bytes(size), b"\xff" * size, rng.randbytes(size)])
        ours[start:], model[start : start + size] = text, text
        ours[start] = model[start] = model[start] ^ step % 2
        if step % 20 == 0:
            copies.append((ours.copy(), bytes(model)))
            ours.pad(len(model) + size)
            ours.extend([text])
            model += bytes(size) + text
        part = slice(*(rng.choice([None, rng.randint(-len(model), len(model) + 30)]) for _ in range(2)))
        assert (len(ours), ours[start], ours[part] == model[part]) == (len(model), model[start], True)
    assert all(bytes(copy) == text for copy, text in copies)


def test_zero_filled_large_string_and_its_copy_use_memory_only_for_written_pages():
    tracemalloc.start()
    try:
        value = raw_string(b"", 128 << 20)
        value[5] = 1
        made = tracemalloc.get_traced_memory()[0]
        copy = value.copy()
        copy[6] = 1
        copied = tracemalloc.get_traced_memory()[0] - made
    finally:
        tracemalloc.stop()
    assert (value[5:7], copy[5:7]) == (b"\1\0", b"\1\1")
    assert made < 1 << 20
    assert copied < 200_000


@pytest.mark.parametrize("is_watched", first_in_ci([True, False]))
@pytest.mark.slow
def test_every_command_gives_same_result_whether_string_is_stored_in_pages_or_in_one_piece(is_watched):
    pair, rng, met = Pair(), Random(2), 0
    for node in (pair.plain, pair.paged) * is_watched:
        node.apply([b"REDAN.WATCHED"])
    for name in sorted(set(EVERY_COMMAND) - {"object", "time", "lcs"}):
        for call in rng.sample(whole_pool_of(name), 4):
            try:
                keys = TABLE.spec_for(call).keys_of(call)
            except RequestError:
                continue
            pair.run("FLUSHALL")
            for key in keys:
                pair.run("SETRANGE", key, LENGTH, "end")
            met += any(map(pair.is_paged, keys))
            pair.run(*call)
            for key in keys:
                pair.run("OBJECT", "ENCODING", key)
            pair.check()
    assert met > 300


def random_bit_command(rng):
    def offset(unit=1):
        return max(0, rng.randrange(LENGTH // PAGE_BYTES + 3) * PAGE_BYTES * unit + rng.randint(-9, 9))

    key, other, unit = *rng.sample("abc", 2), rng.choice(["BYTE", "BIT"])
    bounds = [rng.choice([1, -1]) * offset(8 if unit == "BIT" else 1) for _ in range(2)]
    operation = rng.choice(["AND", "OR", "XOR", "DIFF", "DIFF1", "ANDOR", "ONE"])
    width = rng.choice(["u1", "i13", "u63", "i64"])
    return rng.choice(
        [
            ["SETBIT", key, offset(8), rng.randrange(2)],
            ["GETBIT", key, offset(8)],
            ["BITCOUNT", key, *bounds, unit],
            ["BITPOS", key, rng.randrange(2), *bounds, unit],
            ["BITFIELD", key, "INCRBY", width, offset(8), rng.randrange(1 << 40), "GET", width, offset(8)],
            ["BITFIELD_RO", key, "GET", width, offset(8)],
            ["BITOP", operation, key, other, *rng.sample("abcd", 2)],
            ["BITOP", "NOT", key, other],
            ["SETRANGE", key, offset(), rng.randbytes(rng.choice([3, 20_000]))],
            ["APPEND", key, rng.randbytes(9000)],
            ["GETRANGE", key, *bounds],
            ["SET", key, TEXT[: rng.choice([10, PAGED_FROM - 5000, LENGTH])]],
            ["COPY", other, key, "REPLACE"],
            ["DIGEST", key],
        ]
    )


@pytest.mark.slow
def test_bit_commands_give_correct_results_at_page_boundaries_of_large_string():
    pair, rng, met = Pair(), Random(3), 0
    for step in range(1500):
        pair.run(*random_bit_command(rng))
        met += pair.is_paged(b"a")
        if step % 50 == 0:
            pair.check()
    assert met > 500


@pytest.mark.parametrize("text", [TEXT, bytes(LENGTH), bytes(PIECE_BYTES) + TEXT], ids=["random", "zeros", "both"])
def test_dump_of_large_string_stored_in_pages_can_be_restored(text, monkeypatch):
    monkeypatch.setattr(dump, "WHOLE_STRING_BYTES_MAX", PAGED_FROM)
    node = Hearing("")
    node.run([b"SETRANGE", b"k", b"0", text])
    node.run([b"RESTORE", b"again", b"0", node.run([b"DUMP", b"k"])])
    assert bytes(node.run([b"GET", b"again"])) == text


def test_snapshot_splits_large_strings_only_after_all_nodes_are_upgraded():
    node = Hearing("")
    node.run([b"SETRANGE", b"k", b"0", TEXT])
    node.run([b"PEXPIRE", b"k", b"5000"])
    for level, expected in ((3, [LENGTH]), (4, [PIECE_BYTES, LENGTH - PIECE_BYTES])):
        chunks = chunks_of(node.machine, level)
        assert [len(values[b"k"]) for chunk in chunks for _db, values, _due in parts_of(chunk)] == expected
        assert any(b"\x93\xc4\x01k%c" % STRING_PIECE_CODE in chunk for chunk in chunks) == (level == 4)
    loaded = loaded_from(node.machine)
    assert loaded.is_equal(node.machine)
    assert loaded.databases[0].get(b"k") == PagedString.of([TEXT])
    assert loaded.databases[0].bytes_used == node.machine.databases[0].bytes_used


def test_data_checksums_detect_change_in_first_or_last_byte_of_large_string():
    def digests(text):
        node, keys = Hearing(""), KeyDigests(0, ())
        node.run([b"SETRANGE", b"k", b"0", text])
        for chunk in chunks_of(node.machine):
            keys.add(chunk)
        return tuple(keys.sums), dataset_digest(node.machine)

    found = [digests(text) for text in (TEXT, b"x" + TEXT[1:], TEXT[:-1] + b"x")]
    assert [len(set(kind)) for kind in zip(*found, strict=True)] == [3, 3]
    assert at_once(digesting(PagedString.of([TEXT]), has_expiry=True)) == at_once(digesting(TEXT, has_expiry=True))
