"""A client that caches what its scripts read learns of every change, through failovers, restarts and snapshots."""

from __future__ import annotations

import pytest

from kvservice.dispatch.forwarding.script_reads import ForwardedReads
from kvservice.simulation.cachers import Cacher
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.report import simulate
from kvservice.simulation.world import World
from tests.simulation.runs import run_until

CACHING = Conditions(3, ("transfer", "kill", "partition", "snapshot"), 700_000, 100_000, cachers=4)


@pytest.mark.slow
def test_client_side_cache_of_script_reads_is_invalidated_under_faults():
    world = World(1, CACHING)
    run_until(
        world, 20, lambda: sum(client.invalidations for client in world.clients if isinstance(client, Cacher)) > 20
    )


@pytest.mark.nightly
def test_simulator_detects_missing_cache_invalidation_for_key_read_by_script_on_follower(monkeypatch):
    monkeypatch.setattr(ForwardedReads, "received", lambda _self, _report: None)
    failure = simulate(1, 15.0, CACHING).failure
    assert failure is not None
    assert failure.reason.startswith("invalidation")
