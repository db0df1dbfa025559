"""A removed node detects its removal and reports it. It serves again once it is a member and hears from a leader."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from kvservice.cluster.errors import Removed
from kvservice.cluster.liveness import PeerLiveness
from kvservice.cluster.members import Addresses, Members
from kvservice.cluster.removal import ASK_TICKS, DISCONNECT_TICKS, EARLY_TICKS, Removal
from kvservice.cluster.view import GroupView
from kvservice.dispatch.execution.divergence import Agreement
from kvservice.errors import Loading
from replication.core.membership import Configuration
from replication.node import Node


class Setting:
    """A Removal with mocks for the node and its replica."""

    def __init__(self) -> None:
        self.disconnects: list[bool] = []
        self.replica: Any = SimpleNamespace(status=SimpleNamespace(refusal=None, on_removed=[self.disconnects.append]))
        self.members = Members("n1", Addresses("n1:7401"), "c1")
        self.members.configuration_changed(Configuration(("n1", "n2", "n3")), 5)
        self.node: Any = SimpleNamespace(leader_id=None, raft=SimpleNamespace(is_removed=False))
        self.node.set_removed = lambda: Node.set_removed(self.node)
        self.asked = 0
        self.removal = Removal(self.replica.status, self.members, self._ask)

    def _ask(self) -> None:
        self.asked += 1

    def tick(self, count: int) -> None:
        for _ in range(count):
            self.removal.passed(self.node, 1)


@pytest.fixture
def setting() -> Setting:
    return Setting()


def test_node_asks_peers_whether_it_was_removed_only_while_it_has_no_leader(setting: Setting) -> None:
    setting.tick(ASK_TICKS - 1)
    setting.node.leader_id = "n2"
    setting.tick(ASK_TICKS)
    setting.node.leader_id = None
    setting.tick(EARLY_TICKS[0] - 1)
    assert (setting.asked, setting.removal.ticks_until_due) == (0, 1)
    setting.tick(1)
    assert setting.asked == 1
    setting.tick(2 * ASK_TICKS)
    assert setting.asked == len(EARLY_TICKS) + 2


def test_removed_node_rejects_clients_and_stops_polling_peers(setting: Setting) -> None:
    setting.removal.answered(setting.node, is_removed=True)
    setting.removal.answered(setting.node, is_removed=True)
    assert setting.removal.is_removed
    assert isinstance(setting.replica.status.refusal, Removed)
    assert setting.removal.refusal is setting.replica.status.refusal
    divergence = SimpleNamespace(agreement=Agreement.EQUAL)
    assert (
        GroupView(
            Mock(), setting.replica.status, divergence, setting.members, PeerLiveness(lambda _peer: False)
        ).agreement
        == "unknown"
    )
    assert setting.node.raft.is_removed
    setting.tick(2 * ASK_TICKS)
    assert setting.asked == 0
    assert setting.disconnects == [False] + [True] * (2 * ASK_TICKS // DISCONNECT_TICKS)


def test_node_ignores_removal_report_from_peers_while_it_has_leader(setting: Setting) -> None:
    setting.node.leader_id = "n2"
    setting.removal.answered(setting.node, is_removed=True)
    setting.node.leader_id = None
    setting.removal.answered(setting.node, is_removed=False)
    assert not setting.removal.is_removed
    assert setting.replica.status.refusal is None


def test_removed_node_serves_again_once_it_has_leader_and_is_member_again(setting: Setting) -> None:
    setting.members.configuration_changed(Configuration(("n2", "n3")), 6)
    setting.removal.answered(setting.node, is_removed=True)
    setting.node.leader_id = "n2"
    setting.tick(1)
    assert isinstance(setting.replica.status.refusal, Removed), "it has yet to catch up with its coming back"
    setting.members.configuration_changed(Configuration(("n2", "n3"), learners=("n1",)), 9)
    setting.tick(1)
    assert not setting.removal.is_removed
    assert setting.replica.status.refusal is None


def test_node_loading_its_data_keeps_returning_loading_error_when_removed_and_added_again(setting: Setting) -> None:
    loading = setting.replica.status.refusal = Loading()
    setting.removal.answered(setting.node, is_removed=True)
    assert setting.replica.status.refusal is loading
    setting.node.leader_id = "n2"
    setting.tick(1)
    assert setting.replica.status.refusal is loading
