"""A job queue on a stream of Redis 8 has one entry for each job, through failovers, snapshots and an upgrade."""

from __future__ import annotations

import pytest

from kvservice.commands.streams import trimming
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.report import simulate
from kvservice.simulation.stream_jobs import DELIVERY, ONE_ENTRY, Worker
from kvservice.simulation.world import World
from kvservice.structures.idempotence import Idempotence
from tests.simulation.runs import run_until

JOBS = Conditions(3, ("transfer", "kill", "partition", "snapshot"), 700_000, 100_000, stream_workers=3)


def test_stream_job_is_added_once_and_finished_once_under_simulated_faults() -> None:
    world = World(2, JOBS)
    jobs = next(client.jobs for client in world.clients if isinstance(client, Worker))
    run_until(world, 30, lambda: min(jobs.retries, jobs.claims, len(jobs.finished)) > 0)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("owner", "name", "planted", "rule"),
    [
        (Idempotence, "entry_of", lambda *_: None, ONE_ENTRY),
        (Idempotence, "load", lambda *_: None, ""),
        (trimming, "acknowledged", lambda _stream, ids: ids, DELIVERY),
    ],
    ids=["ids are ignored", "a snapshot loses the ids", "ACKED trims pending entries"],
)
def test_simulator_detects_planted_bug_in_stream_job_queue(
    owner: object, name: str, planted: object, rule: str, monkeypatch
) -> None:
    monkeypatch.setattr(owner, name, planted)
    failures = (simulate(seed, 15.0, JOBS).failure for seed in range(1, 20))
    assert next(filter(None, failures)).reason.startswith(rule)
