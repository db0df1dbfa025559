"""The feature level rises once all members support it. A single node reaches the newest level before it serves."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from kvservice.cluster import feature_level as levels
from kvservice.cluster.feature_level import Levels
from kvservice.errors import Loading
from replication.feature_level import NEWEST_LEVEL, OLDEST_LEVEL, OLDEST_SERVING_LEVEL
from replication.peer_greeting import GreetingRefused, NodeIdentity
from tests.kvservice.fake_node import FakeNode, resp

RAISED = resp(f"REDAN.NEEDS.NEWER.VERSION.{NEWEST_LEVEL} {NEWEST_LEVEL}", "REDAN.DATABASES 16")
SERVING = resp(f"REDAN.NEEDS.NEWER.VERSION.{OLDEST_SERVING_LEVEL} {OLDEST_SERVING_LEVEL}", "REDAN.DATABASES 16")


class Setting:
    """The Levels of n1 on the fake node, and the levels that its peers have reported."""

    def __init__(self, **said: int) -> None:
        self.node = FakeNode()
        self.node.machine.reported_level = OLDEST_LEVEL
        self.said = said
        self.databases: dict[str, int] = {}
        self.levels = Levels(
            self.node.replica.config,
            self.node.replica.machine,
            self.node.replica.client,
            lambda peer: self.said[peer],
            lambda peer: self.databases.get(peer, 0),
        )
        self.driver: Any = SimpleNamespace(is_leader=True, is_stopped=False, raft=SimpleNamespace(peers=tuple(said)))

    def check(self) -> list[bytes]:
        """Run one check, commit its proposals, and return everything that was proposed so far."""
        self.levels.check(self.driver)
        self.node.turn()
        self.node.commit()
        return self.node.payloads()


def test_leader_raises_cluster_version_once_after_all_members_support_it() -> None:
    setting = Setting(n2=0, n3=OLDEST_SERVING_LEVEL)
    assert setting.check() == [SERVING], "this one does not wait for n2"
    setting.said["n2"] = NEWEST_LEVEL
    assert setting.check() == [SERVING]
    setting.said["n3"] = NEWEST_LEVEL
    setting.driver.is_leader = False
    assert setting.check() == [SERVING]
    setting.driver.is_leader = True
    both = [SERVING, resp(f"REDAN.NEEDS.NEWER.VERSION.{NEWEST_LEVEL} {NEWEST_LEVEL}")]
    assert setting.check() == both
    assert setting.node.machine.level == NEWEST_LEVEL
    assert setting.check() == both
    setting.said["n2"] = OLDEST_SERVING_LEVEL
    assert setting.check() == both, "it never falls"


def test_cluster_uses_smallest_number_of_databases_configured_on_any_member() -> None:
    setting = Setting(n2=NEWEST_LEVEL, n3=NEWEST_LEVEL)
    counts = []
    for said in ({"n2": 8, "n3": 32}, {"n3": 32}, {"n2": 32, "n3": 32}, {"n2": 32, "n3": 4}):
        setting.databases = said
        setting.check()
        counts.append(setting.node.machine.context.database_count)
    assert counts == [8, 8, 16, 4]


def test_leader_does_not_propose_new_cluster_version_again_while_first_proposal_is_uncommitted() -> None:
    setting = Setting(n2=NEWEST_LEVEL)
    for _ in range(3):
        setting.levels.check(setting.driver)
        setting.node.turn()
    assert setting.node.payloads() == [RAISED]


async def test_single_node_reaches_newest_cluster_version_before_serving() -> None:
    setting = Setting()
    setting.node.replica.status.refusal = Loading()
    settling = asyncio.ensure_future(setting.levels.settle(setting.driver))
    await asyncio.sleep(0)
    setting.node.turn()
    assert not settling.done()
    setting.node.commit()
    await asyncio.wait_for(settling, 10)
    assert setting.node.machine.level == NEWEST_LEVEL


@pytest.mark.parametrize(("said", "told"), [(OLDEST_SERVING_LEVEL, OLDEST_SERVING_LEVEL), (NEWEST_LEVEL, NEWEST_LEVEL)])
async def test_starting_follower_waits_only_until_a_peer_reports_cluster_version(said: int, told: int) -> None:
    setting = Setting(n2=0)
    setting.driver.is_leader = False
    settling = asyncio.ensure_future(setting.levels.settle(setting.driver))
    await asyncio.sleep(0)
    assert not settling.done()
    setting.said["n2"], setting.node.machine.reported_level = said, told
    await asyncio.wait_for(settling, 2)
    assert setting.node.machine.level == told


async def test_starting_member_stops_waiting_for_the_newest_level_after_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(levels, "SETTLE_SECONDS", 0.01)
    setting = Setting(n2=0)
    setting.driver.is_leader = False
    await asyncio.wait_for(setting.levels.settle(setting.driver), 2)
    assert setting.node.machine.level == OLDEST_LEVEL


async def test_follower_of_a_cluster_below_the_serving_level_waits_until_the_level_rises() -> None:
    setting = Setting(n2=OLDEST_SERVING_LEVEL, n3=0)
    setting.driver.is_leader, setting.driver.leader_id = False, "n2"
    setting.node.machine.reported_level = OLDEST_SERVING_LEVEL - 1
    has_polled = asyncio.Event()
    waiting = asyncio.ensure_future(setting.levels.await_serving_level(setting.driver, has_polled.set))
    for _ in range(2):
        has_polled.clear()
        await asyncio.wait_for(has_polled.wait(), 10)
    assert not waiting.done()
    assert setting.check() == []
    setting.node.machine.reported_level = OLDEST_SERVING_LEVEL
    await asyncio.wait_for(waiting, 10)


@pytest.mark.parametrize("announced", range(OLDEST_SERVING_LEVEL))
def test_peer_below_the_serving_level_is_refused_with_the_way_to_upgrade(announced: int) -> None:
    old = NodeIdentity("n2", 1).greeting("n1")
    old.feature_level = announced
    with pytest.raises(GreetingRefused, match=r"n2 runs a version that is too old.* Stop all nodes .* to 0\.7\.0"):
        NodeIdentity("n1", 1).accept(old)


def test_peer_that_holds_the_cluster_below_the_serving_level_is_refused_until_the_cluster_is_higher() -> None:
    ours, theirs = NodeIdentity("n1", 1), NodeIdentity("n2", 1, feature_level_max=OLDEST_SERVING_LEVEL - 1)
    with pytest.raises(GreetingRefused, match=r"n2 holds the cluster at feature level 7.* Finish the held upgrade"):
        ours.accept(theirs.greeting("n1"))
    theirs.cluster_level = lambda: OLDEST_SERVING_LEVEL
    assert ours.accept(theirs.greeting("n1")).name == "n2"


def test_peer_handshake_rejects_and_names_node_too_old_for_cluster_version() -> None:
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
