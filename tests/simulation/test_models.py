"""The simulator's command models reply as a real redis-server does, and its clients send valid commands."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from random import Random

import hiredis
import pytest

from kvservice.errors import RequestError
from kvservice.protocol.reply import NULL_ARRAY, ErrorReply, PairsReply, Status
from kvservice.simulation.answers import answer_of, answers_of
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.collection_models import ERROR
from kvservice.simulation.document_clients import document_clients
from kvservice.simulation.models import READS, STEPS
from kvservice.simulation.seeds import conditions_of
from kvservice.simulation.workloads import WORKLOADS, unchecked_collection_command
from tests.harness.oracle import REDIS_SERVER, Oracle
from tests.simulation.modelled_store import ModelledStore

KEYS = (b"{k}a", b"{k}b")


@pytest.fixture
def oracle() -> Iterator[Oracle]:
    if REDIS_SERVER is None:
        pytest.skip("redis-server is not installed, so there is nothing to compare with")
    with Oracle() as server:
        yield server


def told(raw: bytes) -> object:
    reader = hiredis.Reader()
    reader.feed(raw)
    return reader.gets()


@pytest.mark.parametrize("type_name", WORKLOADS)
def test_simulator_command_models_return_same_replies_as_redis(type_name: str, oracle: Oracle) -> None:
    random, numbers, workload, store = Random(type_name), count(), WORKLOADS[type_name], ModelledStore()
    commands = []
    for _ in range(3000):
        key = random.choice(KEYS)
        commands.append(workload.choose(random, key, KEYS, lambda: b"%d" % next(numbers)))
        commands.append(workload.read(key))
    asked = {command[0] for command in commands}
    oracle.send([[b"FLUSHALL"]])
    for command, raw in zip(commands, oracle.send(commands), strict=True):
        reply = told(raw)
        expected = ERROR if isinstance(reply, hiredis.ReplyError) else answer_of(command, reply)  # type: ignore[arg-type]
        assert store.run(tuple(command)) == expected, command
    assert asked & READS
    assert asked - READS


def test_simulator_workloads_send_every_modelled_command_except_three_known_ones() -> None:
    random, asked = Random(1), set()
    for workload in WORKLOADS.values():
        asked |= {workload.choose(random, KEYS[0], KEYS, lambda: b"1")[0] for _ in range(1000)}
    [client] = document_clients(1, 1, VirtualClock(), None, list, 1)
    asked |= {args[0] for _ in range(1000) for args in client._step(client.ledger.choose())[1]}
    assert set(STEPS) - asked == {b"EXISTS", b"STRLEN", b"GETDEL"}


def test_random_collection_commands_of_simulator_have_valid_redis_syntax(oracle: Oracle) -> None:
    random = Random(1)
    refusals = {
        str(reply)
        for raw in oracle.send([unchecked_collection_command(random, number) for number in range(3000)])
        if isinstance(reply := told(raw), hiredis.ReplyError)
    }
    assert refusals == {
        "ERR no such key",
        "ERR source and destination objects are the same",
        "WRONGTYPE Operation against a key holding the wrong kind of value",
    }


def test_some_simulator_seeds_use_every_data_type() -> None:
    assert {conditions_of(seed).types for seed in range(30)} > {("string",), tuple(WORKLOADS)}


def test_simulator_normalizes_equivalent_reply_forms_to_same_value() -> None:
    as_map, flat = {b"g": b"1", b"f": b"2"}, [b"g", b"1", b"f", b"2"]
    assert answer_of([b"HGETALL", b"k"], as_map) == answer_of([b"HGETALL", b"k"], flat) == (b"f", b"2", b"g", b"1")
    assert answer_of([b"SMEMBERS", b"k"], [b"b", b"a"]) == (b"a", b"b")
    assert answer_of([b"LRANGE", b"k", b"0", b"-1"], [b"b", b"a"]) == (b"b", b"a")
    assert answer_of([b"ZPOPMIN", b"k"], PairsReply([b"m", -3.0])) == answer_of([b"ZPOPMIN", b"k"], [b"m", b"-3"])
    assert answer_of([b"LPOP", b"k", b"2"], NULL_ARRAY) is None
    assert answer_of([b"LSET", b"k", b"0", b"1"], ErrorReply(RequestError("no such key"))) == ERROR
    assert answer_of([b"INCR", b"k"], b"9007199254740993") == 9007199254740993
    assert answers_of([(b"GET", b"k"), (b"GET", b"m")], [b"1", None]) == [b"1", None]
    assert answers_of([(b"SET", b"k", b"1"), (b"SET", b"m", b"1")], Status(b"OK")) == [b"OK", b"OK"]
