"""Composes the leader's messages once per Ready, so that the proposals of one event-loop turn share an append.

Depending on its progress, a peer gets an append from memory, an append fetched from disk, or a snapshot if the entries
were purged. A learner, or a peer with an empty log, also gets a snapshot if the driver offers one.

Appends carry the newest ReadIndex round. If reads are waiting and no append is due, heartbeats are sent instead, and
only to a majority, because each peer that is asked costs the leader as much as a dozen reads.

The commit index travels with appends. If none follows, the next tick sends it in a heartbeat. Sending it immediately
would cost every write a second message to every peer. A peer that has stopped responding is told only of the commits of
entries that it has acknowledged, so the leader knows closely how far it can have applied (``Progress.commit_bound``).

Guarantees: no entries are sent to a peer whose window is full, that waits for a snapshot, or that reported a data loss
and still waits for a commit without it (core/leader).
Reference: Raft thesis, sections 3.5, 5.3, 6.4 and 10.2.1 (appends go out before the leader's own disk is done).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from replication.core.messages import CONFIGURATION, AppendEntries, Entry, Fetch, Heartbeat, InstallSnapshot, ReadReady
from replication.core.progress import Progress, ProgressState
from replication.core.quorum import is_granted

if TYPE_CHECKING:
    from replication.core.state import RaftState

PROBE = ProgressState.PROBE
SNAPSHOT = ProgressState.SNAPSHOT
NO_ENTRIES: list[Entry] = []
"""Shared by all empty appends, which is safe because lists in messages are never modified."""


def compose(raft: RaftState) -> None:
    """Send every peer what it may get now, and start the round that waiting reads join."""
    reads = raft.reads
    # Until its own no-op is committed, a leader's commit index may be behind that of its predecessor.
    if reads.waiting and raft.log.committed >= raft.term_start_index:
        # A sole voter cannot have been deposed, so it needs no round.
        if raft.is_sole_voter:
            index = raft.log.committed
            raft.reads_ready += [ReadReady(context, index) for context in reads.waiting]
            reads.waiting = []
        else:
            reads.start(raft.log.committed)
    reached = send_appends(raft, raft.settings.coalesce_bytes)
    if reads.joined:
        ask_for_round(raft, reached)
    if peers := raft.awaiting_commits():
        send_commit_index(raft, peers)


def ask_for_round(raft: RaftState, reached: list[str]) -> None:
    """Send heartbeats for reads that wait, unless the appends of this Ready have ``reached`` a majority."""
    reads = raft.reads
    configuration = raft.configuration
    if reads.joined[-1][0] <= reads.asked:
        return
    if reached and is_granted(configuration.voters, {*reached, raft.name}, configuration.outgoing):
        reads.asked = reads.round
    elif reads.is_heartbeat_due:
        reads.asked = reads.dedicated = reads.round
        if reached or reads.is_repeated:
            peers = peers_to_ask(raft, reached)
        else:
            peers = reads.peers = reads.peers or peers_to_ask(raft, reached)
        for peer in peers:
            send_heartbeat(raft, peer, raft.progress[peer])


def peers_to_ask(raft: RaftState, reached: list[str]) -> list[str]:
    """Return enough voters to complete a majority, most recent responders first; all of them after a lost round."""
    configuration = raft.configuration
    progress = raft.progress
    voters = [peer for peer in progress if peer not in reached and configuration.is_voter(peer)]
    if raft.reads.is_repeated:
        return voters
    voters.sort(key=lambda peer: progress[peer].read_round, reverse=True)
    asked = {*reached, raft.name}
    for count, peer in enumerate(voters):
        if is_granted(configuration.voters, asked, configuration.outgoing):
            return voters[:count]
        asked.add(peer)
    return voters


def send_heartbeats(raft: RaftState) -> None:
    """Send a heartbeat to every peer, and arm the check for lost appends (``Progress.is_empty_append_due``)."""
    reads = raft.reads
    if raft.settings.leader_lease:
        reads.start_timed(raft.ticks)
    reads.asked = reads.dedicated = reads.round
    for peer, progress in raft.progress.items():
        progress.is_empty_append_due = True
        send_heartbeat(raft, peer, progress)


def send_commit_index(raft: RaftState, peers: Collection[str]) -> None:
    """Send the commit index to those of some peers that have not received it in an append."""
    committed = raft.log.committed
    for peer, progress in raft.progress.items():
        if progress.lacks_commit(committed) and peer in peers:
            send_heartbeat(raft, peer, progress)


def send_heartbeat(raft: RaftState, peer: str, progress: Progress) -> None:
    """Send a heartbeat whose ``commit_index`` is at most the peer's match index.

    The leader's full commit index goes in a separate field, so that a peer that gets no appends knows its lag.
    """
    committed = raft.log.committed
    commit_index = min(progress.commit_bound if progress.commit_holds else committed, progress.match)
    if commit_index > progress.commit_sent:
        progress.commit_sent = commit_index
    progress.may_commit(commit_index)
    raft.send(peer, Heartbeat(raft.term, commit_index, raft.reads.round, committed))


def send_appends(raft: RaftState, coalesce_bytes: int) -> list[str]:
    """Send every peer the entries that fit its window; return the peers that got an append.

    For a peer with an append in flight, new entries are held back until they reach ``coalesce_bytes``.
    """
    reached: list[str] = []
    log = raft.log
    last_index = log.last_index
    for peer in raft.peers:
        progress = raft.progress[peer]
        # A peer in PROBE gets an append even if there are no new entries, to find its match index.
        if progress.is_awaited or (progress.next > last_index and progress.state is not PROBE):
            continue
        if progress.state is SNAPSHOT or progress.is_fetching or peer in raft.lost_peers:
            continue
        if progress.inflight and log.is_small(progress.next, coalesce_bytes):
            continue
        if progress.state is PROBE and prefer_snapshot(raft, peer, progress):
            continue
        if send_to(raft, peer, progress):
            reached.append(peer)
    return reached


def prefer_snapshot(raft: RaftState, peer: str, progress: Progress) -> bool:
    """Send a new member the snapshot that the driver offers; return whether the peer is to get no entries now."""
    is_new = progress.is_learner or progress.next == 1
    if not is_new or progress.next > raft.log.applied or progress.has_snapshot or raft.is_contained:
        return False
    index = raft.offer_snapshot(progress.next) if progress.recent_active else None
    if index is None:
        progress.is_awaited = True  # until the next heartbeat is answered
    elif index:
        send_snapshot(raft, peer, progress, max(index, raft.log.base_index))
    return index != 0


def has_more_to_send(raft: RaftState) -> bool:
    """Return whether the next tick may have something to send: a commit index, or entries that were held back."""
    committed, last_index = raft.log.committed, raft.log.last_index
    for peer in raft.peers:
        progress = raft.progress[peer]
        if progress.lacks_commit(committed):
            return True
        if progress.next <= last_index and not progress.is_paused:
            return True
    return False


def send_to(raft: RaftState, peer: str, progress: Progress) -> bool:
    """Send appends until the window is full or the log ends; return whether there was one."""
    log = raft.log
    sent = False
    while True:
        first = progress.next
        previous_term = log.term_of(first - 1)
        # The entries that the peer needs were purged.
        if previous_term is None:
            send_snapshot(raft, peer, progress, log.base_index)
            return sent
        # No entries can be sent, but the reply to an empty append shows where the peer is, and frees the window.
        if first > log.last_index or progress.is_window_full:
            send_append(raft, peer, progress, previous_term, NO_ENTRIES, 0)
        elif first < log.memory_first:
            progress.is_fetching = True
            raft.fetches.append(Fetch(peer, first, log.memory_first - 1))
            return sent
        else:
            entries, size = log.sliced(first, raft.settings.append_bytes_max)
            send_append(raft, peer, progress, previous_term, entries, size)
        sent = True
        # Every append with entries fills the window or brings ``next`` closer to the end; a probe pauses at once.
        if progress.is_awaited or progress.next > log.last_index:
            return sent


def send_append(
    raft: RaftState, peer: str, progress: Progress, previous_term: int, entries: list[Entry], entries_bytes: int
) -> None:
    """Send ``entries``, which begin with the one that the peer needs next, or none."""
    previous_index = progress.next - 1
    committed = raft.log.committed
    lost_seen = progress.lost_seen
    if lost_seen and not progress.lost_until:
        progress.lost_until = committed
    if (progress.is_heard and not progress.commit_holds) or needs_current_commit(progress, entries):
        progress.commit_sent = progress.append_commit = committed
        progress.is_heard = False
    elif progress.commit_holds:
        # A peer that is behind has been sent a commit index beyond its entries.
        progress.append_commit = min(progress.append_commit, progress.commit_bound)
    commit_index, last_index = progress.append_commit, previous_index + len(entries)
    progress.may_commit(min(commit_index, last_index))
    raft.send(
        peer,
        AppendEntries(raft.term, previous_index, previous_term, commit_index, entries, raft.reads.round, lost_seen),
    )
    progress.sent(last_index, entries_bytes)


def needs_current_commit(progress: Progress, entries: list[Entry]) -> bool:
    """Return whether safety requires the current commit index in an append.

    A peer that has lost entries ends its quarantine there. And one that gets a membership change must know that the
    previous one is committed, or it could campaign with voters that are two changes old.
    """
    return progress.lost_seen or not progress.append_commit or any(entry.kind == CONFIGURATION for entry in entries)


def send_empty_append(raft: RaftState, peer: str, progress: Progress) -> None:
    """Send an append without entries, whose answer tells what the peer lacks."""
    previous_term = raft.log.term_of(progress.next - 1)
    if previous_term is not None:
        send_append(raft, peer, progress, previous_term, NO_ENTRIES, 0)


def send_snapshot(raft: RaftState, peer: str, progress: Progress, index: int) -> None:
    """Ask the driver to send its newest snapshot, of ``index`` or later, unless the peer is unresponsive.

    A contained node sends none, because the peer would adopt a state that is known to have diverged.
    """
    if not progress.recent_active or raft.is_contained:
        return
    term = raft.log.term_of(index)
    assert term is not None
    raft.send(peer, InstallSnapshot(raft.term, index, term, raft.configuration))
    progress.may_commit(raft.log.committed)
    progress.become_snapshot(index)


def fetched(raft: RaftState, peer: str, from_index: int, entries: list[Entry]) -> None:
    """Send entries that were read from disk, if they are still what the peer needs and what this log holds."""
    progress = raft.progress.get(peer)
    if progress is None or not progress.is_fetching:
        return
    progress.is_fetching = False
    if progress.is_paused or progress.next != from_index:
        return
    if not entries:
        send_snapshot(raft, peer, progress, raft.log.base_index)
        return
    log = raft.log
    previous_term = log.term_of(from_index - 1)
    if previous_term is not None and all(log.term_of(entry.index) == entry.term for entry in entries):
        send_append(raft, peer, progress, previous_term, entries, sum([len(entry.payload) for entry in entries]))
