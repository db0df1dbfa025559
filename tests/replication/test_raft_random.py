"""The Raft core under random schedules: it is safe during any faults, and the nodes agree once the faults end."""

from __future__ import annotations

import pytest

from tests.harness.raft_schedule import SETTINGS, Schedule

STEPS = 1500
SEEDS = range(10)
"""These seeds take a few seconds in total. The long runs are left to the simulator."""


@pytest.mark.parametrize("seed", SEEDS)
def test_three_raft_voters_agree_despite_random_message_loss_and_crashes(seed: int) -> None:
    schedule = Schedule(seed, 3)
    schedule.run(STEPS)
    schedule.heal()


@pytest.mark.parametrize("seed", SEEDS)
def test_five_raft_voters_agree_despite_random_message_loss_and_crashes(seed: int) -> None:
    schedule = Schedule(seed, 5)
    schedule.run(STEPS)
    schedule.heal()


@pytest.mark.parametrize("seed", SEEDS)
def test_random_membership_changes_preserve_committed_entries(seed: int) -> None:
    schedule = Schedule(seed, 3, changes=True)
    schedule.run(STEPS)
    schedule.heal()


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("voters", [3, 5])
def test_random_disk_loss_preserves_committed_entries(seed: int, voters: int) -> None:
    schedule = Schedule(seed, voters, losses=True)
    schedule.run(STEPS)
    schedule.heal()


@pytest.mark.parametrize("seed", SEEDS)
def test_raft_is_safe_without_pre_vote_and_check_quorum(seed: int) -> None:
    schedule = Schedule(seed, 3, settings=SETTINGS._replace(pre_vote=False, check_quorum=False))
    schedule.run(STEPS)
    schedule.heal()


@pytest.mark.parametrize("seed", SEEDS)
def test_raft_is_safe_under_random_membership_changes_starting_from_one_voter(seed: int) -> None:
    schedule = Schedule(seed, 1, changes=True)
    schedule.run(STEPS)
    schedule.heal()
