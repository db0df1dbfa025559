"""The conditions that ordinary simulator seeds choose, and the checks that apply to every run."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest

from kvservice.commands.base import range_replies, sliced_reads
from kvservice.dispatch.connections import Connections
from kvservice.gateway.gate import Gate
from kvservice.node.commands.registry import TABLE
from kvservice.observability.logs import Event, Log
from kvservice.simulation.conditions import ANY, Conditions
from kvservice.simulation.queues import Queue
from kvservice.simulation.report import simulate
from kvservice.simulation.seeds import conditions_of
from kvservice.simulation.state import SimulatedState
from kvservice.simulation.thresholds import SMALL_INDEX_VALUES, SMALL_VALUES, replaced
from kvservice.state_machine.machine import Machine


def test_simulator_seeds_vary_every_simulation_setting_and_server_limit():
    drawn = [conditions_of(seed) for seed in range(200)]
    unused = {name for name, usual in ANY._asdict().items() if all(getattr(each, name) == usual for each in drawn)}
    drawn_by_the_world = {"nodes", "fault_mean_us", "fault_seconds", "pause_us", "first_level"}
    # Imports have runs of their own (test_imports.py), because the models of most clients do not know READONLY.
    # So do drainers (test_drained_lists.py), whose limits on replies are too small for the other clients.
    assert unused == drawn_by_the_world | {"shards", "adopts", "keyless_clients", "imports", "restores", "drainers"}
    assert {name for each in drawn for name, _ in each.thresholds} == {*SMALL_VALUES, *SMALL_INDEX_VALUES}


def test_constants_overridden_by_simulator_change_in_every_module_and_are_restored_afterwards():
    usual = sliced_reads.LONG_FROM
    with replaced((name, 7) for name in SMALL_VALUES):
        assert sliced_reads.LONG_FROM == range_replies.LONG_FROM == 7
    assert sliced_reads.LONG_FROM == range_replies.LONG_FROM == usual


@pytest.mark.parametrize("event", [Event.COMMAND_DEFECT, Event.DEFECT_FOUND, Event.REPLY_FAILED])
def test_logged_internal_error_fails_simulation_even_if_exceptions_are_caught(event, monkeypatch):
    def log_defect(_state):
        with suppress(Exception):
            Log("server").error(event, error="planted")

    monkeypatch.setattr(SimulatedState, "housekeep", log_defect)
    assert simulate(0, 1.0, Conditions(1)).failure.reason.startswith("no internal error")


@pytest.mark.parametrize("owner", [Connections, Gate])
def test_broken_invariant_fails_simulation(owner, monkeypatch):
    is_broken = []

    def check(_self):
        assert not is_broken, "planted"

    monkeypatch.setattr(owner, "check_invariants", check)
    monkeypatch.setattr(SimulatedState, "housekeep", lambda _state: is_broken.append(True))
    assert simulate(0, 1.0, Conditions(3, fronts=True)).failure.reason.startswith("AssertionError: planted")


@pytest.mark.parametrize(("unknown", "is_lost"), [(b"last", False), (b"earlier", True), (b"other", True)])
def test_simulator_tolerates_missing_queue_element_only_if_its_last_pop_may_have_been_applied(unknown, is_lost):
    queue = Queue(b"queue")
    queue.pushed.add(b"1")
    queue.pops[b"1"] = [(5, b"earlier"), (9, b"last")]
    queue.excuses[unknown] = lambda: True
    assert queue.check(Machine(TABLE, 1, Random), 0).startswith("lost") is is_lost
