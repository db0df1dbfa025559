"""Timeouts are extended, up to a limit, for a peer that is known to be busy."""

from __future__ import annotations

import pytest

from replication.core.messages import AppendReply, Heartbeat, HeartbeatReply, Message
from replication.core.raft import Raft, Settings
from tests.harness.lone_raft import established, node

SETTINGS = Settings(pre_vote=False, busy_ticks_max=200)
TIMEOUT = SETTINGS.election_ticks_min
PATIENCE = SETTINGS.busy_ticks_max


def follower() -> Raft:
    raft = node(settings=SETTINGS)
    raft.step("n2", Heartbeat(1, 0, 0))
    return raft


def ticks_with_a_leader(raft: Raft, busy: str, at_most: int = 10 * PATIENCE) -> int:
    for ticks in range(at_most):
        if raft.leader is None:
            return ticks
        raft.tick()
        raft.peer_busy(busy)
    return at_most


def test_each_message_from_busy_leader_extends_time_that_follower_waits_for_it() -> None:
    raft = follower()
    assert ticks_with_a_leader(raft, "n2", PATIENCE) == PATIENCE
    raft.step("n2", Heartbeat(1, 0, 0))
    assert ticks_with_a_leader(raft, "n2") == PATIENCE + TIMEOUT


@pytest.mark.parametrize("message", [HeartbeatReply(1, 0), AppendReply(1, True, 1, 0, 0, 0)])
def test_each_message_from_busy_follower_extends_time_that_leader_waits_for_it(message: Message) -> None:
    raft = established(node(settings=SETTINGS))
    assert ticks_with_a_leader(raft, "n2", PATIENCE) == PATIENCE
    raft.step("n2", message)
    assert ticks_with_a_leader(raft, "n2") == PATIENCE + 2 * TIMEOUT


def test_election_timeout_is_not_extended_because_an_unrelated_node_is_busy() -> None:
    assert ticks_with_a_leader(follower(), "n3") == TIMEOUT
    assert ticks_with_a_leader(established(node(settings=SETTINGS)), "stranger") == 2 * TIMEOUT


def test_follower_considers_leader_late_after_one_and_a_half_heartbeat_intervals() -> None:
    raft = follower()
    raft.count_ticks(15)
    assert raft.overdue_peers() == []
    raft.tick()
    assert raft.overdue_peers() == ["n2"]


def test_leader_considers_silent_follower_late_only_until_election_timeout() -> None:
    raft = established(node(settings=SETTINGS))
    overdue = []
    for _ in range(4 * TIMEOUT):
        raft.tick()
        raft.step("n2", HeartbeatReply(1, 0))
        overdue += raft.overdue_peers()
    assert overdue == ["n3"] * (TIMEOUT - 16)
