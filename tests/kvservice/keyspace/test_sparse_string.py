"""No command, snapshot or digest can tell a string that is kept in pieces from the plain one."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.errors import RequestError
from kvservice.keyspace import sparse_string
from kvservice.keyspace.sparse_string import SparseString
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp3
from kvservice.state_machine import digest
from tests.kvservice.commands.hearing import Hearing
from tests.kvservice.commands.strategies import EVERY_COMMAND, whole_pool_of
from tests.kvservice.state_machine.snapshot_copies import loaded_from

LENGTH = 2 * digest.SAMPLE_BYTES


@pytest.fixture(autouse=True)
def short_pieces(monkeypatch):
    monkeypatch.setattr(sparse_string, "PIECE_BYTES", 16)
    monkeypatch.setattr(sparse_string, "LENGTH_MIN", LENGTH)


def test_every_part_is_that_of_the_plain_string():
    chance = Random(1)
    for length in range(LENGTH, LENGTH + 20):
        text = bytearray(length)
        text[chance.randrange(length)] = text[-1] = 7
        sparse = SparseString.of(text)
        assert (bytes(sparse), len(sparse)) == (text, length)
        for _ in range(50):
            part = slice(*(chance.choice([None, chance.randint(-length, length + 30)]) for _ in range(2)))
            assert sparse[part] == text[part]


def test_a_string_of_many_different_pieces_stays_as_it_is():
    assert SparseString.of(bytearray(Random(1).randbytes(LENGTH))) is None


@pytest.mark.parametrize("is_watched", [False, True])
@pytest.mark.slow
def test_commands_answer_and_change_the_same(is_watched):
    plain, short = Hearing(""), Hearing("")
    short.machine.overflow.bound_bytes = 0
    chance, met = Random(2), 0
    for node in (plain, short) * is_watched:
        node.apply([b"REDAN.WATCHED"])
    for name in sorted(set(EVERY_COMMAND) - {"object", "time"}):
        for call in chance.sample(whole_pool_of(name), 6):
            try:
                keys = TABLE.spec_for(call).keys_of(call)
            except RequestError:
                continue
            fill = [[b"SETRANGE", key, b"%d" % LENGTH, b"end"] for key in keys]
            lines = [[b"FLUSHALL"], *fill, call, *([b"OBJECT", b"ENCODING", key] for key in keys)]
            for line in lines:
                plain.now_ms = short.now_ms = plain.now_ms + 400
                assert encode_resp3([short.run(line)]) == encode_resp3([plain.run(line)]), call
                met += line is call and any(type(short.machine.databases[0].get(key)) is SparseString for key in keys)
            assert short.machine.is_equal(plain.machine), call
            assert short.machine.databases[0].bytes_used == plain.machine.databases[0].bytes_used
    assert met > 300


def test_a_snapshot_has_the_plain_string():
    node = Hearing("")
    node.machine.overflow.bound_bytes = 0
    node.run([b"SETRANGE", b"k", b"%d" % LENGTH, b"end"])
    assert type(node.machine.databases[0].get(b"k")) is SparseString
    value = loaded_from(node.machine).databases[0].get(b"k")
    assert (type(value), value) == (bytearray, bytes(LENGTH) + b"end")
