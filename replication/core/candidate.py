"""The candidate role, and the election timer.

An election: pre-vote (would a majority vote for me? changes no state) → vote (next term, own vote durable first) →
leader.

A node that knows its leader is gone, from a timeout or a reset connection, retries with short timeouts, up to
QUICK_ELECTIONS_MAX times. These rules keep a failed election from costing a second full timeout, without disturbing
one that may still succeed (without pre-vote, only C and D apply):

A. An unanswered pre-vote is retried after a few random ticks. The others may have heard the leader a tick later than
this node, so their timeouts have not expired yet.
B. After a rejected pre-vote the node waits a full timeout. Either the rejecting node is in quarantine, or it has a
longer log and will campaign without waiting for its own timer (``follower.request_vote``).
C. A real vote gets a full timeout, because it waits for disks. So do the voters, and nodes that learn of a later term.
D. If a vote is rejected and all but the lost leader have answered, the vote is split, and the node retries as in A.

These rules let an election take as long as the disks and links need:

E. While its term or vote is on its way to the disk, a node's timer stands still, and it grants no pre-vote. So no new
term begins while the current one waits for a disk that every majority needs.
F. A candidate that times out goes back to the pre-vote, but keeps its votes, and still wins if the missing ones arrive.
G. Of two nodes whose pre-votes cross, one withdraws (``follower.request_vote``). Both would vote for themselves.

A node may campaign if it is a voter, is not in quarantine, does not know that it was removed, and has applied every
membership change that it knows to be committed. Otherwise it might count a majority of former members.

A contained or unfit node does not campaign, with one exception. It still refuses its vote to a shorter log, so it may
be the only node that can be elected. After LAST_RESORT_TIMEOUTS without a leader it therefore campaigns once. If it
wins, it replicates its log, and its driver transfers leadership. A node that is behind does the same after
BEHIND_TIMEOUTS, or as soon as it has refused a shorter log: unlike an unfit one, it can finish an election quickly.
Reference: Raft thesis, sections 3.4, 3.10 (transfer) and 9.6 (pre-vote).
"""

from __future__ import annotations

from typing import Final

from replication.core.follower import become_follower
from replication.core.leader import become_leader
from replication.core.messages import RequestVote, TimeoutNow, VoteReply
from replication.core.quorum import VoteResult, vote_result
from replication.core.settings import Role
from replication.core.state import LAST_RESORT_TIMEOUTS, QUICK_ELECTIONS_MAX, RaftState

BEHIND_TIMEOUTS: Final = 2
"""In minimum election timeouts. The timers of all other nodes have expired by then."""


def tick(raft: RaftState) -> None:
    """Advance the election timer by one tick, and campaign if it expires."""
    if raft.is_timer_paused:  # E
        return
    raft.election_elapsed += 1
    if raft.election_elapsed < raft.election_timeout:
        return
    timeouts = _timeouts_left_to_others(raft)
    if timeouts:
        raft.leaderless_ticks += raft.election_elapsed
    # Losing a leader starts a series of short timeouts, and each further timeout uses up one of them.
    if raft.leader is not None:
        raft.quick_elections = QUICK_ELECTIONS_MAX
    elif raft.quick_elections:
        raft.quick_elections -= 1
    raft.leader = None
    if may_campaign(raft) and not raft.is_saving_hard_state and _has_waited(raft, timeouts):
        campaign(raft)
    elif raft.role is Role.CANDIDATE and timeouts and _is_eligible(raft):
        raft.wait_full_timeout()  # F
    else:
        become_follower(raft, raft.term, None)


def may_campaign(raft: RaftState) -> bool:
    """Return whether this node may ask for votes."""
    return _is_eligible(raft) and (not raft.is_contained or _has_waited(raft, LAST_RESORT_TIMEOUTS))


def _is_eligible(raft: RaftState) -> bool:
    return (
        raft.role is not Role.LEADER
        and raft.configuration.is_voter(raft.name)
        and not raft.is_quarantined
        and not raft.is_removed
        and raft.snapshot is None
        and not raft.log.has_unapplied_configuration
    )


def _timeouts_left_to_others(raft: RaftState) -> int:
    if raft.is_contained or raft.name in raft.unfit:
        return LAST_RESORT_TIMEOUTS
    return BEHIND_TIMEOUTS if raft.name in raft.behind else 0


def _has_waited(raft: RaftState, timeouts: int) -> bool:
    """Return whether better nodes have had this many election timeouts to be elected."""
    return raft.is_sole_voter or raft.leaderless_ticks >= timeouts * raft.election_ticks


def campaign(raft: RaftState, is_transfer: bool = False) -> None:
    """Start an election. A leadership transfer skips the pre-vote."""
    assert may_campaign(raft)
    raft.leader = None
    raft.leaderless_ticks = 0
    raft.is_transfer = is_transfer
    if raft.settings.pre_vote and not is_transfer:
        become_pre_candidate(raft)
    else:
        become_candidate(raft)


def become_pre_candidate(raft: RaftState) -> None:
    """Ask the voters whether they would vote for this node in the next term."""
    if not raft.is_pre_vote:
        raft.earlier_votes = raft.votes  # F; a follower has none
    raft.role = Role.CANDIDATE
    raft.is_pre_vote = True
    raft.votes = {raft.name: True}
    raft.restart_election_timer()
    request = RequestVote(raft.term + 1, raft.log.last_index, raft.log.last_term, True, False)
    for peer in voting_peers(raft):
        raft.send(peer, request)
    # A sole voter has won already.
    count_votes(raft)


def become_candidate(raft: RaftState) -> None:
    """Ask for votes in the next term.

    The requests are sent only once the term and this node's own vote are durable. A node that forgot the term could
    campaign in it again with a shorter log, and win with the votes that were given to the longer one.
    """
    raft.enter_term(raft.term + 1 + raft.terms_to_skip, raft.name)
    raft.terms_to_skip = 0
    raft.role = Role.CANDIDATE
    raft.is_pre_vote = False
    raft.votes = {}
    raft.wait_full_timeout()  # C
    log = raft.log
    request = RequestVote(raft.term, log.last_index, log.last_term, False, raft.is_transfer)
    for peer in voting_peers(raft):
        raft.send_after(peer, request)


def voting_peers(raft: RaftState) -> list[str]:
    """Return the other voters."""
    return [peer for peer in raft.peers if raft.configuration.is_voter(peer)]


def became_durable(raft: RaftState) -> None:
    """Count this node's own vote, now that it is durable."""
    if not raft.is_pre_vote:
        raft.votes[raft.name] = True
        count_votes(raft)


def vote_reply(raft: RaftState, sender: str, message: VoteReply) -> None:
    """Count a voter's first answer, and adopt the commit index that a rejection carries."""
    log = raft.log
    # The same index and term mean the same log up to there. If that commits a membership change, this node is counting
    # the wrong voters, and must apply the change before it campaigns again. Without such a change it commits nothing,
    # because its leader would not know (``Progress.commit_bound``).
    if log.configuration_indexes and message.commit_term and log.term_of(message.commit_index) == message.commit_term:
        log.commit(message.commit_index)
        if log.has_unapplied_configuration:
            become_follower(raft, raft.term, None)
            return
    # A late pre-vote reply must not count as a vote, nor the reverse.
    if message.pre_vote is raft.is_pre_vote:
        raft.votes.setdefault(sender, message.granted)
        count_votes(raft)
    elif raft.is_pre_vote and message.granted and raft.earlier_votes:  # F
        # This node has been a candidate ever since it asked, so its log is the one that the vote is for.
        raft.is_pre_vote = False
        raft.votes = {sender: True} | raft.earlier_votes
        raft.wait_full_timeout()
        count_votes(raft)


def count_votes(raft: RaftState) -> None:
    """End the election if it is decided. Otherwise use the answers so far to set how long to wait for the rest."""
    configuration = raft.configuration
    result = vote_result(configuration.voters, raft.votes, configuration.outgoing)
    is_pre_vote = raft.is_pre_vote
    if result is VoteResult.LOST:
        become_follower(raft, raft.term, None)
        if is_pre_vote:
            raft.wait_full_timeout()  # B
    elif result is VoteResult.WON:
        if is_pre_vote:
            become_candidate(raft)
        else:
            become_leader(raft)
    elif False in raft.votes.values():
        if is_pre_vote:
            raft.wait_full_timeout()  # B
        elif raft.quick_elections and have_all_answered(raft):
            raft.restart_election_timer()  # D


def have_all_answered(raft: RaftState) -> bool:
    """Return whether at most one vote, presumably the lost leader's, is missing in each half of the configuration."""
    configuration = raft.configuration
    return all(
        sum([voter not in raft.votes for voter in voters]) <= 1
        for voters in (configuration.voters, configuration.outgoing)
    )


def timeout_now(raft: RaftState, sender: str, message: TimeoutNow) -> None:
    """Campaign at the leader's request, if necessary after a pending membership change is applied."""
    if may_campaign(raft):
        campaign(raft, is_transfer=True)
    else:
        raft.is_campaign_due = raft.log.has_unapplied_configuration
