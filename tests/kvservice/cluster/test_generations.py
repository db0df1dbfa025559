"""Which generations of a data directory count as forgotten, across starts, renewals and copies."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvservice.cluster import generations
from kvservice.cluster.generations import GenerationCheck
from kvservice.simulation.disk import SimulatedDisk
from kvservice.snapshots.scheduler import EVENT_LOOP
from persistence.data_dir import DataDir
from replication.peer_greeting import GreetingRefused


class Member:
    def __init__(self, name: str) -> None:
        self.name, self.disk, self.failures = name, SimulatedDisk(), []
        self.start(1000)

    def start(self, clock: int) -> None:
        directory = DataDir.open(Path("/data"), self.disk, identity=b"n", make_salt=lambda: bytes(8), lock=False)
        directory.count_start(clock)
        directory.mark_log_created()
        self.node = Mock(is_stopped=False, raft=Mock(is_saving_hard_state=False))
        self.tasks = []
        spawn = lambda work: self.tasks.append(asyncio.ensure_future(work))  # noqa: E731
        self.check = GenerationCheck(directory, self.node, EVENT_LOOP, spawn, self.failures.append)

    async def greet(self, other: Member) -> None:
        other.check.accept(self.name, self.check.greeting(other.name))
        other.check.remember(self.name, self.check.announced)
        await asyncio.gather(*other.tasks)

    async def renew(self) -> None:
        self.check.renew_if_due()
        await asyncio.gather(*self.tasks)


@pytest.mark.parametrize(("renewals", "is_old"), [(0, False), (1, False), (2, True)])
async def test_copy_of_a_running_member_is_old_after_two_renewals(renewals, is_old, monkeypatch) -> None:
    monkeypatch.setattr(generations, "RENEW_SECONDS", 0)
    one, other = Member("n1"), Member("n2")
    copy = one.disk.copy()
    for _ in range(renewals):
        await one.renew()
    await one.greet(other)
    one.disk.put_back(copy)
    one.start(5000)
    other.start(5000)
    await other.greet(one)
    assert one.node.begin_quarantine.called is is_old


@pytest.mark.parametrize("is_changed", [False, True])
async def test_copy_is_old_as_soon_as_the_voters_have_changed(is_changed) -> None:
    one, other = Member("n1"), Member("n2")
    copy = one.disk.copy()
    if is_changed:
        one.node.configuration.voters = ("n1", "n2")
    one.check.renew_if_voters_changed(lambda: other.check.remember("n1", one.check.announced))
    await asyncio.gather(*one.tasks)
    await asyncio.gather(*other.tasks)
    one.disk.put_back(copy)
    one.start(5000)
    await other.greet(one)
    assert one.node.begin_quarantine.called is is_changed


@pytest.mark.parametrize("clock", [1500, 3000], ids=["clock behind", "clock right"])
async def test_old_copy_is_refused_until_its_quarantine_is_durable(clock) -> None:
    one, other = Member("n1"), Member("n2")
    copy = one.disk.copy()
    one.start(2000)
    await one.greet(other)
    one.disk.put_back(copy)
    one.start(clock)
    one.node.raft.is_saving_hard_state = True
    one.check.accept("n2", other.check.greeting("n1"))
    await asyncio.sleep(0)
    with pytest.raises(GreetingRefused, match="old copy"):
        await one.greet(other)
    one.node.raft.is_saving_hard_state = False
    await other.greet(one)
    await one.greet(other)
    assert one.node.begin_quarantine.call_count == 1


async def test_full_disk_delays_storing_a_generation_and_does_not_stop_the_node(monkeypatch) -> None:
    one, other = Member("n1"), Member("n2")

    async def free_space(_seconds: float) -> None:
        other.disk.is_full = False

    monkeypatch.setattr(EVENT_LOOP, "sleep", free_space)
    other.disk.is_full = True
    await one.greet(other)
    assert not other.failures
    other.start(2000)
    assert other.check.greeting("n1").of_receiver == 1000
