"""A command that succeeds adds to keyspace_hits and keyspace_misses what it adds in Redis 7.2."""

import re
from random import Random

import pytest

from tests.harness.inprocess import InProcess
from tests.harness.oracle import REDIS_7_2, Oracle
from tests.kvservice.commands.hash_and_set_calls import HASHES, SETS
from tests.kvservice.commands.strategies import ARGUMENTS, call_of, stores
from tests.kvservice.commands.test_differential import KIND_OF

pytestmark = pytest.mark.checkers

KINDS = {**dict.fromkeys(HASHES, ("hashes",)), **dict.fromkeys(SETS, ("sets",)), **KIND_OF}
LEFT_OUT = {"spop", "scan"}
"""SPOP leaves different data behind. For SCAN, see docs/reference/differences.md."""
TWICE_IN_REDIS = {"xread", "xreadgroup"}


@pytest.fixture
def redis():
    with Oracle(server=REDIS_7_2) as oracle:
        yield oracle


@pytest.mark.parametrize("name", sorted(ARGUMENTS.keys() - LEFT_OUT))
def test_successful_command_counts_same_keyspace_hits_and_misses_as_redis(redis, name):
    rng, ours = Random(name), InProcess()
    [kind] = KINDS.get(name, ("strings",))
    for _ in range(5):
        setup = [[b"SELECT", b"0"], [b"FLUSHALL"], *map(list, rng.sample(stores(kind), 6))]
        redis.send(setup)
        ours.send(setup)
        for _ in range(6):
            call = [*call_of(name, rng)]
            _, reply, info = redis.send([[b"CONFIG", b"RESETSTAT"], call, [b"INFO", b"stats"]])
            ours.context.hits = ours.context.misses = 0
            if any(each.startswith(b"-") for each in (reply, *ours.send([call]))):
                continue
            times = 2 if name in TWICE_IN_REDIS else 1
            counted = [*map(int, re.findall(rb"keyspace_(?:hits|misses):(\d+)", info))]
            assert counted == [ours.context.hits * times, ours.context.misses * times], call
