"""Documents and queries are linearizable under simulated faults, and documents move with their slots."""

from __future__ import annotations

from collections import Counter
from contextlib import closing

import pytest

from kvservice.dispatch.limits.index_writers import IndexWriters
from kvservice.search.content import Index
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.document_clients import DocumentClient, DocumentLedger
from kvservice.simulation.sharded_world import ShardedWorld
from kvservice.simulation.thresholds import SMALL_INDEX_VALUES
from kvservice.simulation.world import World
from tests.simulation.planted_bugs import DOCUMENTS, SLOW_QUERIES

pytestmark = pytest.mark.slow


def ledger_after_run(world: World) -> DocumentLedger:
    with closing(world):
        world.run(1.0)
    return next(client.ledger for client in world.clients if isinstance(client, DocumentClient))


def test_queries_that_wait_and_pause_are_linearizable_and_a_seed_repeats_them() -> None:
    small = tuple((name, values[-1]) for name, values in SMALL_INDEX_VALUES.items())
    first, second = (World(0, DOCUMENTS._replace(thresholds=small, entry_pause_us=200)) for _ in range(2))
    assert ledger_after_run(first).queries == ledger_after_run(second).queries > 20
    assert first.events() == second.events()


def test_simulated_writes_overtake_queries_and_wait_for_their_index(monkeypatch: pytest.MonkeyPatch) -> None:
    counts: Counter[str] = Counter()
    store, hold = Index.store, IndexWriters.hold

    def counting_store(index, *arguments):
        if index.open_views:
            counts["rows stored during a query"] += 1
        return store(index, *arguments)

    def counting_hold(*arguments):
        counts["held writes"] += 1
        hold(*arguments)

    monkeypatch.setattr(Index, "store", counting_store)
    monkeypatch.setattr(IndexWriters, "hold", counting_hold)
    # Any change of the product changes what a seed does, so further seeds make up for an uneventful one.
    for seed in range(10):
        ledger_after_run(World(seed, SLOW_QUERIES))
        if counts["rows stored during a query"] >= 30 and counts["held writes"] >= 10:
            return
    pytest.fail(f"too few events: {counts}")


@pytest.mark.nightly
def test_documents_are_linearizable_while_slots_move() -> None:
    assert (
        ledger_after_run(ShardedWorld(0, Conditions(shards=2, document_clients=3, pause_us=300_000))).acknowledged > 20
    )
