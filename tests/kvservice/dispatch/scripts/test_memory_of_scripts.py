"""Neither a script that has written nor a command that has failed leaves anything behind in memory."""

from __future__ import annotations

import gc
from sys import getrefcount

import pytest

from kvservice.structures import LARGE_BYTES
from tests.kvservice.dispatch.test_every_command_in_multi import answer, new_node

CALL = b"return redis.call(unpack(ARGV))"
NUMBERS = [[b"%d" % number for number in range(first, first + 400)] for first in range(0, 8000, 400)]
WRITES = {
    "sorted set": ([b"ZADD", b"k"], [b"ZINCRBY", b"k", b"1", b"5"]),
    "hash": ([b"HSET", b"k"], [b"HINCRBY", b"k", b"4", b"1"]),
    "set": ([b"SADD", b"k"], [b"SPOP", b"k"]),
    "list": ([b"RPUSH", b"k"], [b"LMOVE", b"k", b"k", b"LEFT", b"RIGHT"]),
    "stream": ([b"XADD", b"k", b"*"], [b"XADD", b"k", b"*", b"field", b"value"]),
}


@pytest.mark.parametrize("events", [b"", b"KA"], ids=["redone", "replayed"])
@pytest.mark.parametrize("kind", WRITES)
def test_scripts_that_modify_large_collection_leave_no_old_copies_waiting_to_be_freed(kind: str, events: bytes) -> None:
    node = new_node()
    peer, db = node.peer(), node.machine.databases[0]
    store, write = WRITES[kind]
    answer(node, peer, [b"CONFIG", b"SET", b"notify-keyspace-events", events], *[store + some for some in NUMBERS])
    assert db.get(b"k").cost > LARGE_BYTES
    for _ in range(5):
        before = db.get(b"k").digest()
        answer(node, peer, [b"EVAL", CALL, b"0", *write])
        assert db.get(b"k").digest() != before
        assert db.dropped == []


@pytest.mark.parametrize(
    "words",
    [[b"RPUSH", b"string"], [b"EVALSHA", b"0" * 40, b"0"], [b"EVAL", CALL, b"0", b"RPUSH", b"string"], [b"SET"]],
    ids=["WRONGTYPE", "NOSCRIPT", "in a script", "arity"],
)
def test_failed_command_releases_its_arguments_without_garbage_collection(words: list[bytes]) -> None:
    node = new_node()
    peer, value = node.peer(), bytes(2000)
    answer(node, peer, [b"SET", b"string", b"text"])
    gc.disable()
    try:
        before = getrefcount(value)
        errors = [answer(node, peer, [*words, value]).cause for _ in range(5)]
        answer(node, peer, [b"EVAL", b"return 1", b"0"], [b"SET", b"string", b"text"])
        assert getrefcount(value) == before
        assert all(error.__traceback__ is None for error in errors)
    finally:
        gc.enable()
