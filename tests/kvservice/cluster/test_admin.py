"""Tests of membership changes and leadership transfer on a mock node: rejections, waiting and reported errors."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest

from kvservice.cluster import admin as module
from kvservice.cluster.admin import Administration, successor_of
from kvservice.cluster.caught_up import ROUND_SECONDS, CatchUpRounds
from kvservice.cluster.errors import (
    ChangeInProgress,
    ChangeRefused,
    NotCaughtUp,
    NotTheLeader,
    QuorumAtRisk,
    TransferFailed,
)
from kvservice.cluster.errors import UnknownMember as UnknownMemberError
from kvservice.cluster.members import Addresses, Members
from kvservice.errors import CommitTimeout, LeadershipLost, NotAppliedError, Overloaded, ShuttingDown
from kvservice.settings.config import Config
from replication import errors as replication_errors
from replication.core.membership import (
    ADD_LEARNER,
    CHANGE_ADDRESS,
    PROMOTE,
    REMOVE,
    Change,
    Configuration,
    Refusal,
)
from replication.core.membership import ChangeRefused as CoreRefused
from replication.core.messages import EntryKind
from replication.core.progress import Progress
from replication.node import Node

Done = Callable[[Exception | None], None]
ADDRESSES = {name: f"{name}:7401" for name in ("n1", "n2", "n3", "n4")}
FOUR = Configuration(("n1", "n2", "n3"), learners=("n4",), addresses=ADDRESSES)


class StandIn:
    """A mock leader of three voters and a learner. The test decides the outcome of its changes."""

    def __init__(self) -> None:
        self.is_leader = True
        self.leader_id: str | None = "n1"
        self.term = 3
        self.commit_index = self.applied_index = 10
        self.changes: list[Change] = []
        self.outcome: Exception | None = None
        self.is_silent = False
        self.transfers: list[str] = []
        self.refusal: Exception | None = None
        """The error that the next transfer or proposal raises."""
        self.proposed: list[tuple[int, bytes, int]] = []
        progress = {name: self._progress(name) for name in ("n2", "n3", "n4")}
        self.raft = SimpleNamespace(progress=progress, configuration=FOUR, unfit=(), behind=())
        self.raft.log, self.raft.pending_configuration_index = SimpleNamespace(applied=10), 5

    @staticmethod
    def _progress(name: str) -> Progress:
        progress = Progress(1, 1, 1, recent_active=True)
        progress.match = {"n2": 10, "n3": 9, "n4": 10}.get(name, 10)
        return progress

    def change(self, changes: list[Change], done: Done) -> None:
        self.changes += changes
        if not self.is_silent:
            done(self.outcome)

    def propose(self, kind: int, payload: bytes, batch: object) -> int:
        if self.refusal is not None:
            raise self.refusal
        self.proposed.append((kind, payload, self.commit_index + 1))
        asyncio.get_running_loop().call_later(0.02, self._commit)
        return self.commit_index + 1

    def _commit(self) -> None:
        self.commit_index = self.applied_index = self.commit_index + 1

    def transfer(self, to: str) -> None:
        if self.refusal is not None:
            raise self.refusal
        self.transfers.append(to)
        if not self.is_silent:
            self.leader_id, self.is_leader = to, False


class Setting:
    """A mock node and its Administration."""

    def __init__(self) -> None:
        self.node = StandIn()
        self.members = Members("n1", Addresses("n1:7401", grpc="n1:7400"))
        self.members.configuration_changed(FOUR, 5)
        self.members.met("n2", Addresses("n2:7401", "n2:6379", "n2:7400"))
        self.applied = {"n4": 10}
        self.members.applied_by = self.applied.__getitem__
        self.admin = Administration(Config(cluster_secret_optional=True), self.members, lambda: cast(Node, self.node))


@pytest.fixture
def setting(monkeypatch: pytest.MonkeyPatch) -> Setting:
    for name in ("CATCH_UP_SECONDS", "COMMIT_SECONDS", "TRANSFER_SECONDS", "ANSWER_SECONDS"):
        monkeypatch.setattr(module, name, 0.05)
    return Setting()


async def test_adding_member_makes_new_node_a_learner_or_updates_address_of_inactive_member(setting: Setting) -> None:
    await setting.admin.add("n5", "n5:7401")
    await setting.admin.add("n2", "n2:7401")
    setting.node.raft.progress["n2"].recent_active = False
    await setting.admin.add("n2", "elsewhere:7401")
    assert setting.node.changes == [
        Change(ADD_LEARNER, "n5", "n5:7401"),
        Change(CHANGE_ADDRESS, "n2", "elsewhere:7401"),
    ]


@pytest.mark.parametrize(
    ("name", "address", "told"),
    [
        ("n5", "n2:7401", "n2 is at n2:7401: remove it first, or name another address"),
        ("n2", "n3:7401", "n3 is at n3:7401: remove it first, or name another address"),
        ("n1", "n9:7401", "n1 answers at n1:7401: stop it first, or start it with advertise_peer_addr = n9:7401"),
        ("n4", "n9:7401", "n4 answers at n4:7401: stop it first, or start it with advertise_peer_addr = n9:7401"),
    ],
)
async def test_adding_member_is_rejected_if_address_is_taken_or_member_is_active_at_another_address(
    setting: Setting, name: str, address: str, told: str
) -> None:
    with pytest.raises(ChangeRefused, match=f"^{told}$"):
        await setting.admin.add(name, address)
    assert setting.node.changes == []


async def test_adding_active_member_again_is_accepted_with_new_address_that_it_advertises(setting: Setting) -> None:
    setting.members.met("n2", Addresses("host2:7401"))
    await setting.admin.add("n2", "host2:7401")
    setting.members.own = Addresses("host1:7401")
    await setting.admin.add("n1", "host1:7401")
    assert setting.node.changes == [Change(CHANGE_ADDRESS, name, f"host{name[1]}:7401") for name in ("n2", "n1")]


async def test_learner_is_promoted_only_after_it_has_caught_up(setting: Setting) -> None:
    await setting.admin.promote("n2")
    assert setting.node.changes == []
    await setting.admin.promote("n4")
    assert setting.node.changes == [Change(PROMOTE, "n4")]
    setting.node.raft.progress["n4"].match = 9
    with pytest.raises(NotCaughtUp, match=r"n4 has applied 9 of 11 entries after .* s; try again"):
        await setting.admin.promote("n4", 0.05)
    setting.members.problems["n4"] = "connection refused"
    with pytest.raises(NotCaughtUp, match="it is not reached at n4:7401: connection refused"):
        await setting.admin.promote("n4", 0.05)


async def test_learner_that_has_stored_the_log_is_promoted_only_once_it_has_applied_it(setting: Setting) -> None:
    setting.applied["n4"] = 3
    with pytest.raises(NotCaughtUp, match="n4 has applied 3 of 10 entries"):
        await setting.admin.promote("n4", 0.05)
    assert setting.node.changes == []


async def test_promote_waits_for_an_automatic_promotion_that_is_under_way(setting: Setting) -> None:
    def applied() -> None:
        setting.node.raft.log.applied = 11
        setting.members.configuration_changed(Configuration(tuple(ADDRESSES), addresses=ADDRESSES), 11)

    setting.node.raft.pending_configuration_index = 11
    asyncio.get_running_loop().call_soon(applied)
    await setting.admin.promote("n4")
    assert setting.node.changes == []
    assert len(setting.node.proposed) == 1


def test_learner_that_reaches_the_goal_after_its_round_needs_the_next_goal(setting: Setting) -> None:
    rounds = CatchUpRounds(cast(Node, setting.node), setting.members.applied_by, 0)
    setting.node.applied_index = setting.node.raft.progress["n4"].match = 20
    rounds.advance(ROUND_SECONDS / 2)
    assert rounds.has_caught_up("n4")
    rounds.advance(ROUND_SECONDS)
    assert not rounds.has_caught_up("n4")
    setting.applied["n4"] = 20
    assert rounds.has_caught_up("n4")
    setting.node.raft.progress["n4"].recent_active = False
    assert not rounds.has_caught_up("n4")


async def test_add_member_is_rejected_when_leader_advertises_wildcard_address(setting: Setting) -> None:
    setting.members.own = Addresses("0.0.0.0:7401")
    with pytest.raises(ChangeRefused, match=r"this one is at 0\.0\.0\.0:7401: start it with advertise_peer_addr"):
        await setting.admin.add("n5", "n5:7401")
    assert setting.node.changes == []


async def test_membership_change_returns_only_once_a_noop_entry_after_it_is_committed(
    setting: Setting,
) -> None:
    await setting.admin.add("n5", "n5:7401")
    assert setting.node.proposed == [(EntryKind.NOOP, b"", 11)]
    assert setting.node.commit_index == 11
    setting.node.refusal = replication_errors.NotLeading("n2")
    await setting.admin.add("n6", "n6:7401")
    assert setting.node.changes == [Change(ADD_LEARNER, name, f"{name}:7401") for name in ("n5", "n6")]


async def test_remove_member_requires_active_majority_of_remaining_voters_unless_forced(setting: Setting) -> None:
    await setting.admin.remove("n3")
    setting.node.raft.progress["n2"].recent_active = False
    with pytest.raises(QuorumAtRisk, match="without n3, 1 of 2 voters would answer"):
        await setting.admin.remove("n3")
    await setting.admin.remove("n3", is_forced=True)
    assert setting.node.changes == [Change(REMOVE, "n3")] * 2


async def test_removing_leader_transfers_leadership_first_and_redirects_to_successor(setting: Setting) -> None:
    with pytest.raises(NotTheLeader) as refused:
        await setting.admin.remove("n1")
    assert setting.node.transfers == ["n2"]
    assert setting.node.changes == []
    assert refused.value.metadata == {"leader": "n2", "leader_grpc_address": "n2:7400"}


async def test_leadership_transfer_goes_to_named_voter_and_rejects_learner(setting: Setting) -> None:
    assert await setting.admin.transfer("n1") == "n1"
    with pytest.raises(ChangeRefused, match="n4: a learner, not a voter"):
        await setting.admin.transfer("n4")
    assert await setting.admin.transfer("n3") == "n3"
    assert setting.node.transfers == ["n3"]


@pytest.mark.parametrize("gives_up", [True, False])
async def test_failed_leadership_transfer_reports_current_leader(setting: Setting, gives_up: bool) -> None:
    setting.node.is_silent = True
    setting.node.raft.transferee = None if gives_up else "n2"
    with pytest.raises(TransferFailed, match="n2 did not take over; n1 leads"):
        await setting.admin.transfer("")


async def test_leadership_transfer_to_unresponsive_voter_is_rejected(setting: Setting) -> None:
    setting.node.raft.progress["n3"].recent_active = False
    with pytest.raises(TransferFailed, match="n3 does not answer; n1 leads"):
        await setting.admin.transfer("n3")
    assert setting.node.transfers == []


async def test_leadership_transfer_on_deposed_leader_redirects_to_new_leader(setting: Setting) -> None:
    setting.node.refusal = replication_errors.NotLeading("n2")
    with pytest.raises(NotTheLeader, match="ask the leader, n2 at n2:7400"):
        await setting.admin.transfer("n2")


async def test_membership_change_on_follower_fails_and_names_leader(setting: Setting) -> None:
    setting.node.is_leader, setting.node.leader_id = False, "n2"
    with pytest.raises(NotTheLeader, match="ask the leader, n2 at n2:7400"):
        await setting.admin.add("n5", "n5:1")
    setting.node.leader_id = None
    with pytest.raises(NotTheLeader, match="knows no leader; nothing was changed"):
        await setting.admin.remove("n2")


@pytest.mark.parametrize("call", ["promote", "remove", "transfer"])
async def test_promoting_removing_or_transferring_leadership_to_unknown_member_is_rejected(
    setting: Setting, call: str
) -> None:
    with pytest.raises(UnknownMemberError, match="'n9' is not a member; members are n1, n2, n3, n4"):
        await getattr(setting.admin, call)("n9")


@pytest.mark.parametrize(
    ("outcome", "told"),
    [
        (CoreRefused(Refusal.ALREADY_JOINT), ChangeInProgress),
        (CoreRefused(Refusal.CHANGE_UNDER_WAY), ChangeInProgress),
        (CoreRefused(Refusal.TOO_MANY_MEMBERS, "n5"), ChangeRefused),
        (replication_errors.NotLeading("n2"), NotTheLeader),
        (replication_errors.Overloaded(), Overloaded),
        (replication_errors.Stopped(), ShuttingDown),
        (replication_errors.NotApplied(7, 3), NotAppliedError),
        (replication_errors.OutcomeUnknown(7, 3, "time"), LeadershipLost),
    ],
)
async def test_raft_errors_of_membership_change_are_translated_to_service_errors(
    setting: Setting, outcome: Exception, told: type[Exception]
) -> None:
    setting.node.outcome = outcome
    with pytest.raises(told):
        await setting.admin.add("n5", "n5:1")


async def test_membership_change_not_committed_in_time_is_reported_as_possibly_applied(setting: Setting) -> None:
    setting.node.is_silent = True
    with pytest.raises(CommitTimeout, match="may still be"):
        await setting.admin.add("n5", "n5:1")


def test_leadership_successor_is_most_up_to_date_responsive_voter() -> None:
    setting = Setting()
    progress: dict[str, Any] = setting.node.raft.progress
    assert successor_of(setting.members, setting.node.raft) == "n2"
    progress["n2"].recent_active = False
    assert successor_of(setting.members, setting.node.raft) == "n3"
    progress["n3"].recent_active = False
    assert successor_of(setting.members, setting.node.raft) == ""


def test_member_list_keeps_advertised_addresses_and_forgets_removed_members() -> None:
    members = Setting().members
    assert members.addresses_of("n2") == Addresses("n2:7401", "n2:6379", "n2:7400")
    members.met("n2", Addresses("other:1", "", "n2:7500"))
    assert members.addresses_of("n2") == Addresses("n2:7401", "n2:6379", "n2:7500")
    members.met("n9", Addresses("n9:1", "n9:2", "n9:3"))
    assert [row.name for row in members.rows()] == ["n1", "n2", "n3", "n4"]
    assert [row.is_voter for row in members.rows()] == [True, True, True, False]
    members.configuration_changed(Configuration(("n1",), addresses={"n1": "n1:7401"}), 9)
    members.configuration_changed(FOUR, 12)
    assert members.addresses_of("n2") == Addresses("n2:7401")
