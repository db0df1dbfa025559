"""The feature level rises when the last member can read more, and a node alone has the newest before it serves."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from kvservice.cluster import feature_level as levels
from kvservice.cluster.feature_level import Levels
from kvservice.errors import Loading
from replication.feature_level import NEWEST_LEVEL, OLDEST_LEVEL
from replication.peer_greeting import GreetingRefused, NodeIdentity
from tests.kvservice.fake_node import Bench, resp

RAISED = resp(f"REDAN.NEEDS.NEWER.VERSION.{NEWEST_LEVEL} {NEWEST_LEVEL}", "REDAN.DATABASES 16")


class Setting:
    """Levels of n1, on a service that a test drives, and what its peers have said."""

    def __init__(self, **said: int) -> None:
        self.bench = Bench()
        self.bench.machine.reported_level = OLDEST_LEVEL
        self.said = said
        self.databases: dict[str, int] = {}
        self.levels = Levels(self.bench.replica, lambda peer: self.said[peer], lambda peer: self.databases.get(peer, 0))
        self.node: Any = SimpleNamespace(is_leader=True, is_stopped=False, raft=SimpleNamespace(peers=tuple(said)))

    def check(self) -> list[bytes]:
        """Look, let happen what follows, and return what was proposed so far."""
        self.levels.check(self.node)
        self.bench.turn()
        self.bench.commit()
        return self.bench.payloads()


def test_the_level_rises_once_when_the_last_member_has_said_that_it_can_read_it() -> None:
    setting = Setting(n2=0, n3=OLDEST_LEVEL)
    assert setting.check() == []
    setting.said["n2"] = NEWEST_LEVEL
    assert setting.check() == []
    setting.said["n3"] = NEWEST_LEVEL
    setting.node.is_leader = False
    assert setting.check() == []
    setting.node.is_leader = True
    assert setting.check() == [RAISED]
    assert setting.bench.machine.level == NEWEST_LEVEL
    assert setting.check() == [RAISED]
    setting.said["n2"] = OLDEST_LEVEL
    assert setting.check() == [RAISED], "it never falls"


def test_the_number_of_databases_follows_the_fewest_that_a_member_has() -> None:
    setting = Setting(n2=NEWEST_LEVEL, n3=NEWEST_LEVEL)
    counts = []
    for said in ({"n2": 8, "n3": 32}, {"n3": 32}, {"n2": 32, "n3": 32}, {"n2": 32, "n3": 4}):
        setting.databases = said
        setting.check()
        counts.append(setting.bench.machine.context.database_count)
    assert counts == [8, 8, 16, 4]


def test_it_is_proposed_once_while_the_entry_is_on_its_way() -> None:
    setting = Setting(n2=NEWEST_LEVEL)
    for _ in range(3):
        setting.levels.check(setting.node)
        setting.bench.turn()
    assert setting.bench.payloads() == [RAISED]


async def test_a_node_alone_has_the_newest_level_before_it_serves() -> None:
    setting = Setting()
    setting.bench.replica.status.refusal = Loading()
    settling = asyncio.ensure_future(setting.levels.settle(setting.node))
    await asyncio.sleep(0)
    setting.bench.turn()
    assert not settling.done()
    setting.bench.commit()
    await asyncio.wait_for(settling, 10)
    assert setting.bench.machine.level == NEWEST_LEVEL


@pytest.mark.parametrize(("said", "told"), [(OLDEST_LEVEL, OLDEST_LEVEL), (NEWEST_LEVEL, NEWEST_LEVEL)])
async def test_a_member_waits_no_longer_than_until_another_has_said_what_to_expect(said: int, told: int) -> None:
    setting = Setting(n2=0)
    setting.node.is_leader = False
    settling = asyncio.ensure_future(setting.levels.settle(setting.node))
    await asyncio.sleep(0)
    assert not settling.done()
    setting.said["n2"], setting.bench.machine.reported_level = said, told
    await asyncio.wait_for(settling, 2)
    assert setting.bench.machine.level == told


async def test_a_member_that_hears_of_nobody_serves_in_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(levels, "SETTLE_SECONDS", 0.01)
    setting = Setting(n2=0)
    await asyncio.wait_for(setting.levels.settle(setting.node), 2)
    assert setting.bench.machine.level == OLDEST_LEVEL


def test_who_cannot_read_the_level_is_refused_by_name_on_either_side() -> None:
    ours, theirs = NodeIdentity("n1", 1), NodeIdentity("n2", 1)
    ours.cluster_level = lambda: NEWEST_LEVEL
    assert ours.accept(theirs.greeting("n1")).feature_level == NEWEST_LEVEL
    old = theirs.greeting("n1")
    old.feature_level = OLDEST_LEVEL
    with pytest.raises(GreetingRefused, match=r"n2 runs a version that is too old.* start n2 with the version that"):
        ours.accept(old)
    newer = theirs.greeting("n1")
    newer.feature_level = newer.cluster_level = NEWEST_LEVEL + 1
    with pytest.raises(GreetingRefused, match="n1 runs a version that is too old"):
        ours.accept(newer)
