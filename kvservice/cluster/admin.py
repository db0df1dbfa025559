"""Membership changes and leadership transfers. They run on the leader, one at a time.

A new member is a learner until it has caught up (cluster/caught_up), and is then promoted here or by cluster/promotion.
A call returns once its entry is applied on this node and a majority of the new configuration knows of the commit.

Guarantees: a call that raises NotAppliedError changed nothing; one that raises OutcomeUnknownError may have. A removal
that would leave no responsive majority is refused unless it is forced.
Leaves to the caller: finding the leader (``NotTheLeader`` names it), and decoding requests (kvservice/grpc/cluster).
Reference: Raft thesis, chapter 4.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from kvservice.cluster.addresses import can_be_dialed
from kvservice.cluster.caught_up import CatchUpRounds
from kvservice.cluster.errors import (
    ChangeInProgress,
    ChangeRefused,
    NotCaughtUp,
    NotTheLeader,
    QuorumAtRisk,
    TransferFailed,
    UnknownMember,
)
from kvservice.cluster.members import Members
from kvservice.cluster.peer_access import refusal_of_addresses
from kvservice.cluster.priority import is_changing
from kvservice.dispatch.batch import Batch
from kvservice.errors import CommitTimeout, LeadershipLost, NotAppliedError, Overloaded, RedanError, ShuttingDown
from kvservice.settings.config import Config
from replication import errors as replication_errors
from replication.core import membership
from replication.core.membership import Change, ChangeKind, Refusal
from replication.core.messages import EntryKind
from replication.core.raft import Raft
from replication.errors import ReplicationError
from replication.node import Node

POLL_SECONDS: Final = 0.01
CATCH_UP_SECONDS: Final = 30.0
COMMIT_SECONDS: Final = 10.0
TRANSFER_SECONDS: Final = 15.0
"""Up to seven syncs of 2 s. A transfer that the leader gives up ends sooner."""
ANSWER_SECONDS: Final = 1.0
_PASSING: Final = (Refusal.ALREADY_JOINT, Refusal.CHANGE_UNDER_WAY, Refusal.NO_MEMBERS)
"""Temporary refusals, which the caller may retry."""


class Administration:
    """Carries out membership changes and leadership transfers on one node."""

    def __init__(self, config: Config, members: Members, node: Callable[[], Node]) -> None:
        self._config = config
        self._members = members
        self._node = node
        """A getter, because the Raft node is created after the gRPC services."""

    async def add(self, name: str, peer_address: str) -> None:
        """Add a node as a learner, or change the address of a member that has moved."""
        if refusal := await refusal_of_addresses(self._config, [peer_address]):
            raise ChangeRefused(refusal)
        node = self._leading()
        if name in self._members and self._members.configuration.addresses.get(name) == peer_address:
            return
        self._check_address(node, name, peer_address)
        if not can_be_dialed(self._members.own.peer):
            raise ChangeRefused(
                f"other nodes would be told that this one is at {self._members.own.peer}: start it with "
                "advertise_peer_addr first"
            )
        kind = ChangeKind.CHANGE_ADDRESS if name in self._members else ChangeKind.ADD_LEARNER
        await self._change(node, Change(kind, name, peer_address))

    async def promote(self, name: str, catch_up_seconds: float = CATCH_UP_SECONDS) -> None:
        """Give a learner a vote, once it has caught up."""
        node = self._leading()
        self._require_member(name)
        if self._has_vote(name):
            return
        self._require_sound(name)
        await self._until_caught_up(node, name, catch_up_seconds)
        # The automatic promotion may have come first, or be under way.
        await _until(lambda: not node.is_leader or not is_changing(node.raft), COMMIT_SECONDS)
        if self._has_vote(name):
            await self._until_known(node)
        else:
            self._require_sound(name)
            await self._change(node, Change(ChangeKind.PROMOTE, name))

    async def remove(self, name: str, *, is_forced: bool = False) -> None:
        """Remove a member. Asked to remove itself, the leader transfers leadership and raises NotTheLeader."""
        node = self._leading()
        self._require_member(name)
        voters = [voter for voter in self._members.configuration.voters if voter != name]
        if not voters:
            raise ChangeRefused(f"{name}: {Refusal.LAST_VOTER.value}")

        def answering() -> int:
            return sum(voter == self._members.name or self._is_active(node, voter) for voter in voters)

        # Wait briefly: a newly elected leader has not heard from every follower yet.
        if not is_forced and not await _until(lambda: answering() > len(voters) // 2, ANSWER_SECONDS):
            raise QuorumAtRisk(
                f"without {name}, {answering()} of {len(voters)} voters would answer, which is not a majority; "
                "bring the others back first, or force it"
            )
        if name == self._members.name:
            leader = await self.transfer("")
            raise NotTheLeader(leader, self._members.addresses_of(leader).grpc)
        await self._change(node, Change(ChangeKind.REMOVE, name))

    async def transfer(self, to: str) -> str:
        """Transfer leadership to ``to``, or to the best successor if it is ""; return the new leader's name."""
        node = self._leading()
        target = to or successor_of(self._members, node.raft)
        if not target:
            raise ChangeRefused("no other voter is reachable")
        self._require_member(target)
        if target not in self._members.configuration.voters:
            raise ChangeRefused(f"{target}: {Refusal.NOT_A_VOTER.value}")
        if target == self._members.name:
            return target
        self._require_sound(target)
        # Commands wait during a transfer, so do not start one to an unresponsive member.
        if not await _until(lambda: self._is_active(node, target), ANSWER_SECONDS):
            raise TransferFailed(f"{target} does not answer; {self._leads(node)}")
        try:
            node.transfer(target)
        except (ReplicationError, ValueError) as error:
            raise self._translated(error) from error

        def is_over() -> bool:
            return node.raft.transferee is None if node.is_leader else node.leader_id is not None

        await _until(is_over, TRANSFER_SECONDS)
        if node.leader_id != target:
            raise TransferFailed(f"{target} did not take over; {self._leads(node)}")
        return target

    def keep(self, leader: str) -> str:
        """Let an operator's choice outweigh priorities for a while; return the voter of highest priority above it."""
        members = self._members
        members.keep_leader()
        preferred = max((leader, *members.configuration.voters), key=members.priority_of)
        return "" if preferred == leader else preferred

    def _leads(self, node: Node) -> str:
        return f"{node.leader_id} leads" if node.leader_id else "nobody leads now"

    def _leading(self) -> Node:
        """Return the node if it leads. Raise NotTheLeader."""
        node = self._node()
        if not node.is_leader:
            leader = node.leader_id or ""
            raise NotTheLeader(leader, self._members.addresses_of(leader).grpc if leader else "")
        return node

    def _require_member(self, name: str) -> None:
        if name not in self._members:
            raise UnknownMember(
                f"'{name}' is not a member; members are {', '.join(self._members.configuration.members)}"
            )

    def _has_vote(self, name: str) -> bool:
        configuration = self._members.configuration
        return configuration.is_voter(name) and not configuration.is_joint

    def _require_sound(self, name: str) -> None:
        if self._members.is_contained(name):
            raise ChangeRefused(f"the data of {name} has diverged; repair it first")

    def _check_address(self, node: Node, name: str, address: str) -> None:
        """Raise ChangeRefused if another member has the address, or if this member still responds at its old one."""
        members = self._members
        for other in members.configuration.members:
            if other != name and members.addresses_of(other).peer == address:
                raise ChangeRefused(f"{other} is at {address}: remove it first, or name another address")
        present = members.configuration.addresses.get(name)
        # An address that the member advertises itself is no typo. This is how a host name replaces an IP address.
        if present is None or address == members.announced_by(name):
            return
        if name == members.name or self._is_active(node, name):
            raise ChangeRefused(
                f"{name} answers at {present}: stop it first, or start it with advertise_peer_addr = {address}"
            )

    def _is_active(self, node: Node, name: str) -> bool:
        progress = node.raft.progress.get(name)
        return progress is not None and progress.is_active

    async def _until_caught_up(self, node: Node, name: str, seconds: float) -> None:
        now_s = asyncio.get_running_loop().time
        rounds = CatchUpRounds(node, self._members.applied_by, now_s())

        def poll() -> bool:
            rounds.advance(now_s())
            return not node.is_leader or self._members.configuration.is_voter(name) or rounds.has_caught_up(name)

        if not await _until(poll, seconds):
            problem = self._members.problems.get(name, "")
            why = f"it is not reached at {self._members.addresses_of(name).peer}: {problem}" if problem else "try again"
            applied = f"{rounds.reached_by(name)} of {rounds.goal} entries"
            raise NotCaughtUp(f"{name} has applied {applied} after {seconds:.0f} s; {why}")
        self._leading()

    async def _change(self, node: Node, change: Change) -> None:
        outcome: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()

        def done(error: Exception | None) -> None:
            if not outcome.done():
                outcome.set_result(error)

        try:
            node.change([change], done)
            error = await asyncio.wait_for(outcome, COMMIT_SECONDS)
        except TimeoutError:
            raise CommitTimeout("the change is not committed yet, and may still be; check the member list") from None
        except Exception as refused:
            error = refused
        if error is not None:
            raise self._translated(error) from error
        await self._until_known(node)

    async def _until_known(self, node: Node) -> None:
        """Commit a no-op entry, so that a majority of the new members learns that the change is committed.

        Until they do, elections use the old configuration. If one of two old voters failed, the other would wait for it
        for ever, although a third voter has just been promoted.
        """
        try:
            index = node.propose(EntryKind.NOOP, b"", Batch())
        except ReplicationError:
            return  # The change is committed, and the next leader knows that or will find out.
        await _until(lambda: node.commit_index >= index or not node.is_leader, COMMIT_SECONDS)

    def _translated(self, error: Exception) -> RedanError:
        """Map an error of the Raft node or core to the error that the caller gets."""
        match error:
            case RedanError():
                return error
            case membership.ChangeRefused() if error.reason in _PASSING:
                return ChangeInProgress(str(error))
            case membership.ChangeRefused():
                return ChangeRefused(str(error))
            case replication_errors.NotLeading():
                leader = error.leader or ""
                return NotTheLeader(leader, self._members.addresses_of(leader).grpc if leader else "")
            case replication_errors.Overloaded():
                return Overloaded()
            case replication_errors.Stopped():
                return ShuttingDown()
            case replication_errors.NotApplied():
                return NotAppliedError("another leader took over before the change was committed; it was not made")
            case replication_errors.OutcomeUnknown():
                return LeadershipLost("leadership moved meanwhile; whether the change was made, the members will show")
            case ValueError():
                return ChangeInProgress(str(error))
        raise error


def successor_of(members: Members, raft: Raft) -> str:
    """Return the best other voter that responds and is not contained; "" if there is none."""
    return members.successor(raft, members.is_contained)


async def _until(condition: Callable[[], bool], seconds: float) -> bool:
    """Poll a condition every POLL_SECONDS; return False on timeout."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    while not condition():
        if loop.time() >= deadline:
            return False
        await asyncio.sleep(POLL_SECONDS)
    return True
