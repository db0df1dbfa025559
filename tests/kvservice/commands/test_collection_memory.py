"""A database's memory accounting matches the actual size of its collections after any commands."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.keyspace.values import EXPIRY_BYTES, cost_of, key_cost
from tests.harness.inprocess import InProcess
from tests.kvservice.commands.list_calls import LISTS
from tests.kvservice.commands.newer_calls import FAMILIES
from tests.kvservice.commands.strategies import stores, whole_pool_of
from tests.kvservice.commands.stream_calls import STREAMS

CALLS = {"lists": LISTS, "streams": STREAMS} | {f"newer {name}": family.REDIS for name, family in FAMILIES.items()}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("kind", CALLS)
def test_used_memory_matches_collection_sizes_after_random_commands(ours: InProcess, kind: str, seed: int) -> None:
    rng = Random(seed)
    calls = [call for name in sorted(CALLS[kind]) for call in whole_pool_of(name)]
    names: list[bytes] = []
    for step in range(2000):
        call = rng.choice(calls if step % 4 else stores(kind))
        ours.run(*call)
        if step % 50 == 0:
            ours.run(b"EXPIRE", b"b", b"%d" % rng.choice([0, 1000]))
        db = ours.databases[0]
        # Going through all slots after each step would take most of the time. A key that is missed shows in the count.
        keys = [(key, value) for key in {*call, *names} if (value := db.get(key)) is not None]
        names = [key for key, _value in keys]
        assert db.key_count == len(keys)
        stored = sum(key_cost(key) + cost_of(value) for key, value in keys)
        assert db.bytes_used == stored + EXPIRY_BYTES * db.expiry_count, f"step {step}"
