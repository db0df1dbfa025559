"""A member that has moved gets its advertised address in the configuration, but only if the old one is unusable."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from kvservice.cluster.addresses import AddressUpdater, advertised, can_be_dialed
from kvservice.cluster.members import Addresses, Members
from kvservice.settings.values import HostPort
from replication.core.membership import CHANGE_ADDRESS, Change, Configuration

ADDRESSES = {"n1": "n1:7401", "n2": "n2:7401", "n3": "n3:7401"}


class Setting:
    """The leader of three members, and the addresses at which it reaches the others."""

    def __init__(self) -> None:
        self.members = Members("n1", Addresses("n1:7401"), "c1")
        self.members.configuration_changed(Configuration(("n1", "n2", "n3"), addresses=ADDRESSES), 5)
        self.reached = {"n2": "n2:7401", "n3": "n3:7401"}
        self.changes: list[Change] = []
        plane = SimpleNamespace(reached=lambda: self.reached)
        self.updater = AddressUpdater(self.members, plane.reached)
        self.node: Any = SimpleNamespace(is_leader=True, change=self._change)

    def _change(self, changes: list[Change], done: Callable[[Exception | None], None]) -> None:
        self.changes += changes
        done(None)

    def check(self) -> list[Change]:
        """Run one check, and return the changes that it proposed."""
        self.changes = []
        self.updater.check(self.node)
        return self.changes


@pytest.fixture
def setting() -> Setting:
    return Setting()


def test_leader_proposes_address_change_when_its_own_address_changes(setting: Setting) -> None:
    assert setting.check() == []
    setting.members.own = Addresses("elsewhere:7401")
    assert setting.check() == [Change(CHANGE_ADDRESS, "n1", "elsewhere:7401")]
    setting.members.own = Addresses("0.0.0.0:7401")
    assert setting.check() == []


def test_leader_proposes_address_change_for_member_reached_at_new_address(setting: Setting) -> None:
    setting.reached["n2"] = "elsewhere:7401"
    assert setting.check() == [Change(CHANGE_ADDRESS, "n2", "elsewhere:7401")]


def test_leader_proposes_member_address_changes_one_at_a_time(setting: Setting) -> None:
    setting.reached = {"n2": "elsewhere:7401", "n3": "there:7401"}
    assert [change.name for change in setting.check()] == ["n2"]
    setting.members.configuration_changed(
        Configuration(("n1", "n2", "n3"), addresses={**ADDRESSES, "n2": "elsewhere:7401"}), 6
    )
    assert [change.name for change in setting.check()] == ["n3"]


def test_leader_keeps_address_of_unreachable_or_unmoved_member(setting: Setting) -> None:
    del setting.reached["n3"]
    assert setting.check() == []


def test_follower_and_single_node_propose_no_address_changes(setting: Setting) -> None:
    setting.reached["n2"] = "elsewhere:7401"
    setting.node.is_leader = False
    assert setting.check() == []
    setting.node.is_leader = True
    setting.members.configuration_changed(Configuration(("n1",), addresses={"n1": "n1:1"}), 6)
    assert setting.check() == []


@pytest.mark.parametrize(
    ("chosen", "bound", "peer", "says"),
    [
        (None, HostPort("10.0.0.1", 6379), "n1:7401", "10.0.0.1:6379"),
        (None, HostPort("0.0.0.0", 6379), "n1:7401", "n1:6379"),
        (None, HostPort("::", 6379), "[fd00::1]:7401", "[fd00::1]:6379"),
        (None, HostPort("0.0.0.0", 6379), "0.0.0.0:7401", "0.0.0.0:6379"),
        (HostPort("outside", 16379), HostPort("0.0.0.0", 6379), "n1:7401", "outside:16379"),
    ],
)
def test_advertised_address_uses_peer_host_when_listening_on_wildcard(
    chosen: HostPort | None, bound: HostPort, peer: str, says: str
) -> None:
    assert str(advertised(chosen, bound, peer)) == says


def test_empty_wildcard_and_portless_addresses_cannot_be_dialed() -> None:
    assert can_be_dialed("n1:7401")
    assert not any(map(can_be_dialed, ("", "0.0.0.0:7401", "[::]:7401", "n1:0", "n1")))
