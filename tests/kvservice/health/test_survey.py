"""The keyspace survey, which finds the largest keys and the most frequent prefixes."""

import asyncio
import random

import pytest

from kvservice.health import survey
from kvservice.health.answers import Prefix
from kvservice.health.survey import KeyWalk, Survey
from kvservice.keyspace.key_table import BUCKET_KEYS_MAX
from kvservice.node.commands.registry import TABLE
from kvservice.state_machine.machine import Machine


@pytest.fixture
def machine():
    machine = Machine(TABLE, 2, random.Random)
    for number in range(5000):
        machine.databases[0].set(b"job:{one-slot}%d" % number, b"x")
        machine.databases[0].set(b"unique%d:" % number, b"x")
    for number in range(300):
        machine.databases[1].set(b"/config/%d" % number, b"x" * 100 * number)
    return machine


def test_keyspace_analysis_finds_largest_keys_and_frequent_prefixes(machine):
    machine.databases[1].set_until(b"expired", b"x" * 99_999, 5)
    machine.clock.stamp_ms = 5
    walk = KeyWalk(machine)
    while not walk.is_complete:
        walk.step()
    machine.databases[1].delete(b"/config/298")
    found = walk.result()
    assert found.examined == 10_301
    assert [(key.db, key.key) for key in found.big[:2]] == [(1, b"/config/299"), (1, b"/config/297")]
    assert [each for each in found.prefixes if each.keys > 1] == [Prefix(0, b"job:", 5000), Prefix(1, b"/config/", 300)]


@pytest.mark.parametrize("steps", [1, 12])
def test_keyspace_analysis_runs_in_steps_and_survives_flushdb(machine, monkeypatch, steps):
    monkeypatch.setattr(survey, "SLICE_SECONDS", 0)
    walk = KeyWalk(machine)
    for _ in range(steps):
        walk.step()
    assert 0 < walk.result().examined < 10_000
    machine.databases[0].clear()
    while not walk.is_complete:
        walk.step()
    assert {key.db for key in walk.result().big} == {1}


async def test_keyspace_analysis_pauses_when_not_polled_and_resumes_on_next_request(machine, monkeypatch):
    now_s = 0.0
    monkeypatch.setattr(survey, "monotonic", lambda: now_s)
    monkeypatch.setattr(survey, "SLICE_SECONDS", 0)
    monkeypatch.setattr(survey, "WAIT_SECONDS", 0)
    others = asyncio.all_tasks()
    looking = Survey(machine)
    first = await looking.result()
    now_s += survey.LOOK_SECONDS
    [walking] = asyncio.all_tasks() - others
    await walking
    second = await looking.result()
    assert first.examined < second.examined <= 2 * (survey.SLICE_KEYS + BUCKET_KEYS_MAX)
    assert not second.complete
