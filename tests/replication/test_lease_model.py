"""An exhaustive model of read leases (replication/lease_grants): a holder that may read has every committed entry.

It has three voters, two terms with one write each, and one request for a lease. Node 0 leads term 1. Messages may be
lost, or delayed without bound. There are no clocks: a promise made after the request outlasts the lease, and nothing
can go wrong once the lease has ended. So the model covers only the time until then, in which no such promise ends.

Left out: membership changes, recalls and keys. A node that loses its data keeps its term and log here, because the
quarantine restores what Raft needs of them before the node votes again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from enum import Enum, IntEnum
from typing import Any, NamedTuple

import pytest

NODES = range(3)
Log = frozenset[int]
"""The terms whose writes a log has."""
EMPTY: Log = frozenset()


class Flaw(Enum):
    """Each removes one rule."""

    COMMITS_WITHOUT_HOLDERS = "commits without holders"
    NEW_LEADER_DOES_NOT_WAIT = "new leader does not wait"
    VOTE_REPORTS_NO_PROMISE = "vote reports no promise"
    FORGETS_AT_A_RESTART = "forgets promises at a restart"
    NO_FLOOR = "no floor"
    OUTLIVES_ITS_TERM = "lease outlives its term"
    GRANTS_IN_ANY_TERM = "grants in any term"
    GRANTS_BEFORE_FIRST_COMMIT = "grants before its first commit"
    GRANTS_BEFORE_THE_NOTE = "grants before the note is durable"
    NO_NOTE_AFTER_A_LOSS = "no note after a loss of data"
    NO_PROMISE_AFTER_A_LOSS = "no promise after a loss of data"
    REMOVES_THE_NOTE_EARLY = "note removed while a promise lasts"


class Disk(IntEnum):
    NO_NOTE = 0
    NOTE = 1
    LOST = 2
    """The node has lost its data, and has not finished a start since."""


class Voter(NamedTuple):
    term: int = 1
    log: Log = EMPTY
    leads: bool = False
    has_promised: bool = False
    """Whether it knows of a promise of its own that outlasts the lease."""
    waits: bool = False
    """Whether, as the leader, it commits only what the holder has."""
    disk: Disk = Disk.NO_NOTE


class State(NamedTuple):
    voters: tuple[Voter, ...] = (Voter(leads=True), Voter(), Voter())
    committed: Log = EMPTY
    candidate: int | None = None
    """The only candidate of term 2."""
    votes: frozenset[bool] | None = frozenset()
    """For the votes on their way, whether they report a promise. None once the candidate no longer counts votes."""
    asked_term: int = 0
    """The term of the request; 0 before it."""
    requests: frozenset[int] = frozenset()
    """The nodes that the request may still reach."""
    grants: frozenset[Log] = frozenset()
    """The floors of the grants on their way."""
    floor: Log | None = None
    """The floor of the holder's lease; None without a lease."""

    def changed(self, node: int, **fields: Any) -> State:
        voters = list(self.voters)
        voters[node] = voters[node]._replace(**fields)
        return self._replace(voters=tuple(voters))


class Model(NamedTuple):
    holder: int
    flaw: Flaw | None

    def find_stale_read(self) -> State | None:
        """Visit every reachable state, and return one in which the holder may read without a committed write."""
        seen, queue = {State()}, deque([State()])
        while queue:
            state = queue.popleft()
            log = state.voters[self.holder].log
            if state.floor is not None and state.floor <= log and not state.committed <= log:
                return state
            for following in self.steps(state):
                if following not in seen:
                    seen.add(following)
                    queue.append(following)
        return None

    def steps(self, state: State) -> Iterator[State]:
        yield from self.ask(state)
        for node, voter in enumerate(state.voters):
            if voter.disk is Disk.LOST:
                # It takes no other step, and a crash before this one leaves it as it is.
                yield self.start_after_loss(state, node)
                continue
            yield self.restart(state, node)
            yield from self.elect(state, node)
            if voter.leads:
                yield from self.lead(state, node)
            # The holder promises nothing to itself, so its disk does not matter.
            if node != self.holder:
                yield from self.grant(state, node)
                yield from self.change_disk(state, node)

    def ask(self, state: State) -> Iterator[State]:
        """The holder asks, or takes a grant. With its own, one grant is a majority."""
        holder = state.voters[self.holder]
        if not state.asked_term:
            yield state._replace(asked_term=holder.term, requests=frozenset(NODES) - {self.holder})
        elif holder.term == state.asked_term and (holder.leads or not self.is_asked_by_leader(state)):
            for floor in state.grants:
                yield state._replace(floor=floor)

    def is_asked_by_leader(self, state: State) -> bool:
        return self.holder == (0 if state.asked_term == 1 else state.candidate)

    def grant(self, state: State, node: int) -> Iterator[State]:
        """A follower needs the grant of the leader, and the leader that of any follower."""
        voter = state.voters[node]
        # The leader of term 1 knows every commit of its term from the start.
        knows_commits = voter.term == 1 or 2 in state.committed
        if (
            node in state.requests
            and (voter.leads or self.is_asked_by_leader(state))
            and (voter.term == state.asked_term or self.flaw is Flaw.GRANTS_IN_ANY_TERM)
            and (knows_commits or not voter.leads or self.flaw is Flaw.GRANTS_BEFORE_FIRST_COMMIT)
            and (voter.disk is Disk.NOTE or self.flaw is Flaw.GRANTS_BEFORE_THE_NOTE)
        ):
            has_floor = voter.leads and knows_commits and self.flaw is not Flaw.NO_FLOOR
            floor = state.committed & voter.log if has_floor else EMPTY
            granted = state.changed(node, has_promised=True, waits=voter.leads)
            yield granted._replace(requests=state.requests - {node}, grants=state.grants | {floor})

    def change_disk(self, state: State, node: int) -> Iterator[State]:
        """A node writes the note, removes it, or loses its data."""
        yield state.changed(node, disk=Disk.NOTE)
        if not state.voters[node].has_promised or self.flaw is Flaw.REMOVES_THE_NOTE_EARLY:
            yield state.changed(node, disk=Disk.NO_NOTE)
        yield self.restart(state.changed(node, disk=Disk.LOST), node)

    def restart(self, state: State, node: int) -> State:
        assumes = state.voters[node].disk is Disk.NOTE and self.flaw is not Flaw.FORGETS_AT_A_RESTART
        # A promise that is assumed before the request may end before the lease does.
        state = state.changed(node, leads=False, waits=False, has_promised=assumes and state.asked_term > 0)
        if node == state.candidate:
            state = state._replace(votes=None)
        if node == self.holder:
            state = state._replace(floor=None, requests=frozenset(), grants=frozenset())
        return state

    def start_after_loss(self, state: State, node: int) -> State:
        disk = Disk.NO_NOTE if self.flaw is Flaw.NO_NOTE_AFTER_A_LOSS else Disk.NOTE
        assumes = self.flaw is not Flaw.NO_PROMISE_AFTER_A_LOSS
        return state.changed(node, disk=disk, has_promised=assumes and state.asked_term > 0)

    def enter_term_2(self, state: State, node: int) -> State:
        if state.voters[node].term == 2:
            return state
        if node == self.holder and self.flaw is not Flaw.OUTLIVES_ITS_TERM:
            state = state._replace(floor=None)
        return state.changed(node, term=2, leads=False, waits=False)

    def elect(self, state: State, node: int) -> Iterator[State]:
        """A node campaigns, wins with one other vote, or votes."""
        voter = state.voters[node]
        if state.candidate is None:
            yield self.enter_term_2(state, node)._replace(candidate=node)
        elif state.votes is None:
            return
        elif node == state.candidate:
            for is_reported in state.votes:
                waits = (is_reported or voter.has_promised) and self.flaw is not Flaw.NEW_LEADER_DOES_NOT_WAIT
                yield state.changed(node, leads=True, waits=waits)._replace(votes=None)
        elif voter.log <= state.voters[state.candidate].log:
            is_reported = voter.has_promised and self.flaw is not Flaw.VOTE_REPORTS_NO_PROMISE
            yield self.enter_term_2(state, node)._replace(votes=state.votes | {is_reported})

    def lead(self, state: State, node: int) -> Iterator[State]:
        """A leader appends its write, replicates it, or commits it."""
        leader = state.voters[node]
        if leader.term not in leader.log:
            yield state.changed(node, log=leader.log | {leader.term})
            return
        for peer, voter in enumerate(state.voters):
            if peer != node and voter.term <= leader.term:
                yield (self.enter_term_2(state, peer) if leader.term == 2 else state).changed(peer, log=leader.log)
        has_write = [max(voter.log, default=0) == leader.term for voter in state.voters]
        waits = leader.waits and self.flaw is not Flaw.COMMITS_WITHOUT_HOLDERS
        if sum(has_write) >= 2 and (has_write[self.holder] or not waits):
            yield state._replace(committed=state.committed | leader.log)


HOLDERS = (1, 0)
"""A follower and the leader of term 1. The other follower is symmetric to the first."""
QUICK = (Flaw.COMMITS_WITHOUT_HOLDERS, Flaw.NO_FLOOR)
"""Each of the others takes seconds to find."""


@pytest.mark.nightly
@pytest.mark.parametrize("holder", HOLDERS)
def test_holder_of_a_read_lease_has_every_committed_write_in_every_state_of_the_model(holder: int) -> None:
    assert Model(holder, None).find_stale_read() is None


@pytest.mark.parametrize(
    "flaw",
    [
        pytest.param(flaw, id=flaw.value, marks=pytest.mark.slow if flaw in QUICK else pytest.mark.nightly)
        for flaw in Flaw
    ],
)
def test_model_of_read_leases_finds_a_stale_read_without_any_one_rule(flaw: Flaw) -> None:
    assert any(Model(holder, flaw).find_stale_read() for holder in HOLDERS)
