"""Under faults, an import applies each batch once, and keeps its keys from expiring and other clients from writing."""

import pytest

from kvservice.keyspace.database import Clock
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.importers import RULE, Restorer
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.world import World
from replication.feature_level import NEWEST_LEVEL

IMPORTING = Conditions(
    3, ("transfer", "kill", "partition", "snapshot"), 700_000, 100_000,
    first_level=NEWEST_LEVEL, fault_seconds=20, imports=True,
)  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("has_fronts", [False, True])
def test_import_completes_under_simulated_faults(has_fronts: bool) -> None:
    world = World(1 + has_fronts, IMPORTING._replace(fronts=has_fronts))
    world.run(1.0)
    assert world.importer is not None
    assert world.importer.has_ended


@pytest.mark.nightly
@pytest.mark.uncompiled
def test_simulator_detects_key_that_expires_during_import(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Clock, "is_due", lambda clock, expiry_ms: expiry_ms <= clock.now_ms)
    with pytest.raises(RuleBroken, match=f"^{RULE}:"):
        World(1, IMPORTING).run(1.0)


@pytest.mark.slow
def test_collection_that_is_imported_in_pieces_appears_whole_under_simulated_faults() -> None:
    world = World(3, IMPORTING._replace(imports=False, restores=True, fault_seconds=10))
    world.run(1.0)
    assert any(isinstance(client, Restorer) and client.stored for client in world.clients)
